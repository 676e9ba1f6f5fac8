//! No operation may cost more peer requests or log entries because the cluster has more partitions.
//!
//! Give each new operation that could ask every partition a row here.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_node::NodeSettings;
use laneway_node::test_util::{TestCluster, advance, until};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::broker::{Broker, ack_item};

const FEW: u16 = 4;
const MANY: u16 = 32;

/// Long enough for the heartbeats that follow a write to end.
const QUIET_MS: u64 = 500;

struct Cluster {
    nodes: TestCluster,
    brokers: Vec<Broker>,
    idle_requests_per_second: f64,
    /// The peer requests of each operation, over all nodes.
    rows: Vec<(&'static str, f64)>,
}

impl Cluster {
    async fn start<const PARTITIONS: u16>() -> Self {
        let mut nodes = TestCluster::new(3, |options| {
            options.partitions = PARTITIONS;
            options.storage.checkpoint_ms_max = 60_000;
        });
        for at in 0..3 {
            let mut settings = NodeSettings::default();
            settings.replicas = Some(3);
            nodes.nodes[at] = Some(
                nodes
                    .try_start_with(at, nodes.options(at), settings)
                    .await
                    .unwrap(),
            );
        }
        nodes.ready().await;
        until(async || nodes.node(0).finalize_upgrade().await.is_ok()).await;
        let mut brokers = Vec::new();
        for at in 0..3 {
            brokers.push(Broker::serve(nodes.node(at)).await);
        }
        until(async || {
            advance(200).await;
            let placement = brokers[0].get("/api/v1/cluster/placement").await.json();
            let mut partitions = placement["partitions"].as_array().unwrap().iter();
            placement["replicas"] == 3 && partitions.all(|it| it["leader"] == it["targetLeader"])
        })
        .await;
        Self {
            nodes,
            brokers,
            idle_requests_per_second: 0.0,
            rows: Vec::new(),
        }
    }

    async fn stop(self) {
        join_all(self.brokers.into_iter().map(Broker::stop)).await;
    }

    async fn get(&self, at: usize, target: &str) {
        let response = self.brokers[at % 3].get(target).await;
        assert!(response.status < 300, "{target}: {response:?}");
    }

    async fn post(&self, at: usize, target: &str, body: Value) -> Value {
        let response = self.brokers[at % 3].post(target, &body).await;
        assert!(response.status < 300, "{target}: {response:?}");
        response.json()
    }

    async fn create(&self, settings: Value) {
        self.post(0, "/v1/queues", settings).await;
    }

    async fn send(&self, at: usize, queue: &str, message: Value) -> Value {
        let target = format!("/v1/queues/{queue}/messages");
        self.post(at, &target, json!({"messages": [message]})).await["messages"][0].take()
    }

    async fn receive(&self, at: usize, queue: &str, request: Value) -> Value {
        self.post(at, &format!("/v1/queues/{queue}/receive"), request)
            .await["messages"]
            .take()
    }

    /// A send, and what a worker then does: a long poll, and an ack that asks for more.
    async fn message(&self, at: usize, queue: &str, priority: u8) {
        self.send(at, queue, json!({"body": "x", "priority": priority}))
            .await;
        let received = self
            .receive(at / 2, queue, json!({"maxMessages": 10, "waitTime": 20}))
            .await;
        self.receive(
            at / 2,
            queue,
            json!({"maxMessages": 10, "ack": [received[0]["receipt"]]}),
        )
        .await;
    }

    async fn job(&self, at: usize) {
        let sent = self.send(at, "plain", json!({"body": "x", "keep": 60})).await;
        let received = self.receive(at / 2, "plain", json!({"waitTime": 20})).await;
        let ack = json!({"receipts": [{"receipt": received[0]["receipt"], "result": 1}]});
        self.post(at / 2, "/v1/queues/plain/ack", ack).await;
        self.get(
            at,
            &format!("/v1/jobs/{}?waitTime=20", sent["jobId"].as_str().unwrap()),
        )
        .await;
    }

    async fn lane(&self, at: usize) {
        let items = json!([{"queue": "lanes", "partition": format!("lane-{at}"), "payload": 1}]);
        self.brokers[at % 3].push_items(&items).await;
        let popped = self.brokers[at / 2].pop("lanes", "wait=true").await;
        self.post(
            at / 2,
            "/api/v1/ack",
            ack_item(&popped["messages"][0], "completed"),
        )
        .await;
    }

    /// The peer requests during `work`, less those of an idle cluster.
    async fn requests_of(&self, work: impl Future) -> f64 {
        let sent = || self.brokers.iter().map(|it| it.node.peer_requests()).sum::<u64>();
        let before = sent();
        let started = Instant::now();
        Box::pin(work).await;
        let idle = self.idle_requests_per_second * started.elapsed().as_secs_f64();
        ((sent() - before) as f64 - idle).max(0.0)
    }

    async fn entries_of(&self, work: impl Future) -> u64 {
        let applied = async || {
            self.nodes.settle().await;
            self.brokers[0].applied_indexes().await.iter().sum::<u64>()
        };
        let before = applied().await;
        Box::pin(work).await;
        applied().await - before
    }

    /// Records the mean of two runs at each node, with what follows them within `after_ms`.
    async fn measure<T>(
        &mut self,
        name: &'static str,
        after_ms: u64,
        operation: impl AsyncFn(&Self, usize) -> T,
    ) {
        let runs = async {
            for at in 0..6 {
                Box::pin(operation(self, at)).await;
            }
            advance(after_ms).await;
        };
        let requests = self.requests_of(runs).await;
        self.rows.push((name, requests / 6.0));
    }

    async fn measure_all(&mut self) {
        self.create(json!({"name": "plain"})).await;
        self.create(json!({"name": "urgent"})).await;
        self.create(json!({"name": "limited", "limits": {"rate": {"count": 1000, "per": 1}}}))
            .await;
        // The first use of each changes the catalog, or fences every partition.
        self.lane(0).await;
        self.message(0, "urgent", 5).await;
        self.message(0, "limited", 0).await;
        let put = self.brokers[0].request("PUT", "/api/v1/kv/ns/key", r#"{"value": 1, "ttlSeconds": 3600}"#);
        assert!(put.await.status < 300);
        advance(2 * QUIET_MS).await;

        self.idle_requests_per_second = self.requests_of(advance(2_000)).await / 2.0;
        self.rows.push(("idle second", self.idle_requests_per_second));
        self.measure_reads().await;
        self.measure("lane", QUIET_MS, Self::lane).await;
        self.measure("job", QUIET_MS, Self::job).await;
        for (queue, priority) in [("plain", 0), ("urgent", 5), ("limited", 0)] {
            self.measure(queue, QUIET_MS, async |it, at| {
                it.message(at, queue, priority).await
            })
            .await;
        }
    }

    async fn measure_reads(&mut self) {
        let polls = (0..12).map(|at| self.receive(at, "plain", json!({"waitTime": 2})));
        let requests = self.requests_of(join_all(polls)).await;
        self.rows.push(("empty long poll", requests / 12.0));
        self.measure("empty receive", 0, async |it, at| {
            it.receive(at, "plain", json!({})).await
        })
        .await;
        let list = json!({"operations": [{"op": "getPrefix", "ns": "ns", "prefix": "k"}]});
        self.measure("KV list", 0, async |it, at| {
            it.post(at, "/api/v1/kv", list.clone()).await
        })
        .await;
        for target in [
            "/api/v1/kv/ns/key",
            "/api/v1/pop/queue/lanes",
            "/v1/queues/plain",
            "/metrics/prometheus",
            "/metrics/detailed",
            "/v1/overview",
        ] {
            self.measure(target, 0, async |it, at| it.get(at, target).await)
                .await;
        }
    }

    async fn check_entries(&self) {
        let create = async {
            self.create(json!({"name": "reply", "expiresAfter": 3600})).await;
            advance(QUIET_MS).await;
        };
        let entries = self.entries_of(create).await;
        assert!(entries <= 3, "{entries} entries for a queue that expires");

        let commands = || {
            self.brokers[0]
                .node
                .partition_work()
                .into_iter()
                .map(|(_, work)| work.commands)
        };
        let before: Vec<_> = commands().collect();
        for number in 0..10 {
            self.brokers[0]
                .push_numbers("lanes", "hot", number..number + 1)
                .await;
        }
        until(async || commands().zip(&before).any(|(now, before)| now - before >= 10)).await;

        // Unique keys spread the messages over the partitions.
        for at in 0..32 {
            self.send(0, "plain", json!({"body": "x", "uniqueKey": at.to_string()}))
                .await;
            let received = self.receive(0, "plain", json!({"visibilityTimeout": 600})).await;
            assert_eq!(received[0]["body"], "x");
        }
        let entries = self.entries_of(advance(4_000)).await;
        assert!(
            entries <= 4 * 12,
            "{entries} entries in 4 s with 32 messages in flight"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn costs_do_not_grow_with_the_partition_count() {
    let mut few = Cluster::start::<FEW>().await;
    Box::pin(few.measure_all()).await;
    let baseline = few.rows.clone();
    few.stop().await;

    let mut many = Cluster::start::<MANY>().await;
    Box::pin(many.measure_all()).await;
    let mut grown = Vec::new();
    for ((name, few), (_, many)) in baseline.iter().zip(&many.rows) {
        println!("{name}: {few:.1} requests with {FEW} partitions, {many:.1} with {MANY}");
        // One call for each remote partition must fail even a row that is large anyway.
        if *many > few + (few + 4.0).min(f64::from(MANY) / 2.0) {
            grown.push(name);
        }
    }
    assert!(grown.is_empty(), "{grown:?}");
    Box::pin(many.check_entries()).await;
    many.stop().await;
}

#[tokio::test(start_paused = true)]
async fn priority_queue_delivers_the_oldest_and_hears_of_an_urgent_send_at_another_node() {
    let cluster = Cluster::start::<FEW>().await;
    cluster.create(json!({"name": "q"})).await;
    for at in 0..14 {
        let name = at.to_string();
        cluster
            .send(at, "q", json!({"body": name, "uniqueKey": name, "priority": 1}))
            .await;
    }
    let next = async || cluster.receive(0, "q", json!({"maxMessages": 1})).await[0]["body"].take();
    for at in 0..10 {
        assert_eq!(next().await, at.to_string());
    }

    // This keeps the urgent messages' partition in the ledger, where its priority is then out of date.
    cluster.send(1, "q", json!({"body": "last", "priority": 1})).await;
    for oldest in ["10", "11"] {
        advance(100).await;
        let surveyed = Instant::now();
        assert_eq!(next().await, oldest);
        cluster
            .send(1, "q", json!({"body": "urgent", "priority": 9}))
            .await;
        advance(3).await;
        assert!(
            surveyed.elapsed() < Duration::from_millis(25),
            "the survey must still be in use"
        );
        assert_eq!(next().await, "urgent");
    }
    cluster.stop().await;
}
