//! Queues with `expiresAfter`. A queue that is left alone serves as the clock: once it is gone, the others
//! have had the time to expire too.

use std::time::Duration;

use laneway_core::messages::Setting;
use laneway_node::messages::ReceiveMode;
use tokio::time::timeout;

use super::*;

pub(super) fn expires_after(seconds: u32) -> QueuePatch {
    let mut patch = QueuePatch::default();
    patch.set(Setting::EXPIRES_AFTER, Some(seconds));
    patch
}

pub(super) async fn create(node: &Node, name: &str, seconds: u32) -> Client {
    Client::create(node, name, QueueType::Standard, expires_after(seconds)).await
}

async fn exists(queue: &Client) -> bool {
    eventually(async || match queue.api.queue(&queue.queue).await {
        Ok(_) => Some(true),
        Err(error) => (error.code == ErrorCode::QueueNotFound).then_some(false),
    })
    .await
}

pub(super) async fn await_deletion(queue: &Client) {
    eventually(async || (!exists(queue).await).then_some(())).await;
}

/// Starts a long poll, which counts as use for its whole `waitTime`.
async fn begin_waiting(queue: &Client) {
    let request = ReceiveRequest {
        wait_seconds: Some(60),
        ..up_to(1)
    };
    let stopped = Box::pin(std::future::ready(()));
    let received = queue
        .api
        .receive_until(&queue.queue, request, ReceiveMode::Key(None), stopped);
    assert!(received.await.expect("the queue exists").is_empty());
}

#[test]
fn the_setting_keeps_its_stored_form() {
    let patch = expires_after(90);
    let stored = ("laneway.expiresAfter".to_owned(), Some("90".to_owned()));
    assert_eq!(Vec::from_iter(patch.metadata), [stored]);
}

#[tokio::test(start_paused = true)]
async fn only_an_unused_queue_expires() {
    let (node, _) = one_node().await;
    let plain = Client::create(&node, "plain", QueueType::Standard, QueuePatch::default()).await;
    let dlq = create(&node, "dlq", 1).await;
    let redrive = QueuePatch {
        dead_letter: Some(Some((dlq.queue.key.clone(), 1))),
        ..QueuePatch::default()
    };
    plain.api.update_queue(&plain.queue, redrive).await.unwrap();
    let waiting = create(&node, "waiting", 1).await;
    begin_waiting(&waiting).await;
    let busy = create(&node, "busy", 1).await;
    busy.send([numbered(1)]).await;
    let held = busy.receive(1).await;
    let unused = create(&node, "unused", 3).await;
    unused.send([numbered(2)]).await;

    await_deletion(&unused).await;
    for queue in [&plain, &dlq, &waiting, &busy] {
        assert!(exists(queue).await, "{:?}", queue.queue);
    }
    busy.settle(&held, ack).await;
    await_deletion(&busy).await;

    for seconds in [0, 1_209_601] {
        let changed = plain.api.update_queue(&plain.queue, expires_after(seconds)).await;
        assert!(
            changed
                .unwrap_err()
                .message
                .contains("expiresAfter must be between")
        );
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn use_at_any_node_counts_and_nothing_expires_while_a_node_is_down() {
    let mut cluster = TestCluster::start().await;
    let mut used = Vec::new();
    for at in 0..3 {
        let queue = create(cluster.node(at), &format!("used-{at}"), 1).await;
        begin_waiting(&queue).await;
        used.push(queue.via(cluster.node(0)));
    }
    await_deletion(&create(cluster.node(0), "unused", 2).await).await;
    for queue in &used {
        assert!(exists(queue).await, "{:?}", queue.queue);
    }

    // For all that the others know, this node still serves its queue.
    cluster.crash(2).await;
    let deletion = timeout(Duration::from_secs(5), await_deletion(&used[2]));
    assert!(deletion.await.is_err());
    cluster.start_node(2).await;
    await_deletion(&used[2]).await;
    assert!(exists(&used[0]).await && exists(&used[1]).await);
    drop(used);
    cluster.stop().await;
}
