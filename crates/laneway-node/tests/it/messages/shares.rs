//! A queue or namespace that fills the memory stops only itself, and a queue recovers by itself.

use std::collections::BTreeSet;

use laneway_core::command::Block;
use laneway_core::messages::controls::Due;
use laneway_core::messages::jobs::{JobEnd, JobId};
use laneway_core::state::{Action, Key, Kind, NewValue, Operation};
use laneway_node::memory::MemoryKind;
use laneway_node::messages::{Controls, JobSleep, Outgoing};
use laneway_node::transactions::{Fetch, StateOp, StateRequest};
use laneway_node::{ClusterChange, FeatureLevel, NodeSettings, RequestError, TransactRequest};

use super::*;
use crate::test_util::until;

/// Stored state gets half of this, and the reserve is a quarter.
const TOTAL_BYTES: u64 = 2 << 20;

const BATCH: u32 = 10;

/// A cluster with the queue `q`, which has a bad day, and its neighbour.
struct Site {
    cluster: TestCluster,
    totals: Vec<u64>,
    queue: Client,
    dead: Client,
    neighbour: Client,
    /// The accepted jobs of `q`, by number.
    jobs: Vec<JobId>,
    acked: BTreeSet<u32>,
}

async fn start_node(cluster: &mut TestCluster, at: usize, total: u64) {
    let mut settings = NodeSettings::default();
    settings.memory_bytes_max = total;
    let node = cluster.try_start_with(at, cluster.options(at), settings).await;
    cluster.nodes[at] = Some(node.unwrap());
    // Three nodes are slow to fill. This halves the jobs that it takes, and leaves the reserve as it is.
    if cluster.nodes.len() > 1 {
        std::mem::forget(
            cluster
                .node(at)
                .memory()
                .charge(MemoryKind::Partitions, TOTAL_BYTES / 4),
        );
    }
}

/// Uses few slots, because each takes memory, and the nodes are tiny.
async fn send_jobs(queue: &Client, first: u32, count: u32, due: Option<Due>) -> Result<Vec<JobId>, Error> {
    let controls = Controls {
        due,
        ..Controls::default()
    };
    send_controlled(queue, first, count, controls).await
}

async fn send_controlled(
    queue: &Client,
    first: u32,
    count: u32,
    controls: Controls,
) -> Result<Vec<JobId>, Error> {
    let job = |number| Outgoing {
        message: numbered(number),
        controls: controls.clone(),
        keep_seconds: Some(86_400),
        ..Outgoing::default()
    };
    let key = format!("laneway-slot-{}.{}", first / count % 4 * 17, fresh_key());
    let sent = queue
        .api
        .send(
            &queue.queue,
            (first..first + count).map(job).collect(),
            Some(&key),
        )
        .await?;
    sent.into_iter()
        .map(|result| result.map(|accepted| accepted.job.unwrap()))
        .collect()
}

async fn write(node: &Node, key: Key, action: Action) -> Result<(), RequestError> {
    let operation = Operation {
        key,
        action,
        required: true,
    };
    let state = StateRequest {
        operations: vec![StateOp::new(operation, b"1", Fetch::Nothing)],
        ..StateRequest::default()
    };
    node.state()
        .transact(&TransactRequest::default(), &state)
        .await?
        .outcome
        .unwrap();
    Ok(())
}

async fn put(node: &Node, namespace: &str, name: &str, ttl_seconds: Option<u64>) -> Result<(), RequestError> {
    let value = NewValue::Frame(Block { at: 0, bytes: 0 });
    write(
        node,
        Key::new(Kind::Kv, namespace, name),
        Action::Put {
            value,
            ttl_seconds,
            expect: None,
        },
    )
    .await
}

fn fail() -> SettleAction {
    SettleAction::Nack {
        delay_seconds: Some(5),
        error: Some("e".repeat(200)),
    }
}

/// Receives and settles one batch without idempotency keys, as a worker does. Returns its numbers.
async fn work(queue: &Client, action: &SettleAction) -> Vec<u32> {
    let batch = queue.api.receive(&queue.queue, up_to(BATCH), None).await.unwrap();
    if !batch.is_empty() {
        let receipts = batch
            .iter()
            .map(|it| (it.receipt.to_string(), action.clone()))
            .collect();
        let request = SettleRequest {
            receipts,
            lenient: false,
            extras: Vec::new(),
        };
        let results = queue.api.settle(&queue.queue, request, None).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    batch.iter().map(|it| number(&it.message)).collect()
}

/// Puts every visible job to sleep for a day.
async fn sleep_all(queue: &Client) {
    while let batch @ [_, ..] = &queue.api.receive(&queue.queue, up_to(100), None).await.unwrap()[..] {
        let sleeps = Vec::from_iter(batch.iter().map(|it| JobSleep {
            receipt: it.receipt.to_string(),
            seconds: 86_400,
            waits: Vec::new(),
        }));
        let results = queue
            .api
            .sleep_jobs(&queue.queue, &sleeps, Vec::new())
            .await
            .unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}

async fn wake(queue: &Client, id: JobId) -> Result<(), RequestError> {
    let status = queue
        .jobs
        .job(DEFAULT_PROJECT, id, 0, Box::pin(std::future::pending()));
    queue
        .jobs
        .wake_job(&status.await?.job, None, b"1", Some(&fresh_key()))
        .await
}

impl Site {
    async fn start(totals: &[u64]) -> Self {
        let mut cluster = TestCluster::new(totals.len(), |options| options.partitions = 2);
        for (at, total) in totals.iter().enumerate() {
            start_node(&mut cluster, at, *total).await;
        }
        cluster.ready().await;
        let node = cluster.node(0);
        until(async || node.finalize_upgrade().await == Ok(FeatureLevel::LATEST)).await;
        let (queue, dead) = Client::with_dlq(node, "q", QueueType::Standard, 5).await;
        let neighbour = Client::create(node, "neighbour", QueueType::Standard, QueuePatch::default()).await;
        Self {
            cluster,
            totals: totals.to_vec(),
            queue,
            dead,
            neighbour,
            jobs: Vec::new(),
            acked: BTreeSet::new(),
        }
    }

    fn node(&self) -> &Node {
        self.cluster.node(0)
    }

    async fn crash_and_restart(&mut self, at: usize) {
        self.cluster.crash(at).await;
        start_node(&mut self.cluster, at, self.totals[at]).await;
        self.cluster.ready().await;
        for client in [&mut self.queue, &mut self.dead, &mut self.neighbour] {
            *client = client.via(self.cluster.node(0));
        }
    }

    /// Nothing here is retried.
    async fn check_neighbour(&self) {
        send_jobs(&self.neighbour, 0, 1, None).await.unwrap();
        assert_eq!(work(&self.neighbour, &SettleAction::Ack).await, [0]);
        put(self.node(), "neighbour", &fresh_key(), Some(3_600))
            .await
            .unwrap();
        let acquire = Action::AcquireCounted {
            owner: None,
            ttl_seconds: 1,
            limit: 1,
        };
        write(self.node(), Key::permit(&fresh_key(), None), acquire)
            .await
            .unwrap();
    }

    async fn send(&mut self) -> Result<(), Error> {
        let first = u32::try_from(self.jobs.len()).unwrap();
        self.jobs
            .extend(send_jobs(&self.queue, first, 2 * BATCH, None).await?);
        Ok(())
    }

    /// Sends until a pause no longer makes room. Returns the refusal.
    async fn fill(&mut self) -> Error {
        loop {
            while self.send().await.is_ok() {
                advance(100).await;
            }
            // Waiting jobs are packed after ten seconds at the latest, and a follower's report lasts two.
            advance(14_000).await;
            if let Err(refusal) = self.send().await {
                self.check_neighbour().await;
                return refusal;
            }
        }
    }

    /// Works for five seconds, and acks up to 200 jobs a second. It fails only 20, because a tiny follower
    /// would use its reserve between two of its reports.
    async fn work(&mut self, action: &SettleAction) {
        let mut millis = 0;
        while millis < 5_000 {
            let numbers = work(&self.queue, action).await;
            let pause = if numbers.is_empty() || *action != SettleAction::Ack {
                500
            } else {
                50
            };
            if *action == SettleAction::Ack {
                self.acked.extend(numbers);
            }
            advance(pause).await;
            millis += pause;
        }
    }

    async fn work_beside_neighbour(&mut self, action: &SettleAction, rounds: u32) {
        for _ in 0..rounds {
            self.work(action).await;
            self.check_neighbour().await;
        }
    }

    /// Whether jobs are left. A queue that stalls fails the test.
    async fn has_jobs(&self, round: u32) -> bool {
        let counts = self.queue.counts().await;
        assert!(round < 200, "{counts:?}");
        counts.visible + counts.in_flight + counts.delayed > 0
    }

    async fn check_every_job_ended(&self) {
        let dead = BTreeSet::from_iter(numbers(&self.dead.peek_all(100, None).await));
        assert!(!dead.is_empty() && !self.acked.is_empty());
        for (number, id) in (0..).zip(&self.jobs) {
            let is_dead = dead.contains(&number);
            assert_ne!(is_dead, self.acked.contains(&number), "job {number}");
            if is_dead || number % 50 == 0 {
                let job = self
                    .queue
                    .jobs
                    .job(DEFAULT_PROJECT, *id, 0, Box::pin(std::future::pending()));
                let (_, end) = job.await.unwrap().job.record.end.unwrap();
                assert_eq!(
                    end,
                    if is_dead {
                        JobEnd::DeadLettered
                    } else {
                        JobEnd::Succeeded
                    }
                );
            }
        }
    }

    async fn check_only_q_is_listed(&self) {
        let warnings = self.node().inspector().warnings(DEFAULT_PROJECT).await;
        assert!(
            warnings.full_queues.iter().map(|(_, name)| name).eq(["q"]),
            "{warnings:?}"
        );
        assert!(
            self.node()
                .inspector()
                .warnings("shop")
                .await
                .full_queues
                .is_empty()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn worst_day_ends_every_job_and_spares_the_neighbour() {
    let mut site = Site::start(&[TOTAL_BYTES; 3]).await;
    let refusal = site.fill().await.message;
    assert!(
        refusal.starts_with(r#"queue "q" has used its share of memory"#),
        "{refusal}"
    );
    site.crash_and_restart(0).await;
    site.check_neighbour().await;
    site.check_only_q_is_listed().await;

    site.work_beside_neighbour(&fail(), 3).await;
    Client::create(site.node(), "new", QueueType::Standard, QueuePatch::default()).await;
    site.crash_and_restart(1).await;
    site.work_beside_neighbour(&fail(), 15).await;

    site.work_beside_neighbour(&SettleAction::Ack, 1).await;
    site.crash_and_restart(2).await;
    let mut round = 0;
    while site.has_jobs(round).await {
        site.work_beside_neighbour(&SettleAction::Ack, 1).await;
        round += 1;
    }
    site.check_every_job_ended().await;
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn smaller_follower_stops_only_the_queue_that_fills_it() {
    let mut site = Site::start(&[2 * TOTAL_BYTES, 2 * TOTAL_BYTES, TOTAL_BYTES]).await;
    until(async || {
        site.node()
            .change_cluster(ClusterChange::TransferLeader(None, 1))
            .await
            .is_ok()
    })
    .await;
    let refusal = site.fill().await.message;
    assert!(
        refusal.contains("its share") && refusal.contains("on node 3"),
        "{refusal}"
    );
    site.check_only_q_is_listed().await;
    site.work_beside_neighbour(&fail(), 6).await;
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn data_far_beyond_its_share_opens_whole_and_drains() {
    // With so much free memory, waiting jobs keep their own records at first.
    let mut site = Site::start(&[64 * TOTAL_BYTES]).await;
    for _ in 0..5 {
        site.send().await.unwrap();
    }
    until(async || {
        work(&site.queue, &fail()).await;
        site.dead.counts().await.visible == 100
    })
    .await;
    for _ in 0..60 {
        site.send().await.unwrap();
    }
    site.totals[0] = TOTAL_BYTES / 2;
    assert!(site.node().memory().stored_bytes() > site.totals[0] / 2);
    site.crash_and_restart(0).await;
    assert_eq!(site.queue.counts().await.visible, 1_200);
    let mut round = 0;
    while site.has_jobs(round).await {
        site.work(&SettleAction::Ack).await;
        round += 1;
    }
    site.check_every_job_ended().await;
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn namespace_may_fill_the_limit_and_a_second_one_still_leaves_room() {
    let site = Site::start(&[TOTAL_BYTES]).await;
    let memory = site.node().memory();
    for namespace in ["first", "second"] {
        let mut number = 0;
        let refusal = loop {
            number += 1;
            advance(1_000).await;
            if let Err(error) = put(site.node(), namespace, &format!("{number:02000}"), None).await {
                break error.message;
            }
        };
        assert!(
            refusal.starts_with(&format!("namespace {namespace:?} has used its share")),
            "{refusal}"
        );
        assert!(memory.stored_bytes() > memory.stored_bytes_max() / 100 * 99 && !memory.is_overfull());
        site.check_neighbour().await;
    }
    put(site.node(), "first", &format!("{:02000}", 1), None)
        .await
        .unwrap();
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn full_queue_releases_due_jobs_only_as_they_are_needed() {
    let mut site = Site::start(&[8 * TOTAL_BYTES]).await;
    for first in (0..3_000).step_by(100) {
        send_jobs(&site.queue, first, 100, Some(Due::AfterSeconds(30)))
            .await
            .unwrap();
    }
    site.totals[0] = TOTAL_BYTES / 2;
    site.crash_and_restart(0).await;
    until(async || site.queue.counts().await.visible > 0).await;
    advance(5_000).await;
    let counts = site.queue.counts().await;
    // Each of the two partitions may release 512 while it has 511.
    assert!(
        counts.visible < 2_048 && counts.visible + counts.delayed == 3_000,
        "{counts:?}"
    );
    let mut round = 0;
    while site.has_jobs(round).await {
        site.work(&SettleAction::Ack).await;
        round += 1;
    }
    assert_eq!(site.acked.len(), 3_000);
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replay_on_a_full_node_adds_little_memory() {
    const JOBS: u32 = 400;
    let site = Site::start(&[8 * TOTAL_BYTES]).await;
    for first in (0..JOBS).step_by(100) {
        send_jobs(&site.queue, first, 100, None).await.unwrap();
    }
    until(async || {
        while !work(&site.queue, &fail()).await.is_empty() {}
        site.dead.counts().await.visible == u64::from(JOBS)
    })
    .await;
    let memory = site.node().memory();
    until(async || memory.stored_bytes() < 1_000 * u64::from(JOBS)).await;
    let others = memory.charge(MemoryKind::Partitions, memory.stored_bytes_max());
    advance(14_000).await;
    let before = memory.stored_bytes();
    super::tasks::start_task(site.node(), "q", laneway_node::controls::Action::Replay, 1_000).await;
    until(async || site.queue.counts().await.visible == u64::from(JOBS)).await;
    until(async || memory.stored_bytes() < before + 100 * u64::from(JOBS)).await;
    drop(others);
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_is_full_of_sleeping_jobs_admits_wakes_as_workers_keep_up() {
    let mut site = Site::start(&[TOTAL_BYTES]).await;
    for _ in 0..10 {
        site.send().await.unwrap();
    }
    sleep_all(&site.queue).await;
    let _others = site.node().memory().charge(MemoryKind::Partitions, TOTAL_BYTES);
    let mut woken = 0;
    while woken < site.jobs.len() {
        let before = woken;
        while woken < site.jobs.len() && wake(&site.queue, site.jobs[woken]).await.is_ok() {
            woken += 1;
            advance(50).await;
        }
        assert!((1..150).contains(&(woken - before)), "from {before} to {woken}");
        // A worker releases the jobs that it has prefetched and cannot start.
        advance(1_000).await;
        assert!(!work(&site.queue, &SettleAction::Release).await.is_empty());
        site.work(&SettleAction::Ack).await;
        assert_eq!(site.acked.len(), woken);
    }
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn full_queue_delivers_due_and_woken_jobs_of_a_higher_priority_first() {
    let mut site = Site::start(&[8 * TOTAL_BYTES]).await;
    let urgent = |due| Controls {
        due,
        priority: 9,
        ..Controls::default()
    };
    let sleepers = send_controlled(&site.queue, 9_000, 5, urgent(None))
        .await
        .unwrap();
    sleep_all(&site.queue).await;
    for first in (0..4_000).step_by(100) {
        let due = Some(Due::AfterSeconds(30));
        send_jobs(&site.queue, first, 100, due).await.unwrap();
    }
    let later = urgent(Some(Due::AfterSeconds(40)));
    send_controlled(&site.queue, 9_005, 5, later).await.unwrap();
    advance(14_000).await;
    let memory = site.node().memory();
    site.totals[0] = 2 * memory.stored_bytes();
    site.crash_and_restart(0).await;
    advance(30_000).await;
    for id in sleepers {
        wake(&site.queue, id).await.unwrap();
    }
    advance(1_000).await;
    let counts = site.queue.counts().await;
    assert!(counts.delayed > 1_900, "{counts:?}");
    let mut first = work(&site.queue, &SettleAction::Ack).await;
    first.sort_unstable();
    assert_eq!(first, Vec::from_iter(9_000..9_010));
    site.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn single_receives_drain_a_full_node_unslowed_and_free_memory() {
    let mut site = Site::start(&[TOTAL_BYTES / 2]).await;
    site.fill().await;
    let Client { api, queue, .. } = &site.queue;
    let memory = site.node().memory();
    let full = memory.stored_bytes();
    // The records of one pass of packing, and those that are too few for a pack in each of four slots.
    let unpacked = (20 + 4 * 24) * 1_000;
    for done in 0..site.jobs.len() {
        let batch = api.receive(queue, up_to(1), None).await.unwrap();
        assert_eq!(batch.len(), 1, "after {done} jobs");
        let request = SettleRequest {
            receipts: vec![(batch[0].receipt.to_string(), SettleAction::Ack)],
            lenient: false,
            extras: Vec::new(),
        };
        api.settle(queue, request, None).await.unwrap();
        assert!(
            memory.stored_bytes() < memory.stored_bytes_max() + unpacked,
            "after {done} jobs"
        );
        advance(10).await;
    }
    advance(3_000).await;
    assert!(
        memory.stored_bytes() < full,
        "{full} became {}",
        memory.stored_bytes()
    );
    site.check_neighbour().await;
    site.cluster.stop().await;
}
