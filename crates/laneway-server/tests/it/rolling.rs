//! Rolling upgrades. `feature_level_max` makes this binary act as the previous release.

use laneway_node::FeatureLevel;

use crate::broker::{eventually, ok_or_retry, output, retry_write};
use crate::deployed::{Deployed, block_on};

const OLD: &str = "feature_level_max = 1";
const NEW: &str = "";
const LATEST: u16 = FeatureLevel::LATEST.0;
const GROW: &str = "cluster grow --partitions 2 --no-wait";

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
        Err("node 2 supports feature levels only up to 1"),
    );
    roll(&mut cluster, &[1], OLD);
    wait_for_output(&cluster, "cluster finalize", Ok("feature level 1"));

    roll(&mut cluster, &[1, 2, 3], NEW);
    wait_for_output(
        &cluster,
        "cluster features",
        Ok("level 1: all nodes are upgraded"),
    );
    wait_for_output(&cluster, GROW, Err("needs feature level 2"));
    cluster.nodes.remove(&3);
    wait_for_output(&cluster, "cluster finalize", Err("node 3 did not confirm"));
    roll(&mut cluster, &[3, 2, 1], OLD);
    wait_for_output(&cluster, "cluster features", Ok("level 1: finalized"));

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
        &format!("feature levels 1 to 1, this node {LATEST} to {LATEST}"),
    );
    cluster.nodes.remove(&3);
    std::fs::remove_dir_all(cluster.path("node-3/data")).unwrap();
    std::fs::rename(cluster.path("kept"), cluster.path("node-3/data")).unwrap();

    roll(&mut cluster, &[3], NEW);
    eventually(|| (cluster.metric(3, "laneway_feature_level") == u64::from(LATEST)).then_some(()));
    retry_write(&[], || cluster.ctl(1, GROW));
    eventually(|| {
        let groups = block_on(cluster.client("https", 3).cluster()).ok()?.groups;
        groups.into_iter().find(|group| group.partition == "1")?.leader
    });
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
