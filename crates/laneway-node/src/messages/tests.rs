//! Retention and dedup windows, on a node whose clock the test advances.

mod actions;
mod dormant;
mod expired;
mod order;
mod split;
mod workflows;

use std::sync::atomic::Ordering;

use laneway_core::ids::PartitionId;
use laneway_replica::clock::Clock;

use super::*;
use crate::Node;
use crate::test_util::{TestClock, TestCluster, until};

struct Fixture {
    node: Node,
    clock: Arc<TestClock>,
}

impl Fixture {
    /// Queue `q` dead-letters to `dlq` after one receive. Both have one lane and keep messages for 1,000 s.
    async fn start() -> Self {
        let cluster = TestCluster::start_of(1, |options| options.partitions = 1).await;
        Self::on(cluster.node(0).clone(), cluster.clock).await
    }

    async fn on(node: Node, clock: Arc<TestClock>) -> Self {
        for (name, dead_letter) in [("dlq", None), ("q", Some((QueueKey::parse("dlq"), 1)))] {
            let settings = QueuePatch {
                retention_seconds: Some(1_000),
                visibility_seconds: Some(9_000),
                dead_letter: Some(dead_letter),
                ..QueuePatch::default()
            };
            let new = NewQueue {
                name: name.into(),
                settings,
                single_lane: true,
                ..NewQueue::default()
            };
            node.message_queues().create_queue(new, None).await.unwrap();
        }
        Self { node, clock }
    }

    fn api(&self) -> &Messages {
        self.node.message_queues()
    }

    fn skip(&self, seconds: u64) {
        self.clock.skip(seconds);
    }

    async fn send(&self, message: NewMessage, key: Option<&str>) -> SentMessage {
        self.node
            .message_queues()
            .send(&QueueRef::new("", "q"), vec![message], key)
            .await
            .unwrap()
            .remove(0)
            .unwrap()
    }

    async fn receive(&self, name: &str, messages_max: u32) -> Vec<ReceivedMessage> {
        let request = ReceiveRequest {
            messages_max,
            ..ReceiveRequest::default()
        };
        self.node
            .message_queues()
            .receive(&QueueRef::new("", name), request, None)
            .await
            .unwrap()
    }

    /// Waits for these numbers of messages in `dlq` and `q`.
    async fn await_totals(&self, totals: [u64; 2]) {
        let partition = self.node.inner.replicas.partition(PartitionId(0)).unwrap();
        let ids = ["dlq", "q"].map(|name| self.api().find(&QueueRef::new("", name)).unwrap().queue_id());
        let matches = async || {
            let counts = partition.look(move |running| ids.map(|id| running.machine.messages().counts(id)));
            let counts = counts.await.unwrap();
            counts.map(|it| it.visible + it.in_flight + it.moving) == totals
        };
        until(matches).await;
    }

    /// Dedup rows are dropped at checkpoints.
    async fn checkpoint(&self) {
        self.send(NewMessage::default(), None).await;
        let partition = self.node.inner.replicas.partition(PartitionId(0)).unwrap();
        let applied = partition.look(|running| running.position().index).await.unwrap();
        until(async || partition.checkpoint_index.load(Ordering::Acquire) >= applied).await;
    }
}

#[tokio::test(start_paused = true)]
async fn retention_counts_from_the_send_in_every_state() {
    let fixture = Fixture::start().await;
    for _ in 0..3 {
        fixture.send(NewMessage::default(), None).await;
    }
    let leased = fixture.receive("q", 2).await;
    fixture.skip(600);
    let nack = SettleAction::Nack {
        delay_seconds: None,
        error: None,
    };
    let request = SettleRequest {
        receipts: vec![(leased[1].receipt.to_string(), nack)],
        lenient: false,
        extras: Vec::new(),
    };
    fixture
        .node
        .message_queues()
        .settle(&QueueRef::new("", "q"), request, None)
        .await
        .unwrap();
    fixture
        .send(
            NewMessage {
                ttl_ms: Some(1_000),
                ..NewMessage::default()
            },
            None,
        )
        .await;
    let young = fixture.send(NewMessage::default(), None).await;
    fixture.await_totals([1, 4]).await;
    fixture.skip(400);
    fixture.await_totals([0, 2]).await;
    assert_eq!(fixture.receive("q", 1).await[0].message.id, young.id);
    fixture.send(NewMessage::default(), None).await;
    fixture.skip(1_000);
    assert_eq!(fixture.receive("q", 9).await, []);
    fixture.await_totals([0, 0]).await;
    fixture.node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn dedup_ids_last_five_minutes_and_idempotency_keys_ten() {
    let fixture = Fixture::start().await;
    let with_id = || NewMessage {
        dedup_id: Some("d".into()),
        ..NewMessage::default()
    };
    let duplicate = SentMessage {
        duplicate: true,
        ..fixture.send(with_id(), None).await
    };
    fixture.skip(250);
    fixture.checkpoint().await;
    assert_eq!(fixture.send(with_id(), Some("k")).await, duplicate);
    fixture.skip(50);
    assert!(!fixture.send(with_id(), None).await.duplicate);
    fixture.skip(500);
    fixture.checkpoint().await;
    assert_eq!(fixture.send(with_id(), Some("k")).await, duplicate);
    fixture.skip(50);
    assert!(!fixture.send(NewMessage::default(), Some("k")).await.duplicate);
    fixture.node.shutdown().await;
}
