//! Parking, and actions on the head of a lane or FIFO group.

mod access;
mod cluster;
mod fifo;
mod lanes;

use std::ops::Range;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker::Broker;
use crate::http::{Http, ctl, pick};

const CONTROLS: &str = "/api/v1/resources/queues/q/controls";

async fn start(dir: &TempDir, environment: &[(&str, &str)]) -> (Broker, Http) {
    let broker = Broker::start_with(&dir.path().join("data"), environment);
    let http = Http::ready(&broker.url, "").await;
    (broker, http)
}

fn column(rows: &Value, field: &str) -> Value {
    let rows = rows.as_array().into_iter().flatten();
    rows.map(|row| row[field].clone()).collect()
}

/// Creates the lane queue `q`, whose lanes park at their first failure.
async fn create_parking_queue(http: &Http) {
    let configure = r#"POST /api/v1/configure {"queue":"q","options":{"retryLimit":0}}"#;
    http.until(200, "", configure).await;
    let patch = format!(r#"PATCH {CONTROLS} {{"onExhausted":"park"}}"#);
    http.until(200, "park", &patch).await;
}

async fn push(http: &Http, lanes: &[impl AsRef<str>], numbers: Range<u32>) {
    let item = |lane: &str, n| json!({"queue": "q", "partition": lane, "payload": n, "transactionId": format!("t{n}")});
    let items = numbers.flat_map(|n| lanes.iter().map(move |lane| item(lane.as_ref(), n)));
    let body = json!({"items": items.collect::<Vec<_>>()});
    http.until(201, "", &format!("POST /api/v1/push {body}")).await;
}

fn pop(lane: &str, group: &str, batch: u32) -> String {
    format!(
        "GET /api/v1/pop/queue/q/partition/{lane}?consumerGroup={group}&subscriptionMode=all&batch={batch}&leaseSeconds=600"
    )
}

pub(crate) fn ack(message: &Value, status: &str, error: &str) -> Value {
    json!({
        "partitionId": message["partitionId"], "transactionId": message["transactionId"],
        "leaseId": message["leaseId"], "status": status, "error": error,
    })
}

/// Pops the head of a lane and reports a failure.
async fn fail(http: &Http, lane: &str, group: &str, error: &str) {
    let popped = http.until(200, "", &pop(lane, group, 1)).await;
    let mut ack = ack(&popped["messages"][0], "failed", error);
    ack["consumerGroup"] = json!(group);
    http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
}

/// Creates the FIFO queue `f` with further settings, and its dead-letter queue `dead`.
async fn create_fifo(http: &Http, receives: u32, mut settings: Value) {
    let dead = http
        .until(201, "", r#"POST /v1/queues {"name":"dead","type":"fifo"}"#)
        .await;
    (settings["name"], settings["type"]) = (json!("f"), json!("fifo"));
    settings["redrive"] = json!({"deadLetterQueue": dead["id"], "maxReceiveCount": receives});
    http.until(201, "", &format!("POST /v1/queues {settings}")).await;
}

async fn send(http: &Http, group: &str, bodies: &[&str]) {
    let message = |body| json!({"body": body, "groupId": group, "dedupId": body});
    let body = json!({"messages": bodies.iter().map(message).collect::<Vec<_>>()});
    http.until(201, "", &format!("POST /v1/queues/f/messages {body}"))
        .await;
}

async fn receive(http: &Http, queue: &str, count: u32, wait: u32) -> Value {
    let body = json!({"maxMessages": count, "waitTime": wait, "visibilityTimeout": 600});
    let line = format!("POST /v1/queues/{queue}/receive {body}");
    http.expect(200, &line).await["messages"].take()
}

/// Receives one message and reports a failure. Returns the message.
async fn nack(http: &Http, queue: &str, error: &str) -> Value {
    let message = receive(http, queue, 1, 50).await[0].take();
    let body = json!({"receipts": [{"receipt": message["receipt"], "error": error}]});
    http.expect(200, &format!("POST /v1/queues/{queue}/nack {body}"))
        .await;
    message
}
