//! What nodes without a part in the cluster say, and what the others say of them.

use laneway_core::command::AckStatus;
use laneway_core::ids::LaneId;
use laneway_node::{AckRequest, ClusterChange, Node, PushRequest, Readiness};
use tokio::time::Instant;

use crate::support::{SOON, ack_item, item, push};
use crate::test_util::{TestCluster, advance};

/// Waits until the node has one reason, with all of `parts`.
async fn until_it_says(node: &Node, parts: &[&str]) {
    until_one_reason(node, parts, true).await;
}

/// The same of a node that must not be ready before, either.
async fn never_ready_until_it_says(node: &Node, parts: &[&str]) {
    until_one_reason(node, parts, false).await;
}

async fn until_one_reason(node: &Node, parts: &[&str], may_be_ready: bool) {
    let deadline = Instant::now() + SOON;
    let says = |readiness: &Readiness| match &readiness.reasons[..] {
        [reason] => parts.iter().all(|part| reason.contains(part)),
        _ => false,
    };
    loop {
        let readiness = node.readiness();
        assert!(may_be_ready || !readiness.ready, "ready with {parts:?} to come");
        if says(&readiness) {
            assert!(!readiness.ready);
            return;
        }
        assert!(Instant::now() < deadline, "{readiness:?}");
        advance(1).await;
    }
}

/// Waits until node 1 sees this trouble with node 3; none at all when it is empty.
async fn until_seen(cluster: &TestCluster, trouble: &str) {
    let deadline = Instant::now() + SOON;
    loop {
        let node = cluster.node(0).cluster().await.nodes.remove(2);
        let seen = node.trouble.as_deref().unwrap_or_default();
        if seen.contains(trouble) && seen.is_empty() == trouble.is_empty() {
            assert_eq!(node.connected, trouble.is_empty());
            return;
        }
        assert!(Instant::now() < deadline, "{node:?}");
        advance(10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_new_data_says_that_it_is_kept_out_for_a_while() {
    let mut cluster = TestCluster::start_with(|options| {
        let peers = options.peers.as_mut().expect("it has peers");
        peers.takeover_ms = 3_000;
    })
    .await;
    cluster.wipe(2).await;
    cluster.start_node(2).await;
    let parts = ["nodes 1, 2 reject this node", "ran with earlier data", "3000 ms"];
    until_it_says(cluster.node(2), &parts).await;
    until_seen(&cluster, "runs with new data").await;
    cluster.ready().await;
    until_seen(&cluster, "").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_node_says_so_and_refuses_at_once_until_it_is_back() {
    let mut cluster = TestCluster::start().await;
    let remove = ClusterChange::RemoveNode(3);
    cluster.node(0).change_cluster(remove).await.unwrap();
    until_it_says(
        cluster.node(2),
        &["node 3 is not a member", "was removed", "add-node 3"],
    )
    .await;
    // After a restart it knows the leaders of that time, at best.
    cluster.stop_node(2).await;
    until_seen(&cluster, "is not a member, it was removed").await;
    cluster.start_node(2).await;
    never_ready_until_it_says(cluster.node(2), &["was removed"]).await;
    let request = PushRequest {
        request_id: None,
        items: vec![item("q", "a", "1", "1")],
    };
    let refused = cluster.node(2).push(request).await.unwrap_err();
    assert_eq!(refused.code, "no_leader");
    assert!(refused.message.contains("was removed"), "{refused}");
    let add = ClusterChange::AddNode(3);
    cluster.node(0).change_cluster(add).await.unwrap();
    cluster.ready().await;
    push(cluster.node(2), vec![item("q", "a", "2", "2")]).await;

    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    let deadline = Instant::now() + SOON;
    loop {
        let refused = cluster.node(0).change_cluster(remove).await.unwrap_err();
        if refused.message.contains("has no quorum: 1 of its 3 voters") {
            break;
        }
        assert!(Instant::now() < deadline, "{refused}");
        advance(10).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn wiped_node_rejects_acks_instead_of_waiting_for_a_leader() {
    let mut cluster = TestCluster::start_with(|options| {
        options.peers.as_mut().expect("it has peers").takeover_ms = 600_000;
        options.limits.leader_wait_ms = 600_000;
    })
    .await;
    cluster.wipe(2).await;
    cluster.start_node(2).await;
    let rejection = async |node: &Node| {
        let items = vec![ack_item(LaneId(0), "1", AckStatus::Completed, None)];
        let ack = node.ack(AckRequest {
            request_id: None,
            items,
        });
        let error = tokio::time::timeout(SOON, ack).await.unwrap().unwrap_err();
        assert_eq!(error.code, "no_leader");
        error.message
    };
    assert!(rejection(cluster.node(2)).await.contains("earlier data"));
    // Restarted peers accept its connections at once, but still wait before they add it.
    for at in 0..2 {
        cluster.stop_node(at).await;
        cluster.start_node(at).await;
    }
    assert!(
        rejection(cluster.node(2))
            .await
            .contains("send requests to the other nodes")
    );
    until_it_says(cluster.node(2), &["rejoins the cluster"]).await;
    assert!(rejection(cluster.node(2)).await.contains("rejoins the cluster"));
    cluster.stop().await;
}
