//! Bulk tasks on dead letters, and what tasks and redrives do while a partition is down.

use std::num::NonZeroU32;

use laneway_core::command::AckStatus;
use laneway_node::PopRequest;
use laneway_node::access::Principal;
use laneway_node::controls::{Action, Filter, NewTask, Task, TaskStatus};
use laneway_node::dead_letters::TaskOptions;
use laneway_node::inspect::Scope;
use laneway_node::triage;
use laneway_rig::cases;

use super::*;
use crate::growth::grow;
use crate::support;
use crate::test_util::lone_node;

pub(super) async fn start_task(node: &Node, queue: &str, action: Action, rate: u32) -> Task {
    let scope = Scope {
        caller: &Principal::anonymous(),
        kind: None,
        name: Some(queue),
    };
    let new = NewTask {
        action,
        filter: Filter::default(),
        rate: NonZeroU32::new(rate).expect("a positive rate"),
        dry_run: false,
        expect_count: None,
    };
    let source = node
        .inspector()
        .dead_letter_source(scope)
        .await
        .expect("the queue exists");
    let service = node.dead_letter_service();
    service
        .start_task(source, new, TaskOptions::default())
        .await
        .expect("the task starts")
}

/// Waits for as long as the task makes progress.
async fn await_task(node: &Node, task: &Task, reached: impl Fn(&Task) -> bool) -> Task {
    let mut remaining = u64::MAX;
    loop {
        let read = async || node.dead_letter_service().task(task.id, |_| true).await.ok();
        let now = eventually(async || {
            read()
                .await
                .filter(|now| reached(now) || now.remaining < remaining)
        })
        .await;
        if reached(&now) {
            return now;
        }
        remaining = now.remaining;
    }
}

async fn outcome(node: &Node, task: &Task) -> (TaskStatus, u64, u64) {
    let task = await_task(node, task, |task| task.finished.is_some()).await;
    (task.status, task.total, task.remaining)
}

/// Sends messages to a queue with one receive per message, and fails them all.
async fn fail(q: &Client, messages: impl Iterator<Item = NewMessage>, batch: usize) {
    let mut messages = messages.peekable();
    let mut expected = q.counts().await.dead_lettered;
    while messages.peek().is_some() {
        expected += q.send(messages.by_ref().take(batch)).await.len() as u64;
        q.drain(nack).await;
    }
    eventually(async || {
        q.drain(nack).await;
        (q.counts().await.dead_lettered == expected).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_task_replays_more_than_a_search_can_read() {
    let node = lone_node(|options| {
        options.partitions = 1;
        options.storage.wal_segment_bytes = 32 << 20;
    })
    .await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    // A search reads 128 MiB, which is 537 of these.
    let letters: u32 = cases(560, 700);
    fail(&q, (0..letters).map(|number| padded(number, 250_000)), 20).await;
    let task = start_task(&node, "dlq", Action::Replay, 100_000).await;
    assert_eq!(outcome(&node, &task).await, (TaskStatus::Done, letters.into(), 0));
    assert_eq!(dlq.counts().await.visible, 0);
    assert_eq!(sorted(&q.drain(ack).await), Vec::from_iter(0..letters));
    node.shutdown().await;
}

/// Pushes messages to a lane of `q`, and dead-letters them all.
async fn fail_lane(node: &Node, lane: &str, batch: u32) {
    let item = |n: u32| support::item("q", lane, &n.to_string(), "1");
    support::push(node, (1..=batch).map(item).collect()).await;
    let request = PopRequest {
        batch,
        ..support::pop_request("q")
    };
    let mut popped = node.pop(request).await.expect("the pop works");
    popped.delivered();
    // The unacknowledged messages before it become dead letters too.
    let (lane, id) = (popped.lanes[0].lane, batch.to_string());
    let last = support::ack_item(lane, &id, AckStatus::DeadLetter, popped.lease_id);
    support::ack(node, last).await;
}

/// Rows examined per hundred discarded dead letters.
async fn discard_cost(node: &Node, queue: &str, letters: u32) -> u64 {
    let before = node.dead_letter_service().rows_scanned();
    let task = start_task(node, queue, Action::Discard, 100_000).await;
    assert_eq!(outcome(node, &task).await, (TaskStatus::Done, letters.into(), 0));
    (node.dead_letter_service().rows_scanned() - before) * 100 / u64::from(letters)
}

#[tokio::test(start_paused = true)]
async fn a_discard_costs_the_same_per_letter_at_ten_times_the_size_in_a_lane_queue() {
    let node = lone_node(|_| ()).await;
    for letters in cases([1_000, 10_000], [10_000, 100_000]) {
        for lane in 0..letters / 1_000 {
            fail_lane(&node, &format!("{letters}-{lane}"), 1_000).await;
        }
        // Each row is examined once by the count and once by its step.
        assert_eq!(discard_cost(&node, "q", letters).await, 200);
    }
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_discard_costs_the_same_per_letter_at_ten_times_the_size_in_a_message_queue() {
    let node = lone_node(|_| ()).await;
    let (q, _) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    // Failing 100,000 messages takes minutes in a debug build.
    for letters in cases([200, 2_000], [1_000, 10_000]) {
        fail(&q, (0..letters).map(numbered), 100).await;
        assert_eq!(discard_cost(&node, "dlq", letters).await, 200);
    }
    node.shutdown().await;
}

/// Discards the oldest 20 dead letters, checks that they were the oldest, and returns the rows that this
/// examined.
async fn page_cost(node: &Node, queue: &str) -> u64 {
    let scope = Scope {
        caller: &Principal::anonymous(),
        kind: None,
        name: Some(queue),
    };
    let (inspector, all) = (node.inspector(), triage::Filter::default);
    let newest_first = async || {
        let page = inspector.letters(scope, all(), None, 10_000).await;
        let letters = page.expect("the listing works").letters.into_iter();
        letters.map(|letter| letter.id).collect::<Vec<_>>()
    };
    let letters = newest_first().await;
    let before = node.dead_letter_service().rows_scanned();
    let resolved = inspector.resolve(scope, all(), None, 20, triage::Action::Discard);
    let resolved = resolved.await.expect("the discard works");
    let cost = node.dead_letter_service().rows_scanned() - before;
    assert_eq!((resolved.done, resolved.next.is_some()), (20, true));
    assert_eq!(newest_first().await, letters[..letters.len() - 20]);
    cost
}

#[tokio::test(start_paused = true)]
async fn a_page_of_a_discard_costs_the_same_at_ten_times_the_size_in_a_lane_queue() {
    let node = lone_node(|options| options.partitions = 1).await;
    let mut costs = Vec::new();
    for lanes in [0..1, 1..10] {
        for lane in lanes {
            fail_lane(&node, &lane.to_string(), 400).await;
        }
        costs.push(page_cost(&node, "q").await);
    }
    // The letters of one ack have one time, so all of them are examined.
    assert_eq!(costs, [400, 380]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_page_of_a_discard_costs_the_same_at_ten_times_the_size_in_a_message_queue() {
    // Few long lanes in several partitions, and a lane for each letter.
    for (partitions, groups) in [(4, 8), (1, u32::MAX)] {
        let node = lone_node(|options| options.partitions = partitions).await;
        let (q, _) = Client::with_dlq(&node, "q", QueueType::Fifo, 1).await;
        let mut costs = Vec::new();
        for numbers in cases([0..160, 160..1_600], [0..320, 320..3_200]) {
            fail(&q, numbers.map(|number| grouped(number, groups)), 80).await;
            costs.push(page_cost(&node, "dlq").await);
        }
        assert!(costs[1] <= 2 * costs[0], "{groups} groups: {costs:?}");
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_replays_each_letter_once_and_in_order_through_splits_and_failovers() {
    let mut cluster = TestCluster::start().await;
    let (q, dlq) = Client::with_dlq(cluster.node(0), "q", QueueType::Fifo, 1).await;
    let letters: u32 = cases(200, 300);
    fail(&q, (0..letters).map(|number| grouped(number, 20)), 100).await;
    let task = start_task(cluster.node(0), "dlq", Action::Replay, 20).await;
    await_task(cluster.node(0), &task, |task| task.remaining < u64::from(letters)).await;
    grow(cluster.node(0), 6).await;
    // One of them is the coordinator.
    for at in 0..3 {
        cluster.crash(at).await;
        cluster.start_node(at).await;
        eventually(async || cluster.node(at).readiness().ready.then_some(())).await;
    }
    assert_eq!(
        outcome(cluster.node(0), &task).await,
        (TaskStatus::Done, letters.into(), 0)
    );
    let mut replayed = q.via(cluster.node(0)).drain(ack).await;
    replayed.sort_by_key(|message| number(message) % 20);
    let expected: Vec<_> = (0..20).flat_map(|group| (group..letters).step_by(20)).collect();
    assert_eq!(numbers(&replayed), expected);
    assert_eq!(dlq.via(cluster.node(0)).counts().await.visible, 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_message_that_fails_again_is_not_replayed_again() {
    let (node, _) = one_node().await;
    let (q, _) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    fail(&q, (0..20).map(numbered), 20).await;
    let task = start_task(&node, "dlq", Action::Replay, 10).await;
    let mut deliveries = Vec::new();
    eventually(async || {
        let task = node.dead_letter_service().task(task.id, |_| true).await.unwrap();
        deliveries.extend(q.drain(nack).await);
        task.finished
    })
    .await;
    assert_eq!(sorted(&deliveries), Vec::from_iter(0..20));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn tasks_and_redrives_name_a_partition_that_is_down_and_can_be_cancelled() {
    let mut cluster = TestCluster::start().await;
    cluster.set_replicas(1).await;
    let node = cluster.node(0).clone();
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Fifo, 1).await;
    fail(&q, (0..400).map(|number| grouped(number, 40)), 100).await;
    let groups = cluster.node(2).status().await.groups;
    let down = groups
        .iter()
        .map(|group| group.partition)
        .min()
        .unwrap()
        .to_string();
    let names_it = |text: &String| {
        text.split_once(':')
            .is_some_and(|(which, _)| which.contains(&down))
    };
    let slow = NewRedrive {
        rate: Some(1),
        ..NewRedrive::default()
    };
    let id = dlq.start_redrive(slow).await.id;
    let cancelled = start_task(&node, "dlq", Action::Discard, 1).await;
    cluster.crash(2).await;

    await_task(&node, &cancelled, |task| {
        task.failure.as_ref().is_some_and(names_it)
    })
    .await;
    eventually(async || node.dead_letter_service().cancel_task(&cancelled).await.ok()).await;
    assert_eq!(outcome(&node, &cancelled).await.0, TaskStatus::Cancelled);

    let redrive = retry(async || dlq.api.cancel_redrive(&dlq.queue, id).await).await;
    assert_eq!(
        (redrive.status, redrive.counts.total),
        (RedriveStatus::Cancelling, 400)
    );
    eventually(async || dlq.api.redrive_waiting_for(&redrive).await.filter(names_it)).await;
    cluster.start_node(2).await;
    let redrive = dlq.await_redrive(id, finished).await;
    assert_eq!(redrive.status, RedriveStatus::Cancelled);
    assert_eq!(q.drain(ack).await.len() as u64, redrive.counts.moved);
    cluster.stop().await;
}
