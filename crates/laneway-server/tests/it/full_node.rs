//! A node whose memory for stored state is full says so, can be emptied, and keeps callers' texts short.

use std::ops::Range;
use std::path::Path;

use laneway_rig::write_cluster;
use serde_json::{Value, json};

use crate::broker::{Broker, output, temp_dir};
use crate::http::Http;

const TOTAL_BYTES: u64 = 4 << 20;

const PARTITION_BYTES: &str = r#"laneway_memory_bytes{kind="partitions"}"#;

const FULL_WARNING: &str = "the memory for stored state is full, so writes that add data get 429: delete data, or raise memory_bytes_max";

fn configure(dir: &Path, total_bytes: u64) {
    let settings =
        format!("listen = '127.0.0.1:0'\nlimits.leader_wait_ms = '30s'\nmemory_bytes_max = {total_bytes}\n");
    write_cluster(dir, &[1], "partitions = 2\n", &settings).unwrap();
}

async fn connect(broker: &Broker) -> Http {
    Http::ready(&broker.url, "").await
}

async fn start(dir: &Path) -> (Broker, Http) {
    configure(dir, TOTAL_BYTES);
    let broker = Broker::node_in_process(dir, 1);
    let http = connect(&broker).await;
    (broker, http)
}

pub(crate) fn post(path: &str, body: &Value) -> String {
    format!("POST {path} {body}")
}

async fn metric(http: &Http, series: &str) -> u64 {
    http.metric("prometheus", &format!("{series} "))
        .await
        .expect(series)
}

pub(crate) async fn push_lanes(http: &Http, queue: &str, lanes: Range<u32>) {
    let item = |lane| json!({"queue": queue, "partition": format!("customer-{lane:06}"), "payload": 1});
    let body = json!({"items": Value::from_iter(lanes.map(item))});
    http.expect(201, &post("/api/v1/push", &body)).await;
}

/// Stores large schedules, which is quick, and then KV keys until not even one more fits.
pub(crate) async fn fill(http: &Http) {
    create_queue(http, "filler", "standard").await;
    for bytes in [60_000, 8_000] {
        let schedule =
            json!({"cron": "0 0 29 2 *", "queue": "filler", "message": {"body": "x".repeat(bytes)}});
        repeat_until_full(http, |number| {
            format!("PUT /v1/schedules/s{bytes}-{number} {schedule}")
        })
        .await;
    }
    let put = |number| format!(r#"PUT /api/v1/kv/n/{number} {{"value":1,"forever":true}}"#);
    repeat_until_full(http, put).await;
}

async fn repeat_until_full(http: &Http, request: impl Fn(u32) -> String) {
    for number in 0..1_000 {
        let (status, body) = http.send(&request(number)).await;
        if status == 429 && body.to_string().contains("memory_bytes_max") {
            return;
        }
        assert!(status < 300 || status == 503, "{status}: {body}");
    }
    panic!("the memory was never full");
}

/// Leases up to 50 lanes.
pub(crate) async fn pop(http: &Http, queue: &str) -> Value {
    let line = format!("GET /api/v1/pop/queue/{queue}?batch=50&partitions=50&subscriptionMode=all");
    http.until(200, "transactionId", &line).await
}

pub(crate) fn acks(popped: &Value, status: &str, error: &str) -> Vec<Value> {
    let ack = |message: &Value| {
        json!({
            "type": "ack",
            "transactionId": message["transactionId"],
            "partitionId": message["partitionId"],
            "leaseId": message["leaseId"],
            "status": status,
            "error": error,
        })
    };
    popped["messages"].as_array().unwrap().iter().map(ack).collect()
}

async fn create_queue(http: &Http, name: &str, queue_type: &str) {
    http.expect(
        201,
        &post("/v1/queues", &json!({"name": name, "type": queue_type})),
    )
    .await;
}

fn in_group(group: &str) -> Value {
    json!({"body": "x", "groupId": group, "dedupId": group})
}

async fn send(http: &Http, queue: &str, messages: Value) -> u16 {
    let path = format!("/v1/queues/{queue}/messages");
    http.send(&post(&path, &json!({"messages": messages}))).await.0
}

async fn receive(http: &Http, queue: &str, count: u32) -> Vec<Value> {
    let body = json!({"maxMessages": count, "visibilityTimeout": 600, "waitTime": 20});
    let received = http
        .expect(200, &post(&format!("/v1/queues/{queue}/receive"), &body))
        .await;
    received["messages"].as_array().unwrap().clone()
}

/// Acks a message of the queue `source`, and sends `messages` in the same transaction. Returns whether it was
/// admitted.
async fn forward(http: &Http, received: &Value, queue: &str, messages: Vec<Value>) -> bool {
    let ack = json!({"type": "ackMessage", "queue": "source", "receipt": received["receipt"]});
    let send = |message| json!({"type": "sendMessage", "queue": queue, "message": message});
    transact(http, messages.into_iter().map(send).chain([ack]).collect()).await
}

async fn transact(http: &Http, operations: Vec<Value>) -> bool {
    let (status, body) = http
        .send(&post("/api/v1/transaction", &json!({"operations": operations})))
        .await;
    assert!(status == 429 || body["success"] == true, "{status}: {body}");
    status != 429
}

async fn nack(http: &Http, messages: &[Value], error: &str) {
    let nack = |message: &Value| json!({"receipt": message["receipt"], "delay": "1h", "error": error});
    let body = json!({"receipts": Value::from_iter(messages.iter().map(nack))});
    http.expect(200, &post("/v1/queues/source/nack", &body)).await;
}

#[tokio::test]
async fn errors_of_nacks_are_shortened_when_memory_is_short() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    create_queue(&http, "source", "standard").await;
    assert_eq!(
        send(&http, "source", vec![json!({"body": "x"}); 50].into()).await,
        201
    );
    let (early, late) = ("a".repeat(1_000), "é".repeat(500));
    nack(&http, &receive(&http, "source", 1).await, &early).await;
    fill(&http).await;

    let messages = receive(&http, "source", 49).await;
    let before = metric(&http, PARTITION_BYTES).await;
    nack(&http, &messages, &late).await;
    let added = metric(&http, PARTITION_BYTES).await.saturating_sub(before);
    assert!(added < 1_000 * messages.len() as u64, "{added}");
    let listed = http
        .expect(200, "GET /v1/queues/source/messages?limit=100")
        .await
        .to_string();
    assert!(listed.contains(&early), "{listed}");
    assert!(listed.contains(&format!("\"{}…\"", "é".repeat(30))), "{listed}");
}

#[tokio::test]
async fn dead_letters_keep_short_errors_and_ids_when_memory_is_short() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    let item = |lane: u32| json!({"queue": "q", "partition": lane.to_string(), "transactionId": format!("{lane:05000}"), "payload": 1});
    let items = Value::from_iter((0..10).map(item));
    http.expect(201, &post("/api/v1/push", &json!({"items": items})))
        .await;
    let acks = acks(&pop(&http, "q").await, "dlq", &"e".repeat(5_000));
    assert_eq!(acks.len(), 10);
    fill(&http).await;

    let before = metric(&http, PARTITION_BYTES).await;
    let body = json!({"acknowledgments": acks[..5]});
    http.expect(200, &post("/api/v1/ack/batch", &body)).await;
    assert!(transact(&http, acks[5..].to_vec()).await);
    let added = metric(&http, PARTITION_BYTES).await.saturating_sub(before);
    assert!(added < 10 * 2_500, "{added}");

    // The whole id still finds its own dead letter.
    let [lane, id] = ["partitionId", "transactionId"].map(|field| acks[0][field].as_str().unwrap());
    http.expect(200, &format!("DELETE /api/v1/messages/{lane}/{id}"))
        .await;
    let left = http.expect(200, "GET /api/v1/dlq?queue=q").await;
    assert_eq!(left["messages"].as_array().unwrap().len(), 9, "{left}");
}

#[tokio::test]
async fn workers_that_ack_and_send_in_one_transaction_drain_a_full_node() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    for queue in ["source", "target"] {
        create_queue(&http, queue, "fifo").await;
    }
    let messages = (0..30).map(|group| in_group(&group.to_string()));
    assert_eq!(send(&http, "source", messages.collect()).await, 201);
    push_lanes(&http, "lanes", 0..30).await;
    fill(&http).await;

    let mut moved = 0;
    while moved < 30 {
        for mut ack in acks(&pop(&http, "lanes").await, "completed", "") {
            ack["error"].take();
            let item = json!({"queue": "new", "partition": moved.to_string(), "payload": 1});
            assert!(transact(&http, vec![ack, json!({"type": "push", "items": [item]})]).await);
            moved += 1;
        }
    }
    for _ in 0..30 {
        let received = &receive(&http, "source", 1).await[0];
        let message = in_group(received["groupId"].as_str().unwrap());
        assert!(forward(&http, received, "target", vec![message]).await);
    }
    let without_ack = json!({"type": "sendMessage", "queue": "target", "message": in_group("new")});
    assert!(!transact(&http, vec![without_ack]).await);
    let overview = http.expect(200, "GET /v1/overview").await;
    assert_eq!(
        [&overview["backlog"], &overview["inFlight"]],
        [60, 0],
        "{overview}"
    );
}

#[tokio::test]
async fn transactions_that_ack_cannot_add_rows_without_end() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path()).await;
    for (queue, queue_type) in [("source", "standard"), ("plain", "standard"), ("groups", "fifo")] {
        create_queue(&http, queue, queue_type).await;
    }
    assert_eq!(
        send(&http, "source", vec![json!({"body": "x"}); 100].into()).await,
        201
    );
    fill(&http).await;

    let mut numbers = 0..;
    let mut received = receive(&http, "source", 1).await.remove(0);
    for batch in [100, 10, 1] {
        loop {
            let groups = numbers
                .by_ref()
                .take(batch)
                .map(|group: u32| in_group(&format!("{group:0100}")));
            if !forward(&http, &received, "groups", groups.collect()).await {
                break;
            }
            received = receive(&http, "source", 1).await.remove(0);
        }
    }
    let catalog = metric(&http, r#"laneway_memory_bytes{kind="catalog"}"#).await;
    let stored = catalog + metric(&http, PARTITION_BYTES).await;
    assert!(
        (TOTAL_BYTES / 8 * 5..TOTAL_BYTES / 8 * 7).contains(&stored),
        "{stored}"
    );
    // These wait on disk alone.
    assert!(forward(&http, &received, "plain", vec![json!({"body": "x"}); 20]).await);
}

#[tokio::test]
async fn full_node_says_what_fills_it_at_its_start_and_in_the_overview() {
    let dir = temp_dir();
    configure(dir.path(), 4 * TOTAL_BYTES);
    let broker = Broker::node(dir.path(), 1);
    let http = connect(&broker).await;
    // Each queue has too few lanes to pack. Otherwise the node would make room right after its start.
    let queue = |lane: u32| format!("q{}", lane / 300);
    let item = |lane| json!({"queue": queue(lane), "partition": format!("{lane:0300}"), "payload": 1});
    for first in (0..3_000).step_by(600) {
        let items = Value::from_iter((first..first + 600).map(item));
        http.expect(201, &post("/api/v1/push", &json!({"items": items})))
            .await;
    }
    assert_eq!(
        http.expect(200, "GET /v1/overview").await["fullNodes"],
        Value::Null
    );
    broker.stop();

    let (broker, http) = start(dir.path()).await;
    let warning = broker.wait_for_log(FULL_WARNING);
    assert!(
        warning["by_kind"].as_str().unwrap().starts_with(r#"[("lanes", "#),
        "{warning}"
    );
    let full = &http.expect(200, "GET /v1/overview").await["fullNodes"][0];
    assert_eq!(full["storedBytesMax"], TOTAL_BYTES / 2, "{full}");
    assert_eq!(full["kinds"][0]["kind"], "lanes", "{full}");
    let shown = String::from_utf8(output(&["ctl", "--url", &http.url, "overview"]).stdout).unwrap();
    assert!(
        shown.contains("the memory of node 1 is full") && shown.contains("\nlanes "),
        "{shown}"
    );
    assert!(
        shown.contains("lane queue \"q0\" has used its share of memory"),
        "{shown}"
    );
    assert!(
        warning["full_queues"].as_str().unwrap().contains("q0"),
        "{warning}"
    );
    let page = http.page("/console/views/overview").await;
    assert!(page.contains("Memory full") && page.contains("Share of memory used"));
}

/// Only Linux applies `ulimit -d` to mapped memory.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn default_limit_of_a_process_with_512_mib_admits_320_000_lanes() {
    let dir = temp_dir();
    configure(dir.path(), 0);
    let mut limited = std::process::Command::new("sh");
    limited.args([
        "-c",
        r#"ulimit -d 524288 && exec "$0" "$@""#,
        env!("CARGO_BIN_EXE_laneway"),
    ]);
    let broker = Broker::serve_as(limited, &dir.path().join("1.toml"), &dir.path().join("1"), &[]);
    let http = connect(&broker).await;
    // The first lanes also create the rows of most slots.
    push_lanes(&http, "q", 0..2_000).await;
    pop(&http, "q").await;
    let before = metric(&http, PARTITION_BYTES).await;
    push_lanes(&http, "q", 2_000..3_000).await;
    let all_lanes = 320 * (metric(&http, PARTITION_BYTES).await - before);
    let limit = metric(&http, "laneway_memory_stored_bytes_max").await;
    assert!((limit / 2..limit).contains(&all_lanes), "{all_lanes} of {limit}");
}
