//! Clocks that are wrong by two hours and then corrected. The right time at the start is 08:00.

use laneway_node::test_util::{TestCluster, advance, eventually, until};
use laneway_node::{Clock, ClusterChange};

use super::*;

const TWO_HOURS: i64 = 7_200;
const START_SECONDS: u64 = 1_800_000_000;

/// The number of nodes, and the error of all their clocks.
const CASES: [(usize, i64); 4] = [(1, TWO_HOURS), (1, -TWO_HOURS), (3, TWO_HOURS), (3, -TWO_HOURS)];

fn at(time: &str) -> String {
    format!("2027-01-15T{time}:00.000Z")
}

/// The hour and minute of a time in a response.
fn minute(time: &Value) -> &str {
    &time.as_str().unwrap()[11..16]
}

struct Fixture {
    cluster: TestCluster,
    broker: Broker,
    /// Simulated time after which the background task under test has noticed a skip.
    wake_ms: u64,
}

impl Fixture {
    /// The first node leads, and has the queue `q`.
    async fn start(nodes: usize, error_seconds: i64) -> Self {
        let cluster = TestCluster::new(nodes, |options| {
            options.partitions = 1;
            // Heartbeats take most of these tests' time.
            options.raft.heartbeat_ms = 500;
            (options.raft.election_ms_min, options.raft.election_ms_max) = (2_000, 3_000);
        });
        cluster.set_clock_error(&Vec::from_iter(0..nodes), error_seconds);
        let cluster = cluster.start_all().await;
        let lead = ClusterChange::TransferLeader(None, 1);
        until(async || nodes == 1 || cluster.node(0).change_cluster(lead).await.is_ok()).await;
        cluster.ready().await;
        let broker = Broker::serve(cluster.node(0)).await;
        create(&broker, json!({"name": "q"})).await;
        Self {
            cluster,
            broker,
            wake_ms: 6_000,
        }
    }

    /// Sets all clocks, and waits until the metric shows about this offset.
    async fn set_clocks(&self, error_seconds: i64, offset_seconds: i64) {
        let all = Vec::from_iter(0..self.cluster.nodes.len());
        self.cluster.set_clock_error(&all, error_seconds);
        until(async || self.offset().await.abs_diff(offset_seconds) < 60).await;
    }

    async fn offset(&self) -> i64 {
        let page = self.broker.get("/metrics/prometheus").await.expect(200).body;
        let mut lines = page.lines();
        let value = lines.find_map(|line| line.strip_prefix("laneway_clock_offset_seconds "));
        value.unwrap().split('.').next().unwrap().parse().unwrap()
    }

    /// Skips to this many seconds after the start, and lets the background tasks wake up.
    async fn skip_to(&self, seconds: u64) {
        let clock = &self.cluster.clock;
        clock.skip(START_SECONDS + seconds - clock.wall_us() / 1_000_000);
        advance(self.wake_ms).await;
        self.cluster.settle().await;
    }

    /// Acknowledges the visible messages, and returns their bodies.
    async fn take(&self) -> Value {
        let messages = receive(&self.broker, "q").await;
        if messages != json!([]) {
            settle(&self.broker, "q/ack", column(&messages, "/receipt")).await;
        }
        column(&messages, "/body")
    }

    /// Checks that `body` arrives between these seconds after the start, and nothing else by then.
    async fn assert_arrives(&self, body: &str, [from, to]: [u64; 2]) {
        self.skip_to(from).await;
        assert_eq!(self.take().await, json!([]), "before {body}");
        self.skip_to(to).await;
        assert_eq!(self.take().await, json!([body]));
    }

    async fn job_due(&self, sent: &Value) -> Value {
        let path = format!("/v1/jobs/{}", sent["jobId"].as_str().unwrap());
        self.broker.get(&path).await.expect(200).json()["dueAt"].take()
    }

    async fn put_schedule(&self, cron: &str, missed: &str) {
        let spec = json!({"cron": cron, "missed": missed, "queue": "q", "message": {"body": "run"}});
        let put = self
            .broker
            .request("PUT", "/v1/schedules/s", &spec.to_string())
            .await;
        put.expect(201);
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_follows_the_corrected_clock_and_a_delay_keeps_its_length() {
    for (nodes, error) in CASES {
        let it = Fixture::start(nodes, error).await;
        let before = json!([
            {"body": "before", "deliverAt": at("11:00"), "keep": "1h"},
            {"body": "delay", "delay": "1h", "keep": "1h"},
            {"body": "moved", "deliverAt": at("12:00")},
        ]);
        let sent = send(&it.broker, "q", before).await;
        assert_eq!(it.offset().await, 0);
        it.set_clocks(0, error).await;

        let after =
            json!([{"body": "after", "deliverAt": at("08:30")}, {"body": "past", "deliverAt": at("07:59")}]);
        send(&it.broker, "q", after).await;
        assert_eq!(it.take().await, json!(["past"]));
        let line = format!("PATCH /q/messages/{}", sent[2]["messageId"].as_str().unwrap());
        let moved = call(&it.broker, &line, json!({"deliverAt": at("08:45")})).await;
        assert_eq!(moved.expect(200).json()["deliverAt"], at("08:45"));

        let peeked = get(&it.broker, "/q/messages").await["messages"].take();
        let shown = column(&peeked, "/deliverAt");
        let mut shown = Vec::from_iter(shown.as_array().unwrap().iter().map(minute));
        shown.sort_unstable();
        // Wall time runs 5 % slow or fast while it converges.
        let delay_end = if error > 0 { "09:03" } else { "08:57" };
        assert_eq!(shown, ["08:30", "08:45", delay_end, "11:00"], "{nodes} nodes");
        assert_eq!(it.job_due(&sent[0]).await, at("11:00"));
        assert_eq!(minute(&it.job_due(&sent[1]).await), delay_end);

        it.assert_arrives("after", [1_790, 1_800]).await;
        it.assert_arrives("moved", [2_690, 2_700]).await;
        it.assert_arrives("delay", [3_400, 3_830]).await;
        it.assert_arrives("before", [10_790, 10_800]).await;

        it.skip_to(41 * 3_600).await;
        assert_eq!(it.offset().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sleep_and_a_timer_keep_their_length_and_show_the_corrected_time() {
    for error in [TWO_HOURS, -TWO_HOURS] {
        let it = Fixture::start(1, error).await;
        send(&it.broker, "q", json!([{"body": "first"}])).await;
        it.set_clocks(0, error).await;
        it.take().await;
        let job = json!([{"body": "job", "deliverAt": at("08:01"), "keep": "1h"}]);
        let sent = send(&it.broker, "q", job).await;
        it.skip_to(60).await;

        // The job's own `deliverAt` has passed, and must not end its sleep.
        let receipt = receive(&it.broker, "q").await[0]["receipt"].take();
        settle(&it.broker, "q/sleep", json!([{"receipt": receipt, "delay": 600}])).await;
        let timer = json!({"op": "schedule", "queue": "t", "timerKey": "k", "txn": "k", "delayMs": 600_000, "payload": "MQ=="});
        let set = it
            .broker
            .post("/api/v1/timers", &json!({"operations": [timer]}))
            .await;
        let end = if error > 0 { "08:11" } else { "08:10" };
        assert_eq!(minute(&set.expect(200).json()["results"][0]["deliverAt"]), end);
        assert_eq!(minute(&it.job_due(&sent[0]).await), end);

        it.skip_to(600).await;
        assert!(it.broker.pop("t", "").await.is_null());
        it.assert_arrives("job", [620, 710]).await;
        assert!(!it.broker.pop("t", "").await.is_null());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_is_outvoted_delivers_on_time() {
    for error in [TWO_HOURS, -TWO_HOURS] {
        let it = Fixture::start(3, 0).await;
        send(&it.broker, "q", json!([{"body": "m", "deliverAt": at("08:30")}])).await;
        it.cluster.set_clock_error(&[0], error);
        // This wakes the release before the next ping.
        send(&it.broker, "q", json!([{"body": "soon", "delay": 1_000}])).await;
        advance(1_000).await;
        it.assert_arrives("soon", [900, 1_100]).await;
        it.assert_arrives("m", [1_790, 1_800]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_was_set_back_by_mistake_delays_nothing_once_it_is_corrected() {
    let it = Fixture::start(1, 0).await;
    send(&it.broker, "q", json!([{"body": "m", "deliverAt": at("08:01")}])).await;
    it.set_clocks(-TWO_HOURS, TWO_HOURS).await;
    it.skip_to(100).await;
    assert_eq!(it.take().await, json!([]));
    it.set_clocks(0, 0).await;
    it.skip_to(420).await;
    assert_eq!(it.take().await, json!(["m"]));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_goes_on_by_the_corrected_clock() {
    for (nodes, error) in CASES {
        // One is created while the clock is wrong, and one before.
        for first_error in [error, 0] {
            let mut it = Fixture::start(nodes, first_error).await;
            it.wake_ms = 1_500;
            it.put_schedule("*/10 * * * *", "none").await;
            it.cluster.set_clock_error(&Vec::from_iter(0..nodes), error);
            it.skip_to(600).await;
            it.cluster.set_clock_error(&Vec::from_iter(0..nodes), 0);
            it.skip_to(660).await;
            it.take().await;
            it.assert_arrives("run", [1_190, 1_200]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_daily_run_that_was_early_is_not_repeated() {
    let it = Fixture::start(1, 0).await;
    it.put_schedule("0 9 * * *", "latest").await;
    it.cluster.set_clock_error(&[0], TWO_HOURS);
    eventually(async || (it.take().await == json!(["run"])).then_some(())).await;
    it.cluster.set_clock_error(&[0], 0);
    it.skip_to(60).await;
    it.skip_to(3_600).await;
    it.assert_arrives("run", [89_990, 90_000]).await;
}
