//! Three nodes that take frequent checkpoints and drop out without handing over leadership.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_rig::cases;

use super::*;

async fn crash_and_restart(cluster: &mut TestCluster, at: usize) {
    if cluster.disks.is_empty() {
        // A real disk cannot lose power.
        cluster.node(at).sever();
        cluster.stop_node(at).await;
    } else {
        cluster.crash(at).await;
    }
    cluster.start_node(at).await;
    eventually(async || cluster.node(at).readiness().ready.then_some(())).await;
}

/// Runs 16 consumers until the queue has nothing to deliver, while each node crashes once. Returns all
/// deliveries in order.
async fn consume_with_crashes(
    cluster: &mut TestCluster,
    queue: &Client,
    action: fn(u32) -> SettleAction,
) -> Vec<Message> {
    let deliveries = RefCell::new(Vec::new());
    for at in 0..3 {
        let client = queue.via(cluster.node((at + 1) % 3));
        let before = deliveries.borrow().len();
        let consumers = (0..16).map(|_| async {
            for _ in 0..cases(2, 4) {
                let batch = client.receive(5).await;
                deliveries
                    .borrow_mut()
                    .extend(batch.iter().map(|received| received.message.clone()));
                if !batch.is_empty() {
                    client.settle(&batch, action).await;
                }
            }
        });
        let crash = async {
            eventually(async || (deliveries.borrow().len() > before).then_some(())).await;
            crash_and_restart(cluster, at).await;
        };
        tokio::join!(join_all(consumers), crash);
    }
    [
        deliveries.into_inner(),
        queue.via(cluster.node(2)).drain(action).await,
    ]
    .concat()
}

fn assert_group_order(messages: &[Message]) {
    let mut last = std::collections::BTreeMap::new();
    for message in messages {
        if let Some(earlier) = last.insert(&message.group_id, message) {
            assert!(
                number(earlier) < number(message) && earlier.seq < message.seq,
                "{earlier:?} came before {message:?}"
            );
        }
    }
}

/// What became of one message.
#[derive(Clone, Debug, Default)]
struct Trail {
    /// One for each delivery that reached a consumer.
    receive_counts: Vec<u32>,
    /// The state of each copy that the queue still holds.
    in_queue: Vec<MessageState>,
    dead_letters: u64,
}

/// The trail of each message, by its number. It only peeks, so it moves none.
async fn trace(total: u32, deliveries: &[Message], queue: &Client, dlq: &Client) -> Vec<Trail> {
    let mut trails = vec![Trail::default(); total as usize];
    for message in deliveries {
        let trail = &mut trails[number(message) as usize];
        trail.receive_counts.push(message.receive_count);
    }
    let mut cursor = None;
    loop {
        let page = queue.peek(None, 100, cursor).await;
        for peeked in &page.items {
            let trail = &mut trails[number(&peeked.message) as usize];
            trail.in_queue.push(peeked.state);
        }
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    for message in dlq.peek_all(100, None).await {
        trails[number(&message) as usize].dead_letters += 1;
    }
    trails
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poison_messages_reach_the_dead_letter_queue_once_each() {
    let mut cluster = TestCluster::start_real(3, |_| ()).await;
    let (q, dlq) = Client::with_dlq(cluster.node(0), "q", QueueType::Standard, 3).await;
    let total: u32 = cases(400, 1_000);
    for batch in 0..total / 25 {
        q.send((batch * 25..batch * 25 + 25).map(numbered)).await;
    }
    let deliveries =
        consume_with_crashes(&mut cluster, &q, |n| if n % 10 == 0 { nack(n) } else { ack(n) }).await;
    let (q, dlq) = (q.via(cluster.node(1)), dlq.via(cluster.node(0)));
    let trails = trace(total, &deliveries, &q, &dlq).await;
    let mut wrong = Vec::new();
    for (n, trail) in trails.iter().enumerate() {
        let (deliveries, dead_letters) = if n % 10 == 0 { (3, 1) } else { (1, 0) };
        let is_settled = trail.in_queue.is_empty() && trail.dead_letters == dead_letters;
        if !is_settled || trail.receive_counts.len() != deliveries {
            wrong.push(format!("message {n}: {trail:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let counts = QueueCounts {
        dead_lettered: (total / 10).into(),
        dead_lettered_total: (total / 10).into(),
        ..QueueCounts::default()
    };
    assert_eq!(q.counts().await, counts);
    assert_eq!(
        sorted(&dlq.drain(ack).await),
        Vec::from_iter((0..total).step_by(10))
    );
    cluster.stop().await;
}

/// A repeat cannot see a lease that is not committed yet, so it may lease in another partition.
#[tokio::test(start_paused = true)]
async fn receives_that_overlap_under_one_key_lose_no_message() {
    let cluster = TestCluster::start().await;
    let total = 16;
    // They differ if the delays end between their visits to a partition, so try several nodes and times.
    for (round, at) in (0..100).zip((0..3).cycle()) {
        let (key, start_ms) = (format!("q{round}"), 1_100 + round % 8 * 100);
        let (q, dlq) = Client::with_dlq(cluster.node(at), &key, QueueType::Standard, 3).await;
        for n in 0..total {
            let mut message = numbered(n);
            message.delay_seconds = (n > 0).then_some(2);
            q.send([message]).await;
        }
        let receive = async |after_ms| {
            advance(after_ms).await;
            let request = ReceiveRequest {
                visibility_seconds: Some(60),
                ..up_to(1)
            };
            q.api.receive(&q.queue, request, Some(&key)).await.unwrap()
        };
        cluster.set_extra_latency(Duration::from_millis(100));
        let (abandoned, repeated) = tokio::join!(receive(start_ms), receive(start_ms + 100));
        cluster.set_extra_latency(Duration::ZERO);
        if abandoned[0].receipt == repeated[0].receipt {
            continue;
        }
        let held = number(&abandoned[0].message);
        q.settle(&repeated, nack).await;
        q.drain(nack).await;
        let others = Vec::from_iter((0..total).filter(|n| *n != held));
        assert_eq!(sorted(&dlq.drain(ack).await), others);
        assert_eq!(q.counts().await.in_flight, 1);

        advance(61_000).await;
        assert_eq!(numbers(&q.drain(nack).await), [held; 2]);
        assert_eq!(numbers(&dlq.drain(ack).await), [held]);
        return cluster.stop().await;
    }
    panic!("no two receives differed");
}

#[tokio::test(start_paused = true)]
async fn fifo_order_holds_and_a_stuck_group_blocks_no_other() {
    let mut cluster = TestCluster::start().await;
    let q = Client::create(cluster.node(0), "q", QueueType::Fifo, QueuePatch::default()).await;
    for batch in 0..12 {
        q.send((batch * 100..batch * 100 + 100).map(|n| grouped(n, 100)))
            .await;
    }
    let stuck = number(&q.receive(1).await[0].message);
    let deliveries = consume_with_crashes(&mut cluster, &q, ack).await;
    assert_group_order(&deliveries);
    assert_eq!(
        sorted(&deliveries),
        Vec::from_iter((0..1_200).filter(|n| n % 100 != stuck))
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn redrive_across_partitions_moves_each_message_once_over_failovers() {
    let mut cluster = TestCluster::start().await;
    let (q, dlq) = Client::with_dlq(cluster.node(0), "q", QueueType::Fifo, 1).await;
    let other = Client::create(cluster.node(1), "other", QueueType::Fifo, QueuePatch::default()).await;
    for batch in 0..6 {
        q.send((batch * 100..batch * 100 + 100).map(|n| grouped(n, 20)))
            .await;
    }
    q.drain(nack).await;
    let new = NewRedrive {
        destination: Some(other.queue.key.clone()),
        rate: Some(100),
        ..NewRedrive::default()
    };
    let id = dlq.start_redrive(new).await.id;
    for at in 0..3 {
        dlq.via(cluster.node(at))
            .await_redrive(id, |redrive| redrive.counts.moved > 100 * at as u64)
            .await;
        crash_and_restart(&mut cluster, at).await;
    }
    let (dlq, other) = (dlq.via(cluster.node(0)), other.via(cluster.node(2)));
    let done = dlq.await_redrive(id, finished).await;
    assert_eq!(
        done.counts,
        RedriveCounts {
            total: 600,
            moved: 600,
            ..RedriveCounts::default()
        }
    );
    assert_eq!(dlq.counts().await, QueueCounts::default());
    other.send((600..620).map(|n| grouped(n, 20))).await;
    let deliveries = other.drain(ack).await;
    assert_group_order(&deliveries);
    assert_eq!(sorted(&deliveries), Vec::from_iter(0..620));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_sees_every_acknowledged_request() {
    let cluster = TestCluster::start_real(3, |_| ()).await;
    for round in 0..6 {
        let node = |ahead: usize| cluster.node((round + ahead) % 3);
        let q = Client::create(node(0), "q", QueueType::Standard, QueuePatch::default()).await;
        let (sender, receiver) = (q.via(node(1)), q.via(node(2)));
        sender.send([numbered(0)]).await;
        assert_eq!(receiver.receive(1).await.len(), 1);
        let poll = retry(async || {
            receiver
                .api
                .receive(
                    &q.queue,
                    ReceiveRequest {
                        wait_seconds: Some(60),
                        ..up_to(1)
                    },
                    Some("k"),
                )
                .await
        });
        let (received, sent) = tokio::join!(tokio::time::timeout(SOON, poll), sender.send([numbered(1)]));
        assert_eq!(received.unwrap()[0].message.id, sent[0].id);
        let smaller = QueuePatch {
            message_bytes_max: Some(1_024),
            ..QueuePatch::default()
        };
        retry(async || q.api.update_queue(&q.queue, smaller.clone()).await).await;
        let mut sent = retry(async || sender.api.send(&q.queue, vec![padded(2, 2_000)], None).await).await;
        assert_eq!(code(sent.remove(0)), Some(ErrorCode::MessageTooLarge));
        eventually(async || {
            code(q.api.delete_queue(&q.queue, false).await).filter(|code| *code == ErrorCode::QueueNotFound)
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn redrive_crosses_partitions_that_share_no_node() {
    let cluster = TestCluster::start().await;
    cluster.set_replicas(1).await;
    let (q, dlq) = Client::with_dlq(cluster.node(0), "q", QueueType::Fifo, 1).await;
    let other = Client::create(cluster.node(1), "other", QueueType::Fifo, QueuePatch::default()).await;
    q.send((0..60).map(|n| grouped(n, 20))).await;
    q.via(cluster.node(2)).drain(nack).await;
    let new = NewRedrive {
        destination: Some(other.queue.key.clone()),
        ..NewRedrive::default()
    };
    let id = dlq.start_redrive(new).await.id;
    assert_eq!(dlq.await_redrive(id, finished).await.counts.moved, 60);
    let deliveries = other.drain(ack).await;
    assert_group_order(&deliveries);
    assert_eq!(sorted(&deliveries), Vec::from_iter(0..60));
    cluster.stop().await;
}
