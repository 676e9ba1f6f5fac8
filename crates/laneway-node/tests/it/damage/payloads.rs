//! Backlog files that are gone or cannot be read, with each kind of payload.

use std::fs;
use std::path::PathBuf;

use laneway_core::state::{Action, Key, Kind, NewValue, Operation};
use laneway_node::transactions::{Fetch, StateOp, StateRequest, StateResult};
use laneway_node::{ClusterChange, Node, NodeConfig, StartError, TransactRequest};
use laneway_storage::vfs::RealVfs;

use crate::support::{files, item, pop_request, refusal_without, small};
use crate::test_util::{TestCluster, eventually};
use crate::three::push_much;

/// Values that are written at once.
const BATCH: usize = 20;

fn value() -> String {
    format!("\"{}\"", "x".repeat(8_000))
}

fn kv(name: &str, action: Action, value: &str) -> StateOp {
    let operation = Operation {
        key: Key::new(Kind::Kv, "ns", name),
        action,
        required: false,
    };
    StateOp::new(operation, value.as_bytes(), Fetch::Always)
}

fn put(name: &str) -> StateOp {
    let action = Action::Put {
        value: NewValue::Frame(Default::default()),
        ttl_seconds: None,
        expect: None,
    };
    kv(name, action, &value())
}

async fn transact(node: &Node, operations: impl Fn() -> Vec<StateOp>) -> Vec<StateResult> {
    eventually(async || {
        let state = StateRequest {
            operations: operations(),
            ..StateRequest::default()
        };
        let reply = node.state().transact(&TransactRequest::default(), &state).await;
        Some(reply.ok()?.outcome.ok()?.results)
    })
    .await
}

/// Writes the operations that `nth` makes until `watched` has a backlog file.
async fn fill(node: &Node, watched: &Node, nth: impl Fn(usize) -> StateOp) {
    for first in (0..400).step_by(BATCH) {
        transact(node, || (first..first + BATCH).map(&nth).collect()).await;
    }
    eventually(async || (watched.status().await.storage.backlog_bytes > 0).then_some(())).await;
}

fn backlog_files(options: &NodeConfig) -> Vec<PathBuf> {
    let partitions = fs::read_dir(options.data_dir.join("partitions")).unwrap();
    let dirs = partitions.map(|entry| entry.unwrap().path());
    dirs.flat_map(|dir| files(&RealVfs, &dir, ".backlog")).collect()
}

/// A node alone must refuse to start without the backlog files that `write` made, and start with them.
async fn assert_loss_is_noticed(runs_in_memory_max: usize, write: impl AsyncFn(&Node)) {
    let dir = tempfile::tempdir().unwrap();
    let mut options = small(dir.path());
    options.partitions = 1;
    options.storage.runs_in_memory_max = runs_in_memory_max;
    let (node, _) = Node::start(options.clone()).await.unwrap();
    write(&node).await;
    node.shutdown().await;
    drop(node);
    let refusal = refusal_without(&backlog_files(&options)[..1], &options).await;
    assert!(matches!(refusal, StartError::MessagesMissing { .. }), "{refusal}");
    Node::start(options).await.unwrap().0.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_file_of_kv_values_is_noticed() {
    for runs_in_memory_max in [1, 10_000] {
        let write = async |node: &Node| fill(node, node, |n| put(&n.to_string())).await;
        assert_loss_is_noticed(runs_in_memory_max, write).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_file_of_timers_is_noticed() {
    assert_loss_is_noticed(10_000, async |node: &Node| {
        let timer = |n: usize| {
            let message = item("q", "a", "", &value());
            node.state()
                .schedule(message, &n.to_string(), 3_600_000)
                .unwrap()
                .0
        };
        fill(node, node, timer).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_file_of_a_pinned_value_is_noticed() {
    assert_loss_is_noticed(10_000, async |node: &Node| {
        // Rewriting another key of its slot moves the lane's head past the first value.
        let slot = |name: &str| Key::new(Kind::Kv, "ns", name).slot();
        let mut names = (0..).map(|n: u32| n.to_string());
        let other = names.find(|name| slot(name) == slot("kept")).unwrap();
        transact(node, || vec![put("kept")]).await;
        let large = format!("\"{}\"", "x".repeat(60_000));
        eventually(async || {
            let action = Action::Put {
                value: NewValue::Frame(Default::default()),
                ttl_seconds: None,
                expect: None,
            };
            transact(node, || vec![kv(&other, action.clone(), &large)]).await;
            (node.status().await.storage.backlog_bytes > 0).then_some(())
        })
        .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn replica_without_its_file_of_kv_values_copies_from_its_peers() {
    let mut cluster = TestCluster::start().await;
    fill(cluster.node(0), cluster.node(2), |n| put(&n.to_string())).await;
    cluster.voters_noted(2).await;
    cluster.stop_node(2).await;
    let file = super::backlog_of(&cluster, 2).await;
    cluster.vfs(2).remove(&file).unwrap();
    cluster.start_node(2).await;
    cluster.condemned_node_is_replaced(2, "are missing").await;
    let lead = ClusterChange::TransferLeader(None, 3);
    eventually(async || cluster.node(2).change_cluster(lead).await.ok()).await;
    for n in 0..2 * BATCH {
        let results = transact(cluster.node(2), || vec![kv(&n.to_string(), Action::Get, "")]).await;
        assert_eq!(results[0].found[0].stored.as_ref().unwrap().1, value());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_cannot_read_its_payloads_hands_over() {
    let cluster = TestCluster::start_real(3, |_| ()).await;
    push_much(&cluster, "first").await;
    super::backlog_of(&cluster, 0).await;
    let lead = ClusterChange::TransferLeader(None, 1);
    eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    // Opening a link to itself fails with an error that is not taken for corruption.
    for file in backlog_files(&cluster.options(0)) {
        fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
    }
    eventually(async || {
        drop(cluster.node(0).pop(pop_request("q")).await);
        let groups = cluster.node(1).cluster().await.groups;
        let is_led_elsewhere = groups
            .iter()
            .all(|group| group.leader.is_some_and(|node| node != 1));
        is_led_elsewhere.then_some(())
    })
    .await;
    cluster.stop().await;
}
