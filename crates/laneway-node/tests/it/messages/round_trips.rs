//! How many round trips between nodes a delivery takes. On the paused clock only the network takes time.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::AckStatus;
use laneway_node::messages::Controls;
use laneway_node::{AckRequest, PopLanes, PopReply, PopRequest};
use tokio::time::{Instant, sleep_until};

use super::*;
use crate::support::{ack_item, item, payloads, pop_request, push};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const SENDS: u32 = 60;

/// Three nodes that all lead partitions, with an empty queue of each kind.
async fn start(queue_type: QueueType) -> (TestCluster, Client) {
    let cluster = TestCluster::new(3, |_| ());
    // The network adds a millisecond of its own.
    cluster.set_extra_latency(ROUND_TRIP / 2 - Duration::from_millis(1));
    let cluster = cluster.start_all().await;
    let node = cluster.node(0);
    let all_lead = || (1..=3).all(|id| node.routing().leaders.contains(&Some(id)));
    eventually(async || all_lead().then_some(())).await;
    let queue = Client::create(node, "q", queue_type, QueuePatch::default()).await;
    assert!(node.pop(pop_request("lanes")).await.unwrap().lanes.is_empty());
    push(node, vec![item("lanes", "first", "", "0")]).await;
    node.ack(acks(&pop(node, 1).await)).await.unwrap();
    cluster.settle().await;
    (cluster, queue)
}

fn round_trips(since: Instant) -> f64 {
    since.elapsed().div_duration_f64(ROUND_TRIP)
}

async fn within<T>(round_trips_max: f64, request: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let output = request.await;
    let took = round_trips(started);
    assert!(took <= round_trips_max, "{took} round trips");
    output
}

/// Sends to a partition that the node leads.
async fn send_at(node: &Node, queue: &Client, number: u32, priority: u8) {
    let controls = Controls {
        priority,
        ..Controls::default()
    };
    let sent = node
        .message_queues()
        .send(&queue.queue, vec![(numbered(number), controls)], None);
    sent.await.unwrap().remove(0).unwrap();
}

async fn poll(queue: &Client, count: u32) -> Vec<u32> {
    let request = ReceiveRequest {
        wait_seconds: Some(20),
        ..up_to(count)
    };
    let received = Box::pin(queue.api.receive(&queue.queue, request, None))
        .await
        .unwrap();
    assert!((1..=count as usize).contains(&received.len()));
    assert!(received.iter().all(|it| it.message.receive_count == 1));
    received.iter().map(|it| number(&it.message)).collect()
}

fn wide_pop(batch: u32) -> PopRequest {
    PopRequest {
        batch,
        lanes: PopLanes::UpTo(64),
        ..pop_request("lanes")
    }
}

async fn pop(node: &Node, batch: u32) -> PopReply {
    let mut reply = node
        .pop(PopRequest {
            wait: Some(SOON),
            ..wide_pop(batch)
        })
        .await
        .unwrap();
    reply.delivered();
    assert!((1..=batch as usize).contains(&payloads(&reply).len()));
    assert!(reply.lanes.iter().all(|lane| lane.attempt == 1));
    reply
}

fn acks(reply: &PopReply) -> AckRequest {
    let items = reply.lanes.iter().map(|lane| {
        let last = &lane.messages.last().unwrap().transaction_id;
        ack_item(lane.lane, last, AckStatus::Completed, reply.lease_id)
    });
    AckRequest {
        request_id: None,
        items: items.collect(),
    }
}

async fn fill_lanes(cluster: &TestCluster, messages: u32, lanes: u32) {
    let items = (0..messages).map(|at| item("lanes", &(at % lanes).to_string(), "", "0"));
    push(cluster.node(0), items.collect()).await;
    cluster.settle().await;
}

/// The median from a send to its receive, with about two sends in each round trip. Each of the first `polls`
/// nodes has one receive at a time.
async fn trickle(
    cluster: &TestCluster,
    polls: usize,
    send: impl AsyncFn(&Node, u32),
    receive: impl AsyncFn(&Node) -> Vec<u32>,
) -> f64 {
    let started = Instant::now() + 4 * ROUND_TRIP;
    let sent_at = |number: u32| started + ROUND_TRIP * number * 11 / 20;
    let (send, receive) = (&send, &receive);
    let sends = join_all((0..SENDS).map(|number| async move {
        sleep_until(sent_at(number)).await;
        send(cluster.node(number as usize % 3), number).await;
    }));
    let waits = &std::cell::RefCell::new(Vec::new());
    let receives = (0..polls).map(|at| {
        Box::pin(async move {
            while waits.borrow().len() < SENDS as usize {
                let numbers = receive(cluster.node(at)).await;
                waits
                    .borrow_mut()
                    .extend(numbers.into_iter().map(sent_at).map(round_trips));
            }
        })
    });
    drop(tokio::join!(sends, futures_util::future::select_all(receives)));
    let mut waits = waits.take();
    waits.sort_by(f64::total_cmp);
    let median = waits[waits.len() / 2];
    println!(
        "{polls} polls: median {median:.2}, longest {:.2}",
        waits[waits.len() - 1]
    );
    median
}

#[tokio::test(start_paused = true)]
async fn trickle_of_messages_arrives_within_four_round_trips() {
    for (polls, median_max) in [(1, 4.0), (3, 3.0)] {
        let (cluster, queue) = start(QueueType::Standard).await;
        let send = async |node: &Node, number: u32| send_at(node, &queue, number, 0).await;
        let receive = async |node: &Node| poll(&queue.via(node), 20).await;
        assert!(trickle(&cluster, polls, send, receive).await <= median_max);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn poll_at_another_node_gets_its_turn_while_the_send_commits() {
    let (cluster, queue) = start(QueueType::Standard).await;
    for (number, leader) in [(0, 1), (1, 2), (2, 1)] {
        let send = async {
            // Two renewals, after which every leader knows of the poll.
            advance(1_400).await;
            let sent = Instant::now();
            send_at(cluster.node(leader), &queue, number, 0).await;
            sent
        };
        let (sent, numbers) = tokio::join!(send, poll(&queue, 1));
        assert_eq!(numbers, [number]);
        assert!(round_trips(sent) <= 2.9, "{} round trips", round_trips(sent));
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn trickle_on_lanes_arrives_within_four_round_trips() {
    for polls in [1, 3] {
        let (cluster, _) = start(QueueType::Standard).await;
        let send = async |node: &Node, number: u32| {
            let text = number.to_string();
            push(node, vec![item("lanes", &text, "", &text)]).await;
        };
        let receive = async |node: &Node| -> Vec<u32> {
            let texts = payloads(&pop(node, 20).await);
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        assert!(trickle(&cluster, polls, send, receive).await <= 4.0);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn batch_from_all_leaders_takes_one_remote_lease() {
    let (cluster, queue) = start(QueueType::Fifo).await;
    let node = cluster.node(0);
    queue.send((0..40).map(|number| grouped(number, 16))).await;
    fill_lanes(&cluster, 40, 16).await;
    assert_eq!(within(2.9, poll(&queue, 40)).await.len(), 40);
    let popped = within(2.9, pop(node, 40)).await;
    assert_eq!(payloads(&popped).len(), 40);

    cluster.settle().await;
    let both = node.ack_and_pop(acks(&popped), wide_pop(40));
    let (acked, next) = within(2.9, both).await.unwrap();
    assert!(acked.iter().all(|ack| ack.lease_released) && next.lanes.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn backlog_locks_no_more_groups_or_lanes_than_its_batch_needs() {
    let (cluster, queue) = start(QueueType::Fifo).await;
    queue.send((0..80).map(|number| grouped(number, 8))).await;
    fill_lanes(&cluster, 80, 8).await;
    for _ in 0..8 {
        let numbers = poll(&queue, 10).await;
        assert_eq!(numbers, Vec::from_iter((numbers[0]..80).step_by(8)));
        assert_eq!(pop(cluster.node(0), 10).await.lanes[0].messages.len(), 10);
        cluster.settle().await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn priorities_take_one_survey_and_one_remote_lease() {
    let (cluster, queue) = start(QueueType::Standard).await;
    for (at, priority) in [(1, 9), (0, 0), (2, 5)] {
        send_at(cluster.node(at), &queue, priority.into(), priority).await;
    }
    cluster.settle().await;
    assert_eq!(within(3.9, poll(&queue, 10)).await, [9, 5, 0]);

    for (at, priority) in [(1, 9), (1, 1), (2, 5), (2, 0)] {
        send_at(cluster.node(at), &queue, priority.into(), priority).await;
    }
    cluster.settle().await;
    let mut numbers = Vec::new();
    while numbers.len() < 4 {
        numbers.extend(poll(&queue, 10).await);
    }
    assert_eq!(numbers, [9, 5, 1, 0]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn silent_leader_holds_back_no_other_messages_and_costs_no_attempt() {
    let (cluster, _) = start(QueueType::Standard).await;
    let node = cluster.node(0);
    let (queue, _) = Client::with_dlq(node, "once", QueueType::Standard, 1).await;
    for at in 0..3 {
        send_at(cluster.node(at as usize), &queue, at, 0).await;
    }
    fill_lanes(&cluster, 40, 40).await;
    cluster.cut(&[[2, 0]]);
    let (mut numbers, popped) = tokio::join!(within(8.0, poll(&queue, 10)), within(8.0, pop(node, 64)));
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1]);
    let mut count = popped.lanes.len();
    assert!(count < 40);

    cluster.cut(&[]);
    assert_eq!(poll(&queue, 10).await, [2]);
    while count < 40 {
        count += pop(node, 64).await.lanes.len();
    }
    cluster.stop().await;
}
