//! Transactions, publishes and a redrive that run during a fault, and the check that a copy holds them whole.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};

use laneway_rig::cases;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::site::Node;
use crate::broker::{WAIT_MAX, eventually};
use crate::http::Http;

const WRITERS: usize = 2;
/// Enough for each transaction to span partitions.
const LANES: usize = 6;
const REDRIVEN: usize = 40;

pub(super) struct Load {
    stop: Arc<AtomicBool>,
    steps: Arc<AtomicUsize>,
    writers: Vec<JoinHandle<Vec<SystemTime>>>,
}

/// For each writer, when each of its steps was acknowledged. The last writer publishes, and the others commit
/// transactions.
pub(super) struct Acknowledged(Vec<Vec<SystemTime>>);

impl Load {
    pub(super) async fn start(nodes: &[Node]) -> Self {
        let http = &nodes[0].http;
        for queue in ["sent", "left", "right", "dead"] {
            http.until(201, "", &format!(r#"POST /v1/queues {{"name":"{queue}"}}"#))
                .await;
        }
        http.until(201, "", r#"POST /v1/topics {"name":"events"}"#).await;
        for queue in ["left", "right"] {
            let body = json!({"queue": queue, "raw": true});
            http.expect(201, &format!("POST /v1/topics/events/subscriptions {body}"))
                .await;
        }
        start_redrive(http).await;

        let (stop, steps) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let writers = (0..=WRITERS).map(|writer| {
            let url = nodes[writer % nodes.len()].http.url.clone();
            tokio::spawn(write(url, writer, Arc::clone(&stop), Arc::clone(&steps)))
        });
        let load = Self {
            writers: writers.collect(),
            stop,
            steps,
        };
        load.progress();
        load
    }

    /// Waits for more steps to be acknowledged.
    pub(super) fn progress(&self) {
        let goal = self.steps.load(SeqCst) + 6;
        eventually(|| (self.steps.load(SeqCst) >= goal).then_some(()));
    }

    pub(super) async fn stop(self) -> Acknowledged {
        self.stop.store(true, SeqCst);
        let mut times = Vec::new();
        for writer in self.writers {
            times.push(writer.await.unwrap());
        }
        Acknowledged(times)
    }
}

/// Dead-letters the messages of a queue, and begins to move them back slowly.
async fn start_redrive(http: &Http) {
    let queue = r#"{"name":"redriven","redrive":{"deadLetterQueue":"dead","maxReceiveCount":5}}"#;
    http.until(201, "", &format!("POST /v1/queues {queue}")).await;
    let messages: Value = (0..REDRIVEN).map(|n| json!({"body": n.to_string()})).collect();
    let body = json!({ "messages": messages });
    http.until(201, "", &format!("POST /v1/queues/redriven/messages {body}"))
        .await;
    let mut left = REDRIVEN;
    while left > 0 {
        let receive = r#"POST /v1/queues/redriven/receive {"maxMessages":100,"visibilityTimeout":900}"#;
        let received = http.until(200, "receipt", receive).await;
        let messages = received["messages"].as_array().unwrap();
        let receipts: Value = messages
            .iter()
            .map(|message| json!({"receipt": message["receipt"]}))
            .collect();
        let body = json!({ "receipts": receipts });
        http.expect(200, &format!("POST /v1/queues/redriven/dead-letter {body}"))
            .await;
        left -= messages.len();
    }
    http.until(200, &format!("\"visible\":{REDRIVEN}"), "GET /v1/queues/dead")
        .await;
    http.expect(
        201,
        r#"POST /v1/queues/dead/redrives {"maxMessagesPerSecond":10}"#,
    )
    .await;
}

/// Repeats each step until it is acknowledged, so a copy must hold the steps from 0 to some number.
async fn write(
    url: String,
    writer: usize,
    stop: Arc<AtomicBool>,
    steps: Arc<AtomicUsize>,
) -> Vec<SystemTime> {
    let client = crate::http::client();
    let mut times = Vec::new();
    while !stop.load(SeqCst) {
        let started = Instant::now();
        let (path, body) = step(writer, times.len());
        let request = client.post(format!("{url}{path}")).body(body.to_string());
        let response = async {
            let response = request.send().await?;
            let status = response.status();
            assert!(
                status.is_success() || status == 503,
                "{path}: {status} {}",
                response.text().await?
            );
            response.json::<Value>().await
        };
        let body = response.await.unwrap_or_default();
        if body["success"] == true
            || body["reason"] == "duplicate"
            || (body["messages"][0].is_object() && body["messages"][0]["error"].is_null())
        {
            times.push(SystemTime::now());
            steps.fetch_add(1, SeqCst);
        }
        // A point needs a moment without slow commits, so a slow machine gets longer pauses.
        let pause =
            (3 * started.elapsed()).clamp(Duration::from_millis(cases(250, 40)), Duration::from_secs(3));
        tokio::time::sleep(pause).await;
    }
    times
}

fn step(writer: usize, number: usize) -> (&'static str, Value) {
    let id = format!("{writer}-{number}");
    if writer == WRITERS {
        return ("/v1/topics/events/messages", json!({"messages": [{"body": id}]}));
    }
    let item = |lane| json!({"queue": "ledger", "partition": format!("{writer}-{lane}"), "transactionId": id, "payload": number});
    let transaction = json!({
        "operations": [
            {"type": "push", "items": (0..LANES).map(item).collect::<Value>()},
            {"type": "sendMessage", "queue": "sent", "message": {"body": id}},
        ],
        "kv": [{"op": "incr", "ns": "steps", "key": writer.to_string(), "delta": 1, "forever": true}],
        "timers": [{"op": "schedule", "queue": "later", "timerKey": id, "delayMs": 9_000_000, "txn": id, "payload": "MQ=="}],
    });
    ("/api/v1/transaction", transaction)
}

impl Acknowledged {
    /// The copy must hold every step that was acknowledged before `point`, and all or nothing of each later
    /// one.
    pub(super) async fn check(&self, http: &Http, point: SystemTime) {
        let due = |writer: usize| self.0[writer].iter().filter(|at| **at < point).count();
        let mut sent = Vec::new();
        for writer in 0..WRITERS {
            // A transaction that a point caught between its two phases is resolved by the copy.
            let started = Instant::now();
            let count = loop {
                match committed_steps(http, writer).await {
                    Ok(count) => break count,
                    Err(torn) => assert!(started.elapsed() < WAIT_MAX, "{torn}"),
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            };
            let allowed = due(writer)..=self.0[writer].len() + 1;
            assert!(
                allowed.contains(&count),
                "writer {writer}: {count} steps, not {allowed:?}"
            );
            sent.extend((0..count).map(|number| format!("{writer}-{number}")));
        }
        assert_holds(http, "sent", sent).await;
        assert_holds(http, "redriven", (0..REDRIVEN).map(|n| n.to_string()).collect()).await;

        // A publish that a point caught halfway is finished by the copy.
        let published: BTreeSet<_> = (0..due(WRITERS)).map(|n| format!("{WRITERS}-{n}")).collect();
        let (mut left, mut right, started) = (BTreeSet::new(), BTreeSet::new(), Instant::now());
        while left != right || !left.is_superset(&published) {
            assert!(
                started.elapsed() < WAIT_MAX,
                "{left:?} and {right:?} of {published:?}"
            );
            left.extend(receive(http, "left", 1).await);
            right.extend(receive(http, "right", 1).await);
        }
    }
}

/// How many steps the writer's counter shows, or the part that disagrees with it.
async fn committed_steps(http: &Http, writer: usize) -> Result<usize, String> {
    let counter = http
        .until(200, "", &format!("GET /api/v1/kv/steps/{writer}"))
        .await;
    let count = usize::try_from(counter["value"].as_u64().unwrap_or(0)).unwrap();
    for lane in 0..LANES {
        let payloads = lane_payloads(http, "ledger", &format!("{writer}-{lane}")).await;
        if payloads != Vec::from_iter(0..count) {
            return Err(format!(
                "after {count} steps, lane {writer}-{lane} has {payloads:?}"
            ));
        }
    }
    for (number, exists) in [(count.saturating_sub(1), count > 0), (count, false)] {
        let timer = http
            .until(200, "", &format!("GET /api/v1/timers/later/{writer}-{number}"))
            .await;
        if timer["found"] != exists {
            return Err(format!("after {count} steps, timer {writer}-{number} is {timer}"));
        }
    }
    Ok(count)
}

pub(super) async fn lane_payloads(http: &Http, queue: &str, lane: &str) -> Vec<Value> {
    let body = json!({"entries": [{"queue": queue, "partition": lane, "offset": 0}]});
    let fetched = http.until(200, "", &format!("POST /api/v1/fetch {body}")).await;
    let records = fetched["entries"][0]["records"].as_array().unwrap();
    records.iter().map(|record| record["payload"].clone()).collect()
}

/// The queue must come to hold exactly these bodies, each once.
async fn assert_holds(http: &Http, queue: &str, mut expected: Vec<String>) {
    let (mut found, started) = (Vec::new(), Instant::now());
    loop {
        let is_short = found.len() < expected.len() && started.elapsed() < WAIT_MAX;
        let bodies = receive(http, queue, u8::from(is_short)).await;
        if bodies.is_empty() && !is_short {
            break;
        }
        found.extend(bodies);
    }
    found.sort();
    expected.sort();
    assert_eq!(found, expected, "queue {queue}");
}

async fn receive(http: &Http, queue: &str, wait_seconds: u8) -> Vec<String> {
    let body = json!({"maxMessages": 100, "visibilityTimeout": 900, "waitTime": wait_seconds});
    let received = http
        .until(200, "", &format!("POST /v1/queues/{queue}/receive {body}"))
        .await;
    let messages = received["messages"].as_array().unwrap().iter();
    messages
        .map(|message| message["body"].as_str().unwrap().to_owned())
        .collect()
}
