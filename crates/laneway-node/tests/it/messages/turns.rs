//! Which nodes a job wakes, what that costs, and what holds all the same. Times are on the paused clock.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::messages::limits::{Limit, Rate};
use laneway_node::NodeConfig;
use laneway_node::messages::Controls;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use super::*;

/// Two rounds of proofs, after which every leader knows the polls of every node.
const ROUNDS_MS: u64 = 1_400;

fn partition_for_each_node(options: &mut NodeConfig) {
    let peers = options.peers.as_ref().unwrap();
    options.partitions = peers.addresses.len().try_into().unwrap();
}

async fn start(nodes: usize, tune: fn(&mut NodeConfig)) -> TestCluster {
    let cluster = TestCluster::start_of(nodes, tune).await;
    cluster.set_replicas(3).await;
    cluster
}

async fn create(cluster: &TestCluster, name: &str, limit: Limit) -> Client {
    let mut settings = QueuePatch::default();
    settings.set_limits(limit, None);
    Client::create(cluster.node(0), name, QueueType::Standard, settings).await
}

async fn send(queue: &Client, number: u32, priority: u8) {
    let controls = Controls {
        priority,
        ..Controls::default()
    };
    let outgoing = vec![(numbered(number), controls)];
    let sent = queue.api.send(&queue.queue, outgoing, None).await;
    sent.unwrap().remove(0).unwrap();
}

async fn poll(queue: &Client, count: u32, seconds: u32) -> Result<Vec<ReceivedMessage>, Error> {
    let request = ReceiveRequest {
        wait_seconds: Some(seconds),
        ..up_to(count)
    };
    Box::pin(queue.api.receive(&queue.queue, request, None)).await
}

/// When a job was received, and when its ack was sent.
#[derive(Clone, Copy, Debug)]
struct Run {
    number: u32,
    start: Instant,
    end: Instant,
}

/// Workers that run one job at a time.
struct Fleet {
    workers: Vec<Client>,
    job_ms: u64,
    runs: RefCell<Vec<Run>>,
}

impl Fleet {
    fn new(
        cluster: &TestCluster,
        queue: &Client,
        nodes: impl IntoIterator<Item = usize>,
        job_ms: u64,
    ) -> Self {
        Self {
            workers: nodes.into_iter().map(|at| queue.via(cluster.node(at))).collect(),
            job_ms,
            runs: RefCell::default(),
        }
    }

    async fn work(&self, queue: &Client) {
        loop {
            let Ok(received) = poll(queue, 1, 10).await else {
                advance(50).await;
                continue;
            };
            for it in &received {
                let (number, start) = (number(&it.message), Instant::now());
                let end = start + Duration::from_millis(self.job_ms);
                self.runs.borrow_mut().push(Run { number, start, end });
                tokio::time::sleep_until(end).await;
                // An idempotency key would take a commit of its own.
                let request = SettleRequest {
                    receipts: vec![(it.receipt.to_string(), SettleAction::Ack)],
                    lenient: false,
                    extras: Vec::new(),
                };
                retry(async || queue.api.settle(&queue.queue, request.clone(), None).await).await;
            }
        }
    }

    async fn run(&self) {
        join_all(self.workers.iter().map(|queue| self.work(queue))).await;
    }

    /// Runs `test` once the workers wait.
    async fn during<T>(&self, test: impl AsyncFnOnce() -> T) -> T {
        let test = async {
            advance(ROUNDS_MS).await;
            test().await
        };
        tokio::select! {
            () = self.run() => unreachable!(),
            output = Box::pin(test) => output,
        }
    }

    async fn started(&self, count: usize) -> Vec<Run> {
        eventually(async || Some(self.runs.borrow().clone()).filter(|runs| runs.len() >= count)).await
    }

    /// Sends jobs one at a time, and returns the longest wait for a start.
    async fn longest_wait(&self, queue: &Client, jobs: u32) -> Duration {
        let mut longest = Duration::ZERO;
        for number in 0..jobs {
            let (before, sent) = (self.runs.borrow().len(), Instant::now());
            send(queue, number, 0).await;
            longest = longest.max(self.started(before + 1).await[before].start - sent);
            advance(30).await;
        }
        longest
    }
}

/// The requests in each seventh of 2,100 ms, which is a multiple of the periods of pings and proofs.
async fn peer_requests(cluster: &TestCluster, work: impl Future) -> Vec<u64> {
    let nodes = || cluster.nodes.iter().flatten();
    let sent = || nodes().map(Node::peer_requests).sum::<u64>();
    let count = async {
        let mut counts = Vec::new();
        for _ in 0..7 {
            let before = sent();
            advance(300).await;
            counts.push(sent() - before);
        }
        counts
    };
    tokio::join!(count, work).0
}

/// The median of the sevenths, which leaves out the nodes' exchange of statistics every five seconds.
fn excess(busy: &[u64], idle: &[u64]) -> u64 {
    let pairs = busy.iter().zip(idle);
    let mut counts: Vec<_> = pairs.map(|(busy, idle)| busy.saturating_sub(*idle)).collect();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

async fn count_requests_of_a_lone_job(nodes: usize) {
    const JOBS: u32 = 63;
    let cluster = start(nodes, partition_for_each_node).await;
    let limit = Limit {
        rate: Some(Rate::new(10_000, 1)),
        in_flight_max: None,
    };
    let mut fleets = Vec::new();
    for (name, limit, priorities) in [
        ("plain", Limit::default(), 1),
        ("priorities", Limit::default(), 3),
        ("rate", limit, 1),
    ] {
        let queue = create(&cluster, name, limit).await;
        send(&queue, 0, priorities - 1).await;
        fleets.push((Fleet::new(&cluster, &queue, 0..nodes, 0), priorities));
    }
    let measure = async {
        advance(ROUNDS_MS).await;
        let idle = peer_requests(&cluster, async {}).await;
        let mut counts = Vec::new();
        for (fleet, priorities) in &fleets {
            let trickle = join_all((0..JOBS).map(async |number| {
                advance(u64::from(number) * 100 / 3).await;
                let priority = u8::try_from(number).unwrap() % priorities;
                send(&fleet.workers[number as usize % nodes], number, priority).await;
            }));
            let busy = peer_requests(&cluster, trickle).await;
            counts.push(excess(&busy, &idle) as f64 / f64::from(JOBS / 7));
        }
        for (fleet, _) in &fleets {
            assert_eq!(fleet.started(1 + JOBS as usize).await.len(), 1 + JOBS as usize);
        }
        counts
    };
    let counts = tokio::select! {
        _ = join_all(fleets.iter().map(|(fleet, _)| fleet.run())) => unreachable!(),
        counts = Box::pin(measure) => counts,
    };
    println!("{nodes} nodes; plain, with priorities and under a rate: {counts:.1?}");
    assert!(counts[0] <= 15.0 && counts[1] <= 25.0 && counts[2] <= 30.0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lone_job_takes_few_peer_requests_on_3_nodes() {
    count_requests_of_a_lone_job(3).await;
}

#[tokio::test(start_paused = true)]
async fn lone_job_takes_few_peer_requests_on_9_nodes() {
    count_requests_of_a_lone_job(9).await;
}

#[tokio::test(start_paused = true)]
async fn lone_job_takes_few_peer_requests_on_15_nodes() {
    count_requests_of_a_lone_job(15).await;
}

#[tokio::test(start_paused = true)]
async fn poll_that_stays_empty_takes_no_peer_request() {
    let cluster = start(4, |_| ()).await;
    let limit = Limit {
        rate: None,
        in_flight_max: Some(5),
    };
    let queue = create(&cluster, "q", limit).await;
    let fleet = Fleet::new(&cluster, &queue, 0..4, 0);
    let polls = join_all((0..100_u8).map(async |number| {
        advance(u64::from(number) * 10).await;
        let received = poll(&fleet.workers[usize::from(number % 4)], 8, 1).await;
        assert_eq!(received.unwrap(), []);
    }));
    let measure = async || {
        [
            peer_requests(&cluster, async {}).await,
            peer_requests(&cluster, polls).await,
        ]
    };
    let [idle, busy] = fleet.during(measure).await;
    let [idle_sum, busy_sum] = [&idle, &busy].map(|counts| counts.iter().sum::<u64>());
    assert!(busy_sum < idle_sum + 40, "{idle:?} and {busy:?}");
    cluster.stop().await;
}

/// Five nodes, one partition, and the nodes that do not lead it.
async fn one_leader() -> (TestCluster, Client, usize, Vec<usize>) {
    let cluster = start(5, |options| options.partitions = 1).await;
    let leader = usize::from(cluster.node(0).routing().leaders[0].unwrap()) - 1;
    let queue = create(&cluster, "q", Limit::default())
        .await
        .via(cluster.node(leader));
    (
        cluster,
        queue,
        leader,
        (0..5).filter(|at| *at != leader).collect(),
    )
}

#[tokio::test(start_paused = true)]
async fn job_reaches_a_waiting_poll_when_notices_are_lost_and_nodes_freeze() {
    let (cluster, queue, leader, others) = one_leader().await;
    let mut outsiders = Vec::new();
    for &at in &others {
        let groups = cluster.node(at).status().await.groups;
        outsiders.extend((groups.len() == 1).then_some(at));
    }
    // Without a replica, a node has only notices and the rounds of proofs to learn from.
    let fleet = Fleet::new(&cluster, &queue, outsiders.clone(), 0);
    let test = async || {
        assert!(fleet.longest_wait(&queue, 4).await <= Duration::from_millis(20));
        for round in 0..4 {
            let faulty = outsiders[round % 2];
            if round < 2 {
                cluster.cut(&[[leader, faulty]]);
            } else {
                cluster.isolate(&[faulty]);
            }
            let longest = fleet.longest_wait(&queue, 3).await;
            assert!(longest <= Duration::from_millis(60), "{longest:?}");
            cluster.cut(&[]);
            advance(ROUNDS_MS).await;
        }
    };
    fleet.during(test).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retry_reaches_a_healthy_worker_wherever_a_broken_one_waits() {
    let (cluster, queue, leader, others) = one_leader().await;
    for (broken_at, healthy_at) in [(leader, others[0]), (others[1], leader)] {
        let broken = queue.via(cluster.node(broken_at));
        let fail_every_job = async {
            loop {
                for received in poll(&broken, 1, 10).await.unwrap() {
                    let nack = SettleAction::Nack {
                        delay_seconds: Some(1),
                        error: None,
                    };
                    let request = SettleRequest {
                        receipts: vec![(received.receipt.to_string(), nack)],
                        lenient: false,
                        extras: Vec::new(),
                    };
                    broken.api.settle(&broken.queue, request, None).await.unwrap();
                }
            }
        };
        let healthy = Fleet::new(&cluster, &queue, [healthy_at], 0);
        let test = async || {
            for number in 0..5 {
                send(&queue, number, 0).await;
                // Each retry is a fair draw between two polls, so 40 in a row do not go to one.
                for _ in 0..40 {
                    advance(1_000).await;
                    if healthy.runs.borrow().len() > number as usize {
                        break;
                    }
                }
                assert_eq!(healthy.runs.borrow().len(), number as usize + 1);
            }
        };
        tokio::select! {
            () = fail_every_job => unreachable!(),
            () = Box::pin(healthy.during(test)) => {}
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn burst_reaches_all_waiting_polls_at_once() {
    let (cluster, queue, ..) = one_leader().await;
    for jobs in [5, 15] {
        let fleet = Fleet::new(&cluster, &queue, (0..jobs).map(|at| at as usize % 5), 60_000);
        let test = async || {
            let sent = Instant::now();
            queue.send((0..jobs).map(numbered)).await;
            fleet.started(jobs as usize).await.last().unwrap().start - sent
        };
        let took = fleet.during(test).await;
        assert!(took <= Duration::from_millis(24), "{took:?}");
    }
    cluster.stop().await;
}

/// Jobs arrive at random nodes, now alone and now faster than five workers run them. Returns when each one
/// was stored with its priority, and the runs.
async fn uneven_load(limit: Limit, priorities: u8) -> (Vec<(Instant, u8)>, Vec<Run>) {
    let cluster = start(5, partition_for_each_node).await;
    let queue = create(&cluster, "q", limit).await;
    let fleet = Fleet::new(&cluster, &queue, 0..5, 150);
    let (mut rng, mut sent) = (StdRng::seed_from_u64(1), Vec::new());
    let load = async || {
        for number in 0..90 {
            let priority = rng.random_range(0..priorities);
            send(&fleet.workers[rng.random_range(0..5)], number, priority).await;
            sent.push((Instant::now(), priority));
            advance(rng.random_range(0..if number % 30 < 15 { 200 } else { 10 })).await;
        }
        fleet.started(90).await
    };
    let runs = fleet.during(load).await;
    cluster.stop().await;
    (sent, runs)
}

#[tokio::test(start_paused = true)]
async fn no_job_overtakes_a_higher_priority_that_has_waited_100_ms() {
    let (sent, runs) = uneven_load(Limit::default(), 4).await;
    let mut long_waits = 0;
    for urgent in &runs {
        let (stored, priority) = sent[urgent.number as usize];
        // Leases that were granted together arrive in any order.
        let waiting = stored + Duration::from_millis(100)..urgent.start - Duration::from_millis(15);
        long_waits += usize::from(!waiting.is_empty());
        for run in runs.iter().filter(|run| waiting.contains(&run.start)) {
            assert!(sent[run.number as usize].1 >= priority, "{run:?} {urgent:?}");
        }
    }
    assert!(long_waits > 0);
}

#[tokio::test(start_paused = true)]
async fn waiting_polls_reach_max_in_flight_and_never_pass_it() {
    let limit = Limit {
        rate: None,
        in_flight_max: Some(3),
    };
    let (_, runs) = uneven_load(limit, 1).await;
    let running = |at: Instant| {
        runs.iter()
            .filter(|run| (run.start..run.end).contains(&at))
            .count()
    };
    assert_eq!(runs.iter().map(|run| running(run.start)).max(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn waiting_polls_keep_the_rate() {
    let limit = Limit {
        rate: Some(Rate::new(10, 1)),
        in_flight_max: None,
    };
    let (_, runs) = uneven_load(limit, 1).await;
    for (at, first) in runs.iter().enumerate() {
        for (count, last) in (1..).zip(&runs[at..]) {
            // A response's way to the worker varies by a few milliseconds.
            let tokens = 10 + ((last.start - first.start).as_millis() + 15) / 100;
            assert!(count <= tokens, "{first:?} {last:?}");
        }
    }
}
