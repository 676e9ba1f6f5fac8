//! The consumer on one node, with a handler whose tasks the test finishes.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::*;
use crate::Node;
use crate::background;
use crate::budget::ResponseBudget;
use crate::messages::{NewMessage, NewQueue, Queue, QueueRef, ReceiveRequest};
use crate::test_util::lone_node;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// The receive counts of a task's messages, and the way to finish it.
type Started = (Vec<u32>, oneshot::Sender<Outcome>);

struct Remote(mpsc::UnboundedSender<Started>);

impl Handler for Remote {
    type Permit = ();

    async fn credit(&self, _: u32) -> Credit<()> {
        Credit {
            messages_max: 10,
            bytes_max: 1 << 20,
            wait_seconds: 1,
            permit: (),
        }
    }

    async fn start(self: &Arc<Self>, batch: &mut Vec<ReceivedMessage>, (): (), _: Charge) -> Vec<Task> {
        let parts = batch
            .drain(..)
            .map(|one| (one.message.receive_count, one.receipt));
        let (counts, receipts) = parts.unzip();
        let (finish, outcome) = oneshot::channel();
        self.0.send((counts, finish)).unwrap();
        vec![Task::new(receipts, async { outcome.await.unwrap() })]
    }
}

struct Fixture {
    node: Node,
    queue: Arc<Queue>,
    consumers: Consumers<Remote>,
    started: mpsc::UnboundedReceiver<Started>,
}

/// A consumer of a queue that has three messages.
async fn start() -> Fixture {
    let node = lone_node(|options| options.partitions = 1).await;
    let messages = node.message_queues();
    let new = NewQueue {
        name: "q".into(),
        single_lane: true,
        ..NewQueue::default()
    };
    let (queue, _) = messages.create_queue(new, None).await.unwrap();
    let batch = vec![NewMessage::default(); 3];
    messages
        .send(&QueueRef::from(&*queue), batch, None)
        .await
        .unwrap();
    let options = Options {
        tasks_max: 1,
        visibility: Visibility::Extended,
        ends_when_idle: true,
    };
    let (remote, started) = mpsc::unbounded_channel();
    let mut consumers = Consumers::new(
        messages,
        &ResponseBudget::new(1 << 26),
        node.background(),
        background::Task::TopicWorker,
    );
    consumers.start(queue.id, &queue, options, Remote(remote));
    Fixture {
        node,
        queue,
        consumers,
        started,
    }
}

impl Fixture {
    async fn next(&mut self) -> Started {
        timeout(WAIT_MAX, self.started.recv()).await.unwrap().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_consumer_probes_with_one_message_and_ends_when_idle() {
    let mut fixture = start().await;
    let (counts, finish) = fixture.next().await;
    assert_eq!(counts, [1, 1, 1]);
    finish.send(Outcome::stalled(3)).unwrap();
    for size in [1, 2] {
        let (counts, finish) = fixture.next().await;
        assert_eq!(counts, vec![1; size]);
        let acked = Outcome {
            actions: vec![SettleAction::Ack; size],
            is_stalled: false,
        };
        finish.send(acked).unwrap();
    }
    let ended = async {
        while fixture.consumers.contains(fixture.queue.id) {
            sleep(Duration::from_millis(10)).await;
            fixture.consumers.reap();
        }
    };
    timeout(WAIT_MAX, ended).await.unwrap();
    let counts = fixture
        .node
        .message_queues()
        .counts(&[fixture.queue])
        .await
        .unwrap();
    assert_eq!((counts[0].visible, counts[0].in_flight), (0, 0));
    fixture.node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn drain_cancels_a_task_and_costs_its_messages_no_receive() {
    let mut fixture = start().await;
    let (_, finish) = fixture.next().await;
    fixture.consumers.drain(Duration::ZERO).await;
    assert!(finish.is_closed());
    let request = ReceiveRequest {
        messages_max: 10,
        wait_seconds: Some(20),
        ..ReceiveRequest::default()
    };
    let queue = QueueRef::from(&*fixture.queue);
    let again = fixture
        .node
        .message_queues()
        .receive(&queue, request, None)
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(again.iter().map(|one| one.message.receive_count)),
        [1, 1, 1]
    );
    fixture.node.shutdown().await;
}
