use laneway_node::access::Principal;
use laneway_node::inspect::{Kind, Scope};
use laneway_node::triage::{Action, Filter};

use super::*;

#[tokio::test(start_paused = true)]
async fn expired_last_receive_dead_letters_and_redrive_restores() {
    let (node, _) = one_node().await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Fifo, 1).await;
    let message = NewMessage {
        dedup_id: Some("d".into()),
        attributes: vec![Attribute::text("k", "v")],
        ..grouped(0, 1)
    };
    q.send([message.clone(), grouped(1, 1)]).await;
    let request = ReceiveRequest {
        visibility_seconds: Some(1),
        ..up_to(1)
    };
    let original = q
        .api
        .receive(&q.queue, request, None)
        .await
        .unwrap()
        .remove(0)
        .message;
    eventually(async || (q.counts().await.dead_lettered == 1).then_some(())).await;
    assert_eq!(numbers(&q.drain(ack).await), [1]);
    for reason in ["max receives exceeded", "boom", "boom"] {
        let dead = dlq.peek_all(5, None).await.remove(0);
        assert_eq!(
            (dead.id, dead.sent, dead.receive_count),
            (original.id, original.sent, 0)
        );
        assert_eq!(dead.dead_letter.unwrap().reason, reason);
        dlq.await_redrive(dlq.start_redrive(NewRedrive::default()).await.id, finished)
            .await;
        let back = q.drain(nack).await;
        assert_eq!(
            back,
            [Message {
                seq: back[0].seq,
                ..original.clone()
            }]
        );
    }
    assert!(q.send([message]).await[0].duplicate);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn shared_dead_letter_queue_returns_large_messages_and_keeps_orphans() {
    let (node, _) = one_node().await;
    let (a, dlq) = Client::with_dlq(&node, "a", QueueType::Standard, 1).await;
    let (b, _) = Client::with_dlq(&node, "b", QueueType::Standard, 1).await;
    a.send((0..20).map(|n| padded(n, 262_140))).await;
    b.send((20..23).map(numbered)).await;
    a.drain(nack).await;
    b.drain(nack).await;
    b.api.delete_queue(&b.queue, false).await.unwrap();
    assert_eq!(numbers(&dlq.peek_all(100, None).await), Vec::from_iter(0..23));
    let dry = dlq
        .start_redrive(NewRedrive {
            dry_run: true,
            ..NewRedrive::default()
        })
        .await;
    assert_eq!(
        dry.counts,
        RedriveCounts {
            total: 23,
            moved: 0,
            skipped: 3,
            expired: 0,
            remaining: 20
        }
    );
    let done = dlq
        .await_redrive(dlq.start_redrive(NewRedrive::default()).await.id, finished)
        .await;
    assert_eq!(
        done.counts,
        RedriveCounts {
            moved: 20,
            remaining: 0,
            ..dry.counts
        }
    );
    assert_eq!(
        dlq.api
            .list_redrives(&dlq.queue, &PageRequest::default())
            .await
            .unwrap()
            .items,
        [done, dry]
    );
    assert_eq!(sorted(&a.drain(ack).await), Vec::from_iter(0..20));
    assert_eq!(sorted(&dlq.drain(ack).await), [20, 21, 22]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_redrive_leaves_the_rest_in_place() {
    let (node, _) = one_node().await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    let sent = q.send((0..100).map(numbered)).await;
    q.drain(nack).await;
    let slow = NewRedrive {
        rate: Some(2),
        as_new_messages: true,
        ..NewRedrive::default()
    };
    let id = dlq.start_redrive(slow.clone()).await.id;
    assert_eq!(
        code(
            dlq.api
                .start_redrive(&dlq.queue, slow, OnExpired::Drop, None)
                .await
        ),
        Some(ErrorCode::RedriveActive)
    );
    dlq.await_redrive(id, |redrive| redrive.counts.moved > 0).await;
    dlq.api.cancel_redrive(&dlq.queue, id).await.unwrap();
    let end = dlq.await_redrive(id, finished).await;
    let (moved, left) = (q.drain(ack).await, dlq.drain(ack).await);
    assert_eq!(
        (end.status, end.counts.moved, end.counts.remaining),
        (RedriveStatus::Cancelled, moved.len() as u64, left.len() as u64)
    );
    assert!(sent.iter().all(|sent| sent.id != moved[0].id));
    assert_eq!(sorted(&[moved, left].concat()), Vec::from_iter(0..100));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn bulk_discard_goes_on_past_the_read_limit_of_a_search() {
    let (node, _) = one_node().await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Fifo, 1).await;
    let patch = QueuePatch {
        message_bytes_max: Some(4 << 20),
        ..QueuePatch::default()
    };
    q.api.update_queue(&q.queue, patch).await.unwrap();
    for number in 0..34 {
        let message = NewMessage {
            group_id: Some("g".into()),
            ..padded(number, (4 << 20) - 4)
        };
        q.send([message]).await;
        q.settle(&q.receive(1).await, nack).await;
        eventually(async || (q.counts().await.dead_lettered > u64::from(number)).then_some(())).await;
    }
    let caller = Principal::anonymous();
    let scope = Scope {
        caller: &caller,
        kind: Some(Kind::Message),
        name: Some("dlq"),
    };
    let inspector = node.inspector();
    let discard = |filter, cursor| inspector.resolve(scope, filter, cursor, 1_000, Action::Discard);
    let unseen = Filter {
        search: Some("another error".into()),
        ..Filter::default()
    };
    assert_eq!(discard(unseen, None).await.unwrap_err().code, "invalid_request");
    let first = discard(Filter::default(), None).await.unwrap();
    assert!(first.next.is_some(), "{first:?}");
    let second = discard(Filter::default(), first.next).await.unwrap();
    assert_eq!(
        (first.done + second.done, second.next, dlq.counts().await.visible),
        (34, None, 0)
    );
    node.shutdown().await;
}
