//! Rolling upgrades. `feature_level_max` makes this binary act as the previous release.

use laneway_node::FeatureLevel;

use crate::broker::{eventually, ok_or_retry, output};
use crate::deployed::Deployed;

const OLD: &str = "feature_level_max = 9";
const NEW: &str = "";
const FLOOR: u16 = FeatureLevel::FLOOR.0;
const LATEST: u16 = FeatureLevel::LATEST.0;

/// Retries after a 503, because a stall can make a member miss the request. Only a read is also repeated
/// after other output.
#[track_caller]
fn wait_for_output(cluster: &Deployed, command: &str, expected: Result<&str, &str>) {
    eventually(|| match (cluster.ctl(1, command), expected) {
        (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => Some(()),
        (other, _) => {
            let text = ok_or_retry(other, &[])?;
            assert!(command == "cluster features", "{command}: {text}");
            None
        }
    });
}

#[test]
fn upgrade_rollback_and_finalize_under_load_lose_nothing() {
    let mut cluster = Deployed::init(3);
    for (node, release) in [(1, NEW), (2, OLD), (3, OLD)] {
        cluster.start(node, release, "");
    }
    cluster.wait_ready("https");
    let load = cluster.load("https");
    let roll = |cluster: &mut Deployed, nodes: &[u16], release| {
        for node in nodes {
            cluster.start(*node, release, "");
            cluster.wait_ready("https");
            load.advance();
        }
    };
    wait_for_output(
        &cluster,
        "cluster finalize",
        Err(&format!("node 2 supports feature levels only up to {FLOOR}")),
    );
    roll(&mut cluster, &[1], OLD);
    wait_for_output(
        &cluster,
        "cluster finalize",
        Ok(&format!("feature level {FLOOR}")),
    );

    roll(&mut cluster, &[1, 2, 3], NEW);
    wait_for_output(
        &cluster,
        "cluster features",
        Ok(&format!("level {FLOOR}: all nodes are upgraded")),
    );
    cluster.nodes.remove(&3);
    wait_for_output(&cluster, "cluster finalize", Err("node 3 did not confirm"));
    roll(&mut cluster, &[3, 2, 1], OLD);
    wait_for_output(
        &cluster,
        "cluster features",
        Ok(&format!("level {FLOOR}: finalized")),
    );

    roll(&mut cluster, &[1, 2, 3], NEW);
    wait_for_output(
        &cluster,
        "cluster finalize",
        Ok(&format!("feature level {LATEST}")),
    );
    cluster.nodes.remove(&3);
    let file = cluster.configure(3, OLD, "");
    let refused = output(&["serve", "--config", file.to_str().unwrap()]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("cannot be rolled back"),
        "{refused:?}"
    );

    // Without its data, the old release starts but cannot join.
    std::fs::rename(cluster.path("node-3/data"), cluster.path("kept")).unwrap();
    cluster.start(3, OLD, "");
    cluster.wait_for_reason(
        3,
        "cannot connect to peer",
        &format!("feature levels {FLOOR} to {FLOOR}, this node {LATEST} to {LATEST}"),
    );
    cluster.nodes.remove(&3);
    std::fs::remove_dir_all(cluster.path("node-3/data")).unwrap();
    std::fs::rename(cluster.path("kept"), cluster.path("node-3/data")).unwrap();

    roll(&mut cluster, &[3], NEW);
    eventually(|| (cluster.metric(3, "laneway_feature_level") == u64::from(LATEST)).then_some(()));
    load.advance();
    load.verify(|| cluster.client("https", 3));
}

#[test]
fn new_cluster_starts_at_the_highest_level() {
    let mut cluster = Deployed::init(1);
    cluster.start(1, NEW, "");
    wait_for_output(
        &cluster,
        "cluster features",
        Ok(&format!("level {LATEST}: finalized")),
    );
}
