//! Races in which a message could be stored twice or lost, each forced on a single node.

use std::pin::pin;

use futures_util::FutureExt;

use super::*;
use crate::api::PushReply;

fn request(transaction_id: &str) -> PushRequest {
    let item = PushItem {
        queue: "q".into(),
        lane: "a".into(),
        transaction_id: transaction_id.into(),
        trace_id: None,
        producer: None,
        payload: Bytes::from_static(b"2"),
    };
    PushRequest {
        request_id: None,
        items: vec![item],
    }
}

/// The number of messages stored in lane `a`, found by pushing one more.
async fn stored(node: &Node) -> u64 {
    match &node.push(request("")).await.unwrap()[0] {
        PushReply::Queued(position) => position.offset.0,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn concurrent_pushes_of_one_transaction_id_store_one_message() {
    let (node, _dir) = start().await;
    push(&node, &["a"]).await;
    // On one thread, both reach the partition before it proposes either.
    tokio::try_join!(node.push(request("t")), node.push(request("t"))).unwrap();
    assert_eq!(stored(&node).await, 2);
    node.shutdown().await;
}

#[tokio::test]
async fn push_retried_after_an_unknown_outcome_is_stored_once() {
    let (node, _dir) = start().await;
    push(&node, &["a"]).await;
    let mut slow_to_sync = request("");
    slow_to_sync.items[0].payload = vec![b'1'; 16 << 20].into();
    let mut pushing = pin!(futures_util::future::maybe_done(node.push(slow_to_sync)));
    assert!(pushing.as_mut().now_or_never().is_none());
    // After two round trips through the mailbox the push is proposed. Both of its timeouts then fire before
    // the disk has synced.
    for _ in 0..2 {
        node.inner
            .replicas
            .partition(laneway_core::ids::PartitionId(0))
            .unwrap()
            .look(|_| ())
            .await
            .unwrap();
    }
    tokio::time::pause();
    let limits = NodeLimits::default();
    for wait_ms in [limits.leader_wait_ms, limits.outcome_wait_ms] {
        tokio::time::advance(Duration::from_millis(wait_ms + 10)).await;
        pushing.as_mut().now_or_never();
    }
    tokio::time::resume();
    pushing.as_mut().await;
    pushing.take_output().unwrap().unwrap();
    assert_eq!(stored(&node).await, 2);
    node.shutdown().await;
}

#[tokio::test]
async fn abandoned_participant_follows_the_coordinators_commit() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = NodeConfig::new(dir.path().join("data"));
    options.partitions = 2;
    options.limits.disk_free_bytes_min = 0;
    let node = Node::start(options).await.unwrap().0;
    push(&node, &["a"]).await;
    let (queue, _) = register_group(&node, QUEUE_MODE_GROUP).await;
    let at = usize::from(node.inner.router.partition_of_slot(Slot::of(queue.id, "a")).0);
    let partitions = &node.inner.replicas.partitions();
    let (participant, coordinator) = (&partitions[at], &partitions[1 - at]);
    let prepare = |id, pushes| {
        Ask::Bundle(BundleAsk {
            prepare: Some((id, coordinator.id)),
            leases: Vec::new(),
            acks: Vec::new(),
            pushes,
        })
    };
    // The commit names no participant, so only asking reveals it. On a slow machine the coordinator may abort
    // first.
    let mut id = BundleId(0);
    loop {
        id.0 += 1;
        coordinator.ask(prepare(id, Vec::new()), 0).await.unwrap();
        let end = crate::transactions::commit::commit_part(&node.inner.router, id, coordinator.id, &[]).await;
        if !matches!(end.unwrap().answer, BundleEnd::Aborted) {
            break;
        }
    }
    let ask = push_ask(
        &group_by_lane(&request("").items)[0],
        None,
        Arc::new(queue),
        [""].into_iter(),
    );
    let prepared = participant.ask(prepare(id, vec![ask]), 0).await.unwrap();
    assert_eq!(prepared.answer, Reply::BundlePrepared);
    let deadline = Instant::now() + SOON;
    while participant
        .look(|running| running.machine.bundles().count())
        .await
        .unwrap()
        > 0
    {
        assert!(Instant::now() < deadline, "the transaction stays prepared");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(stored(&node).await, 2);
    node.shutdown().await;
}
