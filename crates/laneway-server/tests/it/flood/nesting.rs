//! Input that makes a parser recurse is refused, and the process goes on.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker::{Broker, output, temp_dir};
use crate::http::{Http, client};
use crate::tyo;

const RESERVED: &str = "a key must not begin with $serde_json::private::";

/// Also opens the tyo-mq port.
async fn start() -> (TempDir, Broker, Http) {
    let dir = temp_dir();
    let node = Broker::start_on(&dir.path().join("data"), &[], "[tyo]\nlisten = '127.0.0.1:0'");
    let http = Http::ready(&node.url, "").await;
    (dir, node, http)
}

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

/// About 127 kB that hide 12,000 levels.
fn hidden_nesting() -> String {
    hidden_layers(100)
}

/// Each layer is a string that serde_json would parse with a new recursion limit (RUSTSEC-2026-0650).
fn hidden_layers(layers: usize) -> String {
    let (open, close) = ("[".repeat(120), "]".repeat(120));
    let text = (0..layers).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{open}{{"$serde_json::private::RawValue":"{inner}"}}{close}"#)
    });
    format!(r#"{{"kind":"wanted","more":{text}}}"#)
}

async fn post(http: &Http, path: &str, header: (&str, &str), body: &str) -> (u16, String) {
    let request = client().post(format!("{}{path}", http.url));
    let request = request.header(header.0, header.1).body(body.to_owned());
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

async fn sqs(http: &Http, action: &str, body: &str) -> (u16, String) {
    post(http, "/", ("x-amz-target", &format!("AmazonSQS.{action}")), body).await
}

#[track_caller]
fn assert_refused((status, body): (u16, impl ToString), expected_status: u16, cause: &str) {
    let body = body.to_string();
    assert!(
        status == expected_status && body.contains(cause),
        "{status} {body:.300}"
    );
}

async fn subscribe(http: &Http, subscriptions: &[Value]) {
    http.until(201, "", r#"POST /v1/topics {"name":"t"}"#).await;
    http.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    for subscription in subscriptions {
        let line = format!("POST /v1/topics/t/subscriptions {subscription}");
        http.until(201, "", &line).await;
    }
}

#[tokio::test]
async fn body_that_a_filter_cannot_read_matches_nothing() {
    let (_dir, _node, http) = start().await;
    let filter = json!({"kind": ["wanted"]});
    let subscription = json!({"queue": "q", "raw": true, "filter": filter, "filterScope": "body"});
    subscribe(&http, &[subscription]).await;
    let at_depth = |depth: usize| format!(r#"{{"kind":"wanted","more":{}}}"#, nested(depth - 1));
    for body in [hidden_nesting(), at_depth(100_000), at_depth(128), at_depth(127)] {
        let messages = json!({"messages": [{"body": body}]});
        http.until(201, "", &format!("POST /v1/topics/t/messages {messages}"))
            .await;
    }
    let receive = r#"POST /v1/queues/q/receive {"maxMessages":10,"waitTime":1}"#;
    let received = http.until(200, "wanted", receive).await;
    assert_eq!(received["messages"].as_array().unwrap().len(), 1);
    assert_eq!(received["messages"][0]["body"], at_depth(127));

    for (filter, cause) in [
        (hidden_nesting(), RESERVED),
        (format!(r#"{{"a":{}}}"#, nested(5_000)), "recursion limit"),
    ] {
        let line = format!(r#"POST /v1/topics/t/subscriptions {{"queue":"q","filter":{filter}}}"#);
        assert_refused(http.send(&line).await, 400, cause);
    }
}

#[tokio::test]
async fn long_headers_are_refused_before_they_are_parsed() {
    let (_dir, _node, http) = start().await;
    // The origin of such a URL was found by recursion (RUSTSEC-2026-0592).
    let url = |levels: usize| "blob:".repeat(levels) + "http://localhost";
    for name in ["origin", "referer", "host"] {
        let response = post(&http, "/v1/queues", (name, &url(10_000)), "").await;
        assert_refused(response, 431, &format!("{name} can have at most 4096 bytes"));
    }
    let response = post(&http, "/v1/queues", ("origin", &url(800)), "").await;
    assert_refused(response, 403, "cross-origin");
    let response = post(&http, "/v1/queues", ("cookie", &"x".repeat(65_537)), "").await;
    assert_refused(response, 431, "cookie can have at most 65536 bytes");
    let (cookie, queue) = ("x".repeat(65_536), r#"{"name":"q"}"#);
    assert_eq!(post(&http, "/v1/queues", ("cookie", &cookie), queue).await.0, 201);
}

#[tokio::test]
async fn sqs_refuses_deep_requests_and_policies_but_not_deep_message_bodies() {
    let (_dir, _node, http) = start().await;
    assert_refused(sqs(&http, "ListQueues", &hidden_nesting()).await, 400, RESERVED);
    let deep = format!(r#"{{"a":{}}}"#, nested(5_000));
    assert_refused(sqs(&http, "ListQueues", &deep).await, 400, "127 levels");
    let create = json!({"QueueName": "q", "Attributes": {"RedrivePolicy": nested(128)}});
    let response = sqs(&http, "CreateQueue", &create.to_string()).await;
    assert_refused(response, 400, "127 levels");

    http.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    let url = format!("{}/000000000000/q", http.url);
    for body in [hidden_nesting(), nested(100_000)] {
        let send = json!({"QueueUrl": url, "MessageBody": body});
        assert_eq!(sqs(&http, "SendMessage", &send.to_string()).await.0, 200);
        let receive = json!({"QueueUrl": url, "WaitTimeSeconds": 20});
        let (_, received) = sqs(&http, "ReceiveMessage", &receive.to_string()).await;
        let received: Value = serde_json::from_str(&received).unwrap();
        assert_eq!(received["Messages"][0]["Body"], body);
    }
}

#[tokio::test]
async fn payload_may_nest_up_to_the_limit_of_a_request() {
    let (_dir, _node, http) = start().await;
    let push =
        |payload: &str| format!(r#"POST /api/v1/push {{"items":[{{"queue":"l","payload":{payload}}}]}}"#);
    assert_refused(http.send(&push(&hidden_nesting())).await, 400, RESERVED);
    assert_refused(http.send(&push(&nested(131_070))).await, 400, "131072 levels");
    let bare_array = format!("POST /api/v1/kv {}", nested(131_073));
    assert_refused(http.send(&bare_array).await, 400, "131072 levels");

    let deepest = nested(131_069);
    http.until(201, "", &push(&deepest)).await;
    assert!(
        http.page("/api/v1/pop/queue/l?wait=true")
            .await
            .contains(&deepest)
    );
}

#[tokio::test]
async fn topic_gives_a_lane_a_body_beyond_the_bounds_as_a_string() {
    let (_dir, _node, http) = start().await;
    http.until(200, "", r#"POST /api/v1/configure {"queue":"l"}"#)
        .await;
    subscribe(&http, &[json!({"laneQueue": "l", "raw": true})]).await;
    let messages = json!({"messages": [{"body": hidden_nesting()}]});
    http.until(201, "", &format!("POST /v1/topics/t/messages {messages}"))
        .await;
    let popped = http.expect(200, "GET /api/v1/pop/queue/l?wait=true").await;
    assert_eq!(popped["messages"][0]["data"], hidden_nesting());
}

#[tokio::test]
async fn tyo_refuses_deep_events() {
    let (_dir, node, _) = start().await;
    let mut socket = tyo::connect(&node);
    let command = |body: &str| format!(r#"{{"body":{body}}}"#);
    // A payload may be a string that holds the object.
    for (event, payload, cause) in [
        ("PRODUCE", hidden_nesting(), RESERVED),
        ("AUTH_MANAGEMENT_COMMAND", command(&hidden_layers(60)), RESERVED),
        ("AUTH_MANAGEMENT_COMMAND", command(&nested(5_000)), "127 levels"),
        (
            "PRODUCE",
            format!(r#"{{"message":{}}}"#, nested(131_072)),
            "131072 levels",
        ),
        (
            "PRODUCER",
            r#"{"name":"$serde_json::private::RawValue"}"#.to_owned(),
            "Incorrect producer's name",
        ),
    ] {
        let response = socket.call(event, &payload.into()).to_string();
        assert!(response.contains(cause), "{event}: {response:.300}");
    }
    socket.confirm("PRODUCE", &tyo::message(0));
}

#[test]
fn deep_configuration_file_is_an_ordinary_error() {
    let dir = temp_dir();
    let file = dir.path().join("node.toml");
    fs::write(&file, format!("listen = {}", nested(20_000))).unwrap();
    let output = output(&["check-config", file.to_str().unwrap()]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code().is_some_and(|code| code != 0),
        "{errors:.300}"
    );
    assert!(errors.contains("recurs"), "{errors:.300}");
}
