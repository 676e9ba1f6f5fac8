use futures_util::future::join_all;

use super::*;
use crate::support::{item, payloads, pop, push};

async fn standard(node: &Node) -> Client {
    Client::create(node, "q", QueueType::Standard, QueuePatch::default()).await
}

#[tokio::test(start_paused = true)]
async fn invalid_items_fail_alone_and_lane_queues_are_separate() {
    let (node, _) = one_node().await;
    let q = standard(&node).await;
    let tagged = |name| NewMessage {
        attributes: vec![Attribute::text(name, "é\0")],
        ..numbered(0)
    };
    let sent = q
        .api
        .send(
            &q.queue,
            vec![
                tagged("k"),
                tagged("Laneway.x"),
                grouped(1, 1),
                padded(2, 262_141),
            ],
            None,
        )
        .await
        .unwrap();
    let codes: Vec<_> = sent.iter().cloned().map(code).collect();
    let invalid = Some(ErrorCode::InvalidRequest);
    assert_eq!(codes, [None, invalid, invalid, Some(ErrorCode::MessageTooLarge)]);
    assert_eq!(code(q.api.receive(&q.queue, up_to(101), None).await), invalid);
    assert_eq!(
        code(q.api.resolve(&QueueRef::new("other", "q")).await),
        Some(ErrorCode::QueueNotFound)
    );

    push(&node, vec![item("q", "a", "1", "7")]).await;
    assert_eq!(payloads(&pop(&node, "q").await), ["7"]);
    node.delete_queue("q").await.unwrap();
    let got = q.drain(ack).await;
    assert_eq!(
        (got.len(), got[0].id, &got[0].attributes),
        (1, sent[0].as_ref().unwrap().id, &tagged("k").attributes)
    );
    assert_eq!(q.counts().await, QueueCounts::default());
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn dedup_follows_its_scope_and_outlives_a_purge() {
    let (node, _) = one_node().await;
    for (name, scope, stored) in [("group", DedupScope::Group, 2), ("queue", DedupScope::Queue, 1)] {
        let settings = QueuePatch {
            dedup_scope: Some(scope),
            content_based_dedup: Some(true),
            ..QueuePatch::default()
        };
        let q = Client::create(&node, name, QueueType::Fifo, settings).await;
        let same_body = |group| NewMessage {
            body: numbered(0).body,
            ..grouped(group, 2)
        };
        let sent = join_all((0..4).map(|_| q.send([0, 1, 0].map(same_body))))
            .await
            .concat();
        assert_eq!(sent.iter().filter(|sent| !sent.duplicate).count() as u64, stored);
        assert_eq!(q.api.purge(&q.queue, None).await, Ok(stored));
        let again = q.send([grouped(2, 2), same_body(0), grouped(4, 2)]).await;
        assert_eq!(
            again[1],
            SentMessage {
                duplicate: true,
                ..sent[0]
            }
        );
        assert!(again[0].seq > sent[0].seq);
        assert_eq!(numbers(&q.drain(ack).await), [2, 4]);
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn idempotency_keys_replay_after_a_restart() {
    let (node, cluster) = one_node().await;
    let q = Client::create(&node, "q", QueueType::Fifo, QueuePatch::default()).await;
    let batch: Vec<_> = (0..12).map(|n| grouped(n, 6)).collect();
    let sent = q.api.send(&q.queue, batch.clone(), Some("k")).await.unwrap();
    let received = q.api.receive(&q.queue, up_to(2), Some("k")).await.unwrap();
    node.shutdown().await;
    let node = cluster.try_start(0, cluster.options(0)).await.unwrap();
    let q = q.via(&node);
    assert_eq!(
        retry(async || q.api.send(&q.queue, batch.clone(), Some("k")).await).await,
        sent
    );
    assert_eq!(q.api.receive(&q.queue, up_to(2), Some("k")).await, Ok(received));
    let mismatch = Some(ErrorCode::IdempotencyMismatch);
    for message in batch {
        assert_eq!(
            code(q.api.send(&q.queue, vec![message], Some("k")).await),
            mismatch
        );
    }
    assert_eq!(code(q.api.receive(&q.queue, up_to(3), Some("k")).await), mismatch);
    let counts = q.counts().await;
    assert_eq!((counts.visible, counts.in_flight), (10, 2));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn long_poll_wakes_on_a_delay_an_expiry_a_resume_and_a_deletion() {
    let (node, _) = one_node().await;
    let q = standard(&node).await;
    let request = ReceiveRequest {
        wait_seconds: Some(60),
        visibility_seconds: Some(1),
        ..up_to(1)
    };
    let poll = async || {
        tokio::time::timeout(SOON, q.api.receive(&q.queue, request.clone(), None))
            .await
            .expect("the poll wakes")
    };
    let pause = |paused| {
        q.api.update_queue(
            &q.queue,
            QueuePatch {
                paused: Some(paused),
                ..QueuePatch::default()
            },
        )
    };
    q.send([NewMessage {
        delay_seconds: Some(1),
        ..numbered(0)
    }])
    .await;
    for count in 1..=2 {
        assert_eq!(poll().await.unwrap()[0].message.receive_count, count);
    }
    pause(true).await.unwrap();
    eventually(async || (q.counts().await.visible == 1).then_some(())).await;
    assert_eq!(q.receive(1).await, []);
    assert_eq!(tokio::join!(poll(), pause(false)).0.unwrap().len(), 1);
    pause(true).await.unwrap();
    assert_eq!(
        code(tokio::join!(poll(), q.api.delete_queue(&q.queue, false)).0),
        Some(ErrorCode::QueueNotFound)
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn undelivered_messages_are_not_counted() {
    let (node, _) = one_node().await;
    let q = standard(&node).await;
    q.send((0..5).map(|n| padded(n, 1_000))).await;
    let cut = q
        .api
        .receive(
            &q.queue,
            ReceiveRequest {
                bytes_max: Some(1_500),
                ..up_to(5)
            },
            None,
        )
        .await
        .unwrap();
    assert_eq!(cut.len(), 2);
    // Each poll takes the receive one partition further. It is dropped once it has leased the rest.
    let mut cancelled = Box::pin(q.api.receive(&q.queue, up_to(5), None));
    while q.counts().await.visible > 0 {
        assert!(futures_util::FutureExt::now_or_never(&mut cancelled).is_none());
        // Each change waits for a sync of the shared log, so afterwards that poll's command has been applied.
        for days in [2, 3] {
            let patch = QueuePatch {
                retention_seconds: Some(days * 86_400),
                ..QueuePatch::default()
            };
            q.api.update_queue(&q.queue, patch).await.unwrap();
        }
    }
    drop(cancelled);
    eventually(async || (q.counts().await.visible == 3).then_some(())).await;
    assert!(
        q.drain(ack)
            .await
            .iter()
            .map(|message| message.receive_count)
            .eq([1; 3])
    );
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn peek_pages_in_sent_order_while_messages_leave() {
    let (node, _) = one_node().await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    for batch in 0..10 {
        q.send((batch * 3..batch * 3 + 3).map(numbered)).await;
    }
    let first = q.peek(None, 7, None).await;
    assert!(first.items.iter().map(|peeked| number(&peeked.message)).eq(0..7));
    let mut leased = q.api.receive(&q.queue, up_to(100), None).await.unwrap();
    leased.retain(|received| number(&received.message).is_multiple_of(2));
    leased.reverse();
    q.settle(&leased, nack).await;
    assert_eq!(
        numbers(&q.peek_all(4, first.next_cursor).await),
        Vec::from_iter((7..30).step_by(2))
    );
    assert_eq!(
        numbers(&dlq.peek_all(4, None).await),
        Vec::from_iter((0..30).step_by(2))
    );
    assert_eq!(q.peek(Some(MessageState::Visible), 9, None).await.items, []);
    let in_flight = q.peek(Some(MessageState::InFlight), 15, None).await;
    assert_eq!((in_flight.items.len(), in_flight.next_cursor), (15, None));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stuck_message_keeps_only_its_own_payload() {
    let (node, cluster) = one_node().await;
    let settings = QueuePatch {
        visibility_seconds: Some(600),
        ..QueuePatch::default()
    };
    let new = NewQueue {
        project: DEFAULT_PROJECT.into(),
        name: "q".into(),
        single_lane: true,
        settings,
        ..NewQueue::default()
    };
    retry(async || node.message_queues().create_queue(new.clone(), None).await).await;
    let q = standard(&node).await;
    q.send((0..10).map(|n| padded(n, 20_000))).await;
    let stuck = q.receive(1).await;
    for _ in 0..12 {
        q.send((0..25).map(|n| padded(n, 20_000))).await;
        q.drain(ack).await;
    }
    eventually(async || {
        (20_000..40_000)
            .contains(&node.status().await.storage.backlog_bytes)
            .then_some(())
    })
    .await;
    node.shutdown().await;
    let node = cluster.try_start(0, cluster.options(0)).await.unwrap();
    let q = q.via(&node);
    q.settle(&stuck, |_| SettleAction::Release).await;
    assert_eq!(q.peek_all(5, None).await.len(), 1);
    assert_eq!(q.drain(ack).await, [stuck[0].message.clone()]);
    node.shutdown().await;
}
