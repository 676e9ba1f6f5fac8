//! The HTTP routes of the lane queue controls.

use std::ops::Range;

use serde_json::{Value, json};

use crate::broker::{Broker, temp_dir};
use crate::http::{Http, pick};

const Q: &str = "/api/v1/resources/queues/q";
const POP: &str = "GET /api/v1/pop/queue/q";

async fn start(dir: &tempfile::TempDir) -> (Broker, Http) {
    connect(Broker::in_process(&dir.path().join("data"))).await
}

/// Starts a process, which the test can kill.
async fn spawn(dir: &tempfile::TempDir) -> (Broker, Http) {
    connect(Broker::start(&dir.path().join("data"))).await
}

async fn connect(broker: Broker) -> (Broker, Http) {
    let http = Http::ready(&broker.url, "").await;
    (broker, http)
}

async fn push(http: &Http, lane: &str, numbers: Range<u32>) {
    let item = |n| json!({"queue": "q", "partition": lane, "payload": n, "transactionId": format!("t{n}")});
    let body = json!({"items": numbers.map(item).collect::<Vec<_>>()});
    http.expect(201, &format!("POST /api/v1/push {body}")).await;
}

/// Pops a lane and settles its last message. With `dlq`, the whole batch is dead-lettered.
async fn settle(http: &Http, lane: &str, status: &str) {
    let popped = http.until(200, "", &format!("{POP}/partition/{lane}")).await;
    let mut ack = popped["messages"].as_array().unwrap().last().unwrap().clone();
    (ack["status"], ack["error"]) = (json!(status), json!("Card declined"));
    http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
}

/// Starts a task and returns its path.
async fn task(http: &Http, line: &str) -> String {
    let task = http.expect(201, &format!("POST {Q}/dlq/{line}")).await;
    format!("{Q}/dlq/tasks/{}", task["id"].as_str().unwrap())
}

#[tokio::test]
async fn pause_outlasts_configure_and_a_kill_and_resume_wakes_long_polls() {
    let dir = temp_dir();
    let (broker, http) = spawn(&dir).await;
    http.expect(404, &format!("POST {Q}/pause")).await;
    push(&http, "a", 0..1).await;
    http.expect(200, &format!("POST {Q}/pause")).await;
    http.expect(200, r#"POST /api/v1/configure {"queue":"q"}"#).await;
    broker.kill();
    let (_broker, http) = spawn(&dir).await;
    http.expect(204, POP).await;
    let (poll, resume) = (
        format!("{POP}?wait=true&timeout=50000"),
        format!("POST {Q}/resume"),
    );
    let (popped, _) = tokio::join!(http.expect(200, &poll), http.expect(200, &resume));
    assert_eq!(popped["messages"][0]["data"], 0);
}

#[tokio::test]
async fn stuck_lane_is_explained_and_purged() {
    let dir = temp_dir();
    let (_broker, http) = start(&dir).await;
    push(&http, "Bad", 0..2).await;
    push(&http, "long", 0..5).await;
    http.expect(200, &format!(r#"PATCH {Q}/controls {{"retry_backoff_ms":"1h"}}"#))
        .await;
    settle(&http, "Bad", "failed").await;
    http.expect(204, &format!("{POP}/partition/Bad")).await;
    let lanes = async |query| http.expect(200, &format!("GET {Q}/lanes?{query}")).await;
    assert_eq!(
        pick(
            &lanes("").await["lanes"][0],
            "/partition /state /retryCount /message/transactionId /lastError"
        ),
        json!(["Bad", "backoff", 1, "t1", "Card declined"])
    );
    for (query, total, first) in [
        ("limit=1&offset=1", 2, "long"),
        ("state=STUCK", 1, "Bad"),
        ("search=bA", 1, "Bad"),
    ] {
        assert_eq!(
            pick(&lanes(query).await, "/total /lanes/0/partition"),
            json!([total, first])
        );
    }
    http.expect(200, &format!(r#"PATCH {Q}/controls {{"retryBackoffMs":0}}"#))
        .await;
    let popped = http
        .expect(200, &format!("{POP}/partition/Bad?leaseSeconds=600"))
        .await;
    assert_eq!(lanes("").await["lanes"][0]["lease"]["leaseId"], popped["leaseId"]);

    for line in [
        "purge?dryRun=true",
        r#"purge {"dry":true}"#,
        r#"dlq/discard {"to":"soon"}"#,
        r#"dlq/replay {"maxMessagesPerSecond":0}"#,
    ] {
        http.expect(400, &format!("POST {Q}/{line}")).await;
    }
    for (body, count) in [
        (r#"{"dryRun":true}"#, 7),
        (r#"{"lane":"Bad"}"#, 2),
        ("", 5),
        ("", 0),
    ] {
        assert_eq!(
            http.expect(200, &format!("POST {Q}/purge {body}")).await["messages"],
            count
        );
    }
    push(&http, "Bad", 2..3).await;
    assert_eq!(http.expect(200, POP).await["messages"][0]["data"], 2);
}

#[tokio::test]
async fn message_that_is_never_acknowledged_reaches_the_dead_letters() {
    let dir = temp_dir();
    let (_broker, http) = start(&dir).await;
    push(&http, "a", 0..3).await;
    http.expect(200, &format!(r#"PATCH {Q}/controls {{"leaseExpiryLimit":1}}"#))
        .await;
    let groups = [("each", false, "t0"), ("newest", true, "t2")];
    for (group, conflation, _) in groups.repeat(2) {
        let pop = format!("{POP}?leaseSeconds=1&subscriptionMode=all&group={group}&conflation={conflation}");
        http.until(200, "transactionId", &pop).await;
    }
    for (group, _, id) in groups {
        let dead = http
            .until(200, "Lease expired", &format!("GET /api/v1/dlq?group={group}"))
            .await;
        assert_eq!(pick(&dead, "/total /messages/0/transactionId"), json!([1, id]));
    }
    http.until(200, "t1", &format!("{POP}?group=each")).await;
}

#[tokio::test]
async fn bulk_replay_survives_a_kill_and_moves_each_message_once_in_order() {
    let dir = temp_dir();
    let (broker, http) = spawn(&dir).await;
    for lane in ["a", "b", "c"] {
        push(&http, lane, 0..100).await;
        settle(&http, lane, "dlq").await;
    }
    http.expect(200, &format!("POST {Q}/purge")).await;
    let task = task(&http, r#"replay {"maxMessagesPerSecond":200}"#).await;
    push(&http, "late", 0..1).await;
    settle(&http, "late", "dlq").await;
    http.until(200, "dlq:", &format!("GET {Q}/lanes")).await;
    broker.kill();
    let (_broker, http) = spawn(&dir).await;
    assert_eq!(
        http.until(200, r#""done""#, &format!("GET {task}")).await["processed"],
        300
    );
    for lane in ["a", "b", "c"] {
        let popped = http.expect(200, &format!("{POP}/partition/{lane}")).await;
        let numbers = popped["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|message| message["data"].clone());
        assert_eq!(numbers.collect::<Vec<_>>(), Vec::from_iter(0..100));
    }
    assert_eq!(http.expect(200, "GET /api/v1/dlq").await["total"], 1);
}

#[tokio::test]
async fn bulk_tasks_filter_and_stop() {
    let dir = temp_dir();
    let (_broker, http) = start(&dir).await;
    let count = async |mut filter: Value| {
        filter["dryRun"] = json!(true);
        http.expect(200, &format!("POST {Q}/dlq/discard {filter}")).await
    };
    push(&http, "a", 0..200).await;
    settle(&http, "a", "dlq").await;
    let seen = count(json!({})).await;
    push(&http, "a", 200..203).await;
    settle(&http, "a", "dlq").await;
    let newest = http.expect(200, "GET /api/v1/dlq?limit=1").await;
    for (filter, total) in [
        (json!({"to": seen["newestFailedAt"]}), 200),
        (json!({"from": "2999-01-01T00:00Z"}), 0),
        (json!({"error": "Card declined", "lane": "a"}), 2),
        (json!({"error": "Card"}), 0),
        (json!({"errorContains": "CARD"}), 2),
        (json!({"lane": "b"}), 0),
        (json!({"group": "other"}), 0),
        (json!({"ids": [newest["messages"][0]["id"]]}), 1),
        (json!({"ids": []}), 0),
    ] {
        assert_eq!(count(filter.clone()).await["total"], total, "{filter}");
    }
    http.expect(409, &format!(r#"POST {Q}/dlq/discard {{"expectCount":200}}"#))
        .await;
    let slow = r#"discard {"maxMessagesPerSecond":1}"#;
    let first = task(&http, slow).await;
    http.expect(404, &format!("POST {}/cancel", first.replace("/q/", "/other/")))
        .await;
    http.expect(200, &format!("POST {first}/cancel")).await;
    let cancelled = http.until(200, "cancelled", &format!("GET {first}")).await;
    assert_eq!(cancelled["remaining"], count(json!({})).await["total"]);
    task(&http, slow).await;
    http.expect(200, &format!("DELETE {Q}")).await;
    http.until(200, "the queue was deleted", "GET /api/v1/dlq/tasks?queue=q")
        .await;
}
