//! A cluster from `laneway init` whose nodes start without their volumes.

use std::fs;
use std::path::PathBuf;

use crate::broker::{Broker, eventually, laneway};
use crate::deployed::{Deployed, assert_fails, run};

const REFUSED: &str = "refusing to bootstrap the cluster a second time";

fn start_all(cluster: &mut Deployed, size: u16) {
    (1..=size).for_each(|node| cluster.start(node, "", ""));
}

/// Stops the nodes, and replaces each one's directory `to` by its directory `from`.
fn move_data(cluster: &mut Deployed, size: u16, from: &str, to: &str) {
    cluster.nodes.clear();
    for node in 1..=size {
        let [from, to] = [from, to].map(|name| cluster.path(&format!("node-{node}/{name}")));
        if to.exists() {
            fs::remove_dir_all(&to).unwrap();
        }
        fs::rename(from, to).unwrap();
    }
}

fn bootstrap_file(cluster: &Deployed, node: u16) -> PathBuf {
    let config: toml::Table = cluster.read(&format!("node-{node}/node.toml")).parse().unwrap();
    cluster.path(&format!(
        "node-{node}/{}",
        config["bootstrap_file"].as_str().unwrap()
    ))
}

fn cluster_id(cluster: &Deployed, node: u16) -> String {
    let identity = cluster.read(&format!("node-{node}/data/identity"));
    let line = identity.lines().find(|line| line.starts_with("cluster-id"));
    line.unwrap().to_owned()
}

#[test]
fn three_nodes_wait_for_their_volumes_and_one_emptied_node_rejoins() {
    let mut cluster = Deployed::init(3);
    start_all(&mut cluster, 3);
    cluster.wait_ready("https");
    let id = cluster_id(&cluster, 1);

    // The node that would bootstrap has lost its whole machine, so only its peers know.
    move_data(&mut cluster, 3, "data", "volume");
    fs::remove_file(bootstrap_file(&cluster, 1)).unwrap();
    start_all(&mut cluster, 3);
    cluster.wait_for_reason(1, REFUSED, "according to nodes 2");
    let file = bootstrap_file(&cluster, 2);
    cluster.wait_for_reason(2, REFUSED, file.file_name().unwrap().to_str().unwrap());
    assert_fails(cluster.ctl(2, "ready"), "Mount the data volumes");

    move_data(&mut cluster, 3, "volume", "data");
    fs::remove_dir_all(cluster.path("node-3/data")).unwrap();
    start_all(&mut cluster, 3);
    eventually(|| (cluster_id(&cluster, 3) == id).then_some(()));
    assert!(bootstrap_file(&cluster, 1).exists());
}

#[test]
fn a_single_node_refuses_until_it_is_restored_or_its_file_is_deleted() {
    let mut cluster = Deployed::init(1);
    start_all(&mut cluster, 1);
    cluster.wait_ready("https");
    cluster.ctl(1, "queue create kept").unwrap();
    cluster.ctl(1, "backup create saved").unwrap();
    move_data(&mut cluster, 1, "data", "volume");

    let refusal = cluster.run("serve --config node-1/test.toml").unwrap_err();
    for part in [
        "bootstrapped-",
        "Mount the",
        "laneway restore",
        "on purpose, delete",
    ] {
        assert!(refusal.contains(part), "{refusal}");
    }
    cluster.run("restore saved --config node-1/test.toml").unwrap();
    start_all(&mut cluster, 1);
    cluster.wait_ready("https");
    assert!(cluster.ctl(1, "queue list").unwrap().contains("kept"));

    move_data(&mut cluster, 1, "data", "volume");
    fs::remove_file(bootstrap_file(&cluster, 1)).unwrap();
    assert_fails(
        cluster.run("serve --config node-1/test.toml --bootstrap=false"),
        "set bootstrap = true",
    );
    start_all(&mut cluster, 1);
    cluster.wait_ready("https");
    assert!(!cluster.ctl(1, "queue list").unwrap().contains("kept"));
}

#[test]
fn the_state_directory_stands_in_for_one_that_cannot_be_written() {
    let cluster = Deployed::init(1);
    let (config, data, state) = (
        cluster.configure(1, "", ""),
        cluster.path("node-1/data"),
        cluster.path("state"),
    );
    // Below a file, nothing can be created even by root.
    let unwritable = cluster.path("ca.crt/record");
    let serve = |file: &PathBuf, state: &PathBuf| {
        let mut command = laneway();
        command
            .env("LANEWAY_BOOTSTRAP_FILE", file)
            .env("XDG_STATE_HOME", state);
        command
    };
    let refusal = |file, state| run(serve(file, state).args(["serve", "--config"]).arg(&config));
    let inside = data.join("record");
    assert_fails(refusal(&inside, &state), "outside data_dir");
    assert_fails(refusal(&unwritable, &unwritable), "cannot write bootstrap_file");

    let broker = Broker::serve_as(serve(&unwritable, &state), &config, &data, &[]);
    // A node listens before it has bootstrapped its cluster.
    eventually(|| state.join("laneway/record").exists().then_some(()));
    broker.kill();
    fs::remove_dir_all(&data).unwrap();
    assert_fails(
        refusal(&unwritable, &state),
        "state/laneway/record this cluster was bootstrapped",
    );
}
