//! Priorities while partitions change hands, and while one is down.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use laneway_node::test_util::{TestCluster, advance, grow, until};
use laneway_node::{ClusterChange, PlacementChange};
use tokio::time::Instant;

use super::broken_link::default_timeouts;
use super::*;

/// Trials that share one change. They differ in their slots, limits and receives.
const TRIALS: u8 = 6;

const URGENT: usize = 100;

/// A queue with urgent messages in one slot, and routine ones in others.
struct Trial<'a> {
    broker: &'a Broker,
    number: u8,
    queue: String,
}

impl<'a> Trial<'a> {
    async fn prepare(broker: &'a Broker, number: u8) -> Self {
        let queue = format!("q{number}");
        let limits = (number % 3 == 2).then(|| json!({"maxInFlight": 1_000}));
        create(broker, json!({"name": queue, "limits": limits})).await;
        let urgent = vec![json!({"body": "urgent", "priority": 5}); URGENT];
        send_to_slot(broker, &queue, number % 16, urgent.into()).await;
        for slot in 16..20 {
            send_to_slot(broker, &queue, slot, json!([{"body": "routine"}])).await;
        }
        Self {
            broker,
            number,
            queue,
        }
    }

    /// Receives slowly until the change is over, and then the remaining urgent messages at once.
    async fn run(&self, is_over: &Cell<bool>, pause_ms: u64) {
        let (mut urgent, began) = (0, Instant::now());
        while urgent < URGENT {
            let count = if is_over.get() { 100 } else { 1 + self.number % 2 };
            let body =
                json!({"maxMessages": count, "visibilityTimeout": "1h", "waitTime": self.number / 2 % 2});
            let response = call(self.broker, &format!("POST /{}/receive", self.queue), body).await;
            assert!(
                matches!(response.status, 200 | 503) && began.elapsed().as_secs() < 60,
                "{response:?}"
            );
            let bodies = response.json()["messages"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            urgent += bodies.iter().filter(|it| it["body"] == "urgent").count();
            assert!(
                urgent == URGENT || bodies.iter().all(|it| it["body"] == "urgent"),
                "trial {} got a routine message after {urgent} urgent ones",
                self.number
            );
            advance(pause_ms + u64::from(self.number % TRIALS)).await;
        }
    }
}

/// Runs a round of trials through one node while `change` happens.
async fn run_trials(cluster: &TestCluster, round: u8, pause_ms: u64, change: impl Future<Output = ()>) {
    let broker = Broker::serve(cluster.node(usize::from(round) % cluster.nodes.len())).await;
    let numbers = round * TRIALS..(round + 1) * TRIALS;
    let trials = join_all(numbers.map(|number| Trial::prepare(&broker, number))).await;
    // The promise holds for messages that have waited for 100 ms.
    advance(100).await;
    let is_over = Cell::new(false);
    let change = async {
        change.await;
        is_over.set(true);
    };
    join(
        change,
        join_all(trials.iter().map(|trial| trial.run(&is_over, pause_ms))),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn higher_priority_goes_first_while_leaders_move() {
    let cluster = TestCluster::start_of(3, default_timeouts).await;
    for round in 0..6 {
        let moves = async {
            for node in [round, round + 1] {
                let lead = ClusterChange::TransferLeader(None, u16::from(node % 3) + 1);
                until(async || cluster.node(0).change_cluster(lead).await.is_ok()).await;
            }
        };
        run_trials(&cluster, round, 5, moves).await;
    }
}

#[tokio::test(start_paused = true)]
async fn higher_priority_goes_first_while_partitions_split() {
    for (round, nodes) in [(0, 1), (1, 3), (2, 3)] {
        let cluster = TestCluster::start_of(nodes, |options| {
            default_timeouts(options);
            options.partitions = 2;
        })
        .await;
        run_trials(&cluster, round, 10, grow(cluster.node(0), 4)).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn higher_priority_goes_first_while_a_frozen_leader_is_replaced() {
    let cluster = TestCluster::start_of(3, default_timeouts).await;
    let lead = ClusterChange::TransferLeader(None, 1);
    until(async || cluster.node(0).change_cluster(lead).await.is_ok()).await;
    for id in 0..2 {
        let lead = ClusterChange::TransferLeader(Some(laneway_core::ids::PartitionId(id)), 2);
        until(async || cluster.node(0).change_cluster(lead).await.is_ok()).await;
    }
    cluster.ready().await;
    run_trials(&cluster, 0, 5, async { cluster.isolate(&[1]) }).await;
}

/// Three partitions, each with its only replica on another node, and a queue with messages in all of them.
async fn unreplicated() -> (TestCluster, Broker) {
    let cluster = TestCluster::start_of(3, |options| options.partitions = 3).await;
    let change = PlacementChange::Configure {
        replicas: Some(1),
        rebuild_after_seconds: None,
        move_bytes_per_second: None,
    };
    until(async || {
        cluster
            .node(0)
            .change_placement(change.clone(), false)
            .await
            .is_ok()
    })
    .await;
    for at in 0..3 {
        until(async || cluster.node(at).status().await.groups.len() == 2).await;
    }
    cluster.ready().await;
    let broker = Broker::serve(cluster.node(0)).await;
    create(&broker, json!({"name": "q"})).await;
    for slot in 0..32 {
        send_to_slot(&broker, "q", slot, json!([{"body": "b", "priority": 1}])).await;
    }
    (cluster, broker)
}

/// How long it takes until a receive gets a message.
async fn next_delivery(broker: &Broker) -> Duration {
    let began = Instant::now();
    let receive = async || call(broker, "POST /q/receive", json!({"visibilityTimeout": "1h"})).await;
    until(async || receive().await.json()["messages"][0].is_object()).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn partition_without_a_quorum_holds_back_no_other() {
    let (mut cluster, broker) = unreplicated().await;
    cluster.crash(2).await;
    assert!(next_delivery(&broker).await < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn partition_that_stays_away_holds_back_the_others_only_once() {
    let (cluster, broker) = unreplicated().await;
    // Its node still responds, but cannot store the dispatcher's fence.
    let limits = json!({"limits": {"rate": {"count": 1_000, "per": 1}}});
    call(&broker, "PATCH /q", limits).await.expect(200);
    let catalog_leader = cluster
        .node(0)
        .cluster()
        .await
        .groups
        .pop()
        .unwrap()
        .leader
        .unwrap();
    let stalled = if catalog_leader == 2 { 2 } else { 1 };
    cluster.stall_disks(&[stalled]);
    let first = next_delivery(&broker).await;
    assert!((6..15).contains(&first.as_secs()), "{first:?}");
    assert!(next_delivery(&broker).await < Duration::from_secs(6));
}
