//! Two of three nodes cannot hear each other, and clients use the third.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join, join_all};
use laneway_node::test_util::{TestCluster, advance, eventually, until};
use laneway_node::{FeatureLevel, NodeConfig, NodeSettings};
use tokio::time::Instant;

use super::*;
use crate::broker::messages;

const STALL_MAX: Duration = Duration::from_secs(5);

/// Sends to this many slots reach every partition.
const SLOTS: u8 = 16;

pub(super) fn default_timeouts(options: &mut NodeConfig) {
    options.raft = NodeConfig::new("".into()).raft;
}

/// Three nodes with four partitions, at this level.
async fn start(level: FeatureLevel) -> TestCluster {
    let mut cluster = TestCluster::new(3, default_timeouts);
    for at in 0..3 {
        let mut settings = NodeSettings::default();
        settings.feature_level_max = level;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    until(async || cluster.node(0).finalize_upgrade().await == Ok(level)).await;
    heal(&cluster).await;
    cluster
}

/// The number of groups that a node leads.
async fn led(cluster: &TestCluster, at: usize) -> usize {
    let groups = cluster.node(at).status().await.groups;
    groups.iter().filter(|group| group.leads).count()
}

async fn all_led(cluster: &TestCluster) -> Vec<usize> {
    join_all([0, 1, 2].map(|at| led(cluster, at))).await
}

/// Ends a cut, and waits until the leaders are spread again.
async fn heal(cluster: &TestCluster) {
    cluster.cut(&[]);
    // A node vouches for a peer only after it has been up for four seconds.
    advance(4_000).await;
    until(async || all_led(cluster).await == [2, 2, 1]).await;
    cluster.ready().await;
}

/// Breaks the link between the other two nodes. Around the first node, it breaks in one direction only.
fn cut_around(cluster: &TestCluster, third: usize) -> Instant {
    let (one, other) = ((third + 1) % 3, (third + 2) % 3);
    cluster.cut(&[[one, other], [other, one]][..if third == 0 { 1 } else { 2 }]);
    Instant::now()
}

async fn fill(broker: &Broker, queue: &str, each: usize) {
    for slot in 0..SLOTS {
        send_to_slot(broker, queue, slot, vec![json!({"body": "b"}); each].into()).await;
    }
}

/// Nothing if the receive fails.
async fn try_receive(broker: &Broker, queue: &str, count: usize) -> Vec<Value> {
    let body = json!({"maxMessages": count, "visibilityTimeout": "1h", "waitTime": 1});
    let response = call(broker, &format!("POST /{queue}/receive"), body).await;
    assert!(matches!(response.status, 200 | 503), "{response:?}");
    response.json()["messages"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

/// Works with three workers until `total` messages are done. Returns when each was asked for and delivered,
/// and the most that were held at once.
async fn work(broker: &Broker, queue: &str, total: usize) -> (Vec<[Instant; 2]>, usize) {
    let (deliveries, held, peak) = (RefCell::new(Vec::new()), Cell::new(0), Cell::new(0));
    let progressed = Cell::new(Instant::now());
    let worker = async || {
        while deliveries.borrow().len() < total {
            let asked = Instant::now();
            let batch = try_receive(broker, queue, 3).await;
            assert!(progressed.get().elapsed() < STALL_MAX, "{queue} has stalled");
            if batch.is_empty() {
                continue;
            }
            progressed.set(Instant::now());
            deliveries
                .borrow_mut()
                .extend(batch.iter().map(|_| [asked, Instant::now()]));
            held.set(held.get() + batch.len());
            peak.set(peak.get().max(held.get()));
            advance(200).await;
            held.set(held.get() - batch.len());
            let ack = json!({"receipts": column(&batch.into(), "/receipt")});
            until(async || {
                call(broker, &format!("POST /{queue}/ack"), ack.clone())
                    .await
                    .status
                    == 200
            })
            .await;
        }
    };
    join_all([(); 3].map(|()| worker())).await;
    (deliveries.take(), peak.get())
}

#[tokio::test(start_paused = true)]
async fn limited_queues_deliver_all_messages_within_their_limits() {
    let cluster = start(FeatureLevel::LATEST).await;
    let total = usize::from(SLOTS) * 2;
    for third in 0..3 {
        let broker = &Broker::serve(cluster.node(third)).await;
        let (capped, paced) = (format!("capped{third}"), format!("paced{third}"));
        create(broker, json!({"name": capped, "limits": {"maxInFlight": 4}})).await;
        create(
            broker,
            json!({"name": paced, "limits": {"rate": {"count": 5, "per": 1}}}),
        )
        .await;
        join(fill(broker, &capped, 2), fill(broker, &paced, 2)).await;
        let cut = async {
            advance(300).await;
            cut_around(&cluster, third)
        };
        let ((_, peak), (deliveries, _), _) =
            tokio::join!(work(broker, &capped, total), work(broker, &paced, total), cut);
        assert_eq!(peak, 4);
        for [from, _] in &deliveries {
            for (count, [_, to]) in (1..).zip(deliveries.iter().filter(|[asked, _]| asked >= from)) {
                assert!(count <= 5 + (*to - *from).as_millis() / 200, "{deliveries:?}");
            }
        }
        heal(&cluster).await;
    }
}

/// Each case prepares its work, waits for the cut, and returns once the work is done.
struct Cases<'a> {
    broker: &'a Broker,
    cut: tokio::sync::Barrier,
}

impl Cases<'_> {
    async fn await_count(&self, queue: &str, state: &str, count: u8) {
        let path = format!("/v1/queues/{queue}");
        until(async || self.broker.get(&path).await.json()["approximate"][state] == count).await;
    }

    async fn post(&self, target: &str, body: &Value) {
        until(async || self.broker.post(target, body).await.status / 100 == 2).await;
    }

    async fn transaction(&self) {
        self.broker.push_numbers("pushed", "first", 0..1).await;
        self.cut.wait().await;
        let item = |lane: u8| json!({"queue": "pushed", "partition": lane.to_string(), "payload": 1});
        let items: Value = (0..SLOTS).map(item).collect();
        let body = json!({"operations": [{"type": "push", "items": items}]});
        until(async || self.broker.post("/api/v1/transaction", &body).await.json()["success"] == true).await;
    }

    async fn dead_letters_and_redrive(&self) {
        create(self.broker, json!({"name": "dlq"})).await;
        let policy = json!({"deadLetterQueue": "name:dlq", "maxReceiveCount": 1});
        create(self.broker, json!({"name": "failing", "redrive": policy})).await;
        fill(self.broker, "failing", 1).await;
        let mut held = Vec::new();
        while held.len() < SLOTS.into() {
            held.extend(try_receive(self.broker, "failing", 100).await);
        }
        self.cut.wait().await;
        let nacks = held
            .iter()
            .map(|it| json!({"receipt": it["receipt"], "error": "boom"}));
        settle(self.broker, "failing/nack", nacks.collect()).await;
        self.await_count("dlq", "visible", SLOTS).await;
        self.post("/v1/queues/dlq/redrives", &json!({})).await;
        self.await_count("failing", "visible", SLOTS).await;
    }

    async fn topic(&self) {
        create(self.broker, json!({"name": "subscribed"})).await;
        self.post("/v1/topics", &json!({"name": "t"})).await;
        self.post("/v1/topics/t/subscriptions", &json!({"queue": "subscribed"}))
            .await;
        self.cut.wait().await;
        for _ in 0..SLOTS {
            self.post("/v1/topics/t/messages", &json!({"messages": [{"body": "b"}]}))
                .await;
        }
        self.await_count("subscribed", "visible", SLOTS).await;
    }

    async fn schedules(&self) {
        create(self.broker, json!({"name": "ticks"})).await;
        for number in 0..4 {
            let body = json!({"every": "1s", "queue": "ticks", "message": {"body": number.to_string()}});
            let path = format!("/v1/schedules/s{number}");
            self.broker
                .request("PUT", &path, &body.to_string())
                .await
                .expect(201);
        }
        self.cut.wait().await;
        // A run that was due before the cut does not count.
        advance(1_000).await;
        self.post("/v1/queues/ticks/purge", &json!({})).await;
        let mut seen = BTreeSet::new();
        until(async || {
            let ticks = try_receive(self.broker, "ticks", 100).await;
            seen.extend(ticks.iter().map(|it| it["body"].to_string()));
            seen.len() == 4
        })
        .await;
    }

    async fn group_rate(&self) {
        let item = |lane: u8| json!({"queue": "rated", "partition": lane.to_string(), "payload": 1});
        self.broker.push_items(&(0..SLOTS).map(item).collect()).await;
        let (path, rate) = (
            "/api/v1/consumer-groups/g/queues/rated/rate",
            r#"{"count":100,"per":1}"#,
        );
        self.broker.request("PUT", path, rate).await.expect(200);
        self.cut.wait().await;
        let pop = "consumerGroup=g&subscriptionMode=all&autoAck=true&batch=100&partitions=16";
        let pop = &format!("/api/v1/pop/queue/rated?{pop}");
        let mut popped = 0;
        until(async || {
            popped += messages(&self.broker.get(pop).await.json()).len();
            popped == usize::from(SLOTS)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_spans_leaders_goes_on() {
    for third in 0..3 {
        let cluster = start(FeatureLevel::LATEST).await;
        let cases = Cases {
            broker: &Broker::serve(cluster.node(third)).await,
            cut: tokio::sync::Barrier::new(6),
        };
        let began = Cell::new(None);
        let cut = async {
            cases.cut.wait().await;
            began.set(Some(cut_around(&cluster, third)));
        };
        let timed = async |name: &str, case: futures_util::future::LocalBoxFuture<'_, ()>| {
            case.await;
            let took = began.get().unwrap().elapsed();
            assert!(took < STALL_MAX, "{name} took {took:?} through node {third}");
        };
        tokio::join!(
            cut,
            timed("a transaction", Box::pin(cases.transaction())),
            timed("a redrive", Box::pin(cases.dead_letters_and_redrive())),
            timed("a topic", Box::pin(cases.topic())),
            timed("schedules", Box::pin(cases.schedules())),
            timed("a group's rate", Box::pin(cases.group_rate())),
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_stay_at_the_third_node_for_the_whole_cut() {
    let cluster = start(FeatureLevel::LATEST).await;
    let began = cut_around(&cluster, 2);
    until(async || all_led(&cluster).await == [0, 0, 5]).await;
    assert!(began.elapsed() < Duration::from_secs(3));
    for _ in 0..100 {
        advance(150).await;
        assert_eq!(all_led(&cluster).await, [0, 0, 5]);
    }
    heal(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_freezes_and_returns_takes_no_leaders_from_the_others() {
    let cluster = start(FeatureLevel::LATEST).await;
    let others_keep_leading = async |millis: u64| {
        for _ in 0..millis / 50 {
            advance(50).await;
            assert!(led(&cluster, 0).await >= 2 && led(&cluster, 1).await >= 2);
        }
    };
    cluster.isolate(&[2]);
    others_keep_leading(4_000).await;
    // After an outage, TCP may take seconds longer for one connection than for another.
    cut_around(&cluster, 1);
    others_keep_leading(3_000).await;
    cluster.cut(&[]);
    others_keep_leading(4_000).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_of_the_previous_level_keeps_its_leaders_and_recovers() {
    let cluster = start(FeatureLevel::FLOOR).await;
    let broker = &Broker::serve(cluster.node(2)).await;
    create(broker, json!({"name": "q", "limits": {"maxInFlight": 4}})).await;
    fill(broker, "q", 1).await;
    cut_around(&cluster, 2);
    advance(4_000).await;
    assert_eq!(all_led(&cluster).await, [2, 2, 1]);
    cluster.cut(&[]);
    let first = eventually(async || try_receive(broker, "q", 1).await.pop()).await;
    assert_eq!(first["receiveCount"], 1);
}
