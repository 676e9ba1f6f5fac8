//! Message queues, also through SQS and webhooks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{column, create_fifo, ctl, nack, pick, receive, send, start};
use crate::broker::{WAIT_MAX, temp_dir};
use crate::cluster::Cluster;
use crate::http::Http;

#[tokio::test(start_paused = true)]
async fn blocked_group_is_retried_released_skipped_and_dead_lettered() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    let retry = json!({"delay": "1h", "backoff": "fixed", "maxDelay": "1h"});
    create_fifo(http, 5, json!({"retry": retry})).await;
    send(http, "a", &["m0", "m1", "m2", "m3", "m4"]).await;
    let failed = nack(http, "f", "Card declined").await;
    let listed = http.expect(200, "GET /v1/lanes/stuck?kind=message&queue=f").await;
    assert_eq!(
        pick(
            &listed["lanes"][0],
            "/lane /state /offset /messageId /attempts /error"
        ),
        json!([
            "a",
            "backoff",
            failed["seq"],
            failed["messageId"],
            1,
            "Card declined"
        ])
    );
    http.run_ctl("lane retry f a", 0, "ended the backoff").await;
    assert_eq!(column(&receive(http, "f", 1, 50).await, "body"), json!(["m0"]));
    http.run_ctl("lane release f a", 0, "released").await;

    let skip = format!("POST /v1/lanes/skip?queue=f&lane=a&offset={}", failed["seq"]);
    http.expect(200, &skip).await;
    http.expect(409, &skip).await;
    http.run_ctl("lane dead-letter f a", 0, "dead-lettered").await;
    assert_eq!(column(&receive(http, "dead", 9, 50).await, "body"), json!(["m1"]));

    let peeked = http.expect(200, "GET /v1/queues/f/messages").await;
    let delete = format!(
        "message delete f {}",
        peeked["messages"][1]["messageId"].as_str().unwrap()
    );
    http.run_ctl(&delete, 0, "deleted 1 message").await;
    http.run_ctl(&delete, 1, "no such message").await;
    assert_eq!(
        column(&receive(http, "f", 9, 50).await, "body"),
        json!(["m2", "m4"])
    );
}

#[tokio::test(start_paused = true)]
async fn message_of_a_standard_queue_is_named_by_its_id() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    http.expect(400, r#"POST /v1/queues {"name":"s","onExhausted":"park"}"#)
        .await;
    let create = r#"POST /v1/queues {"name":"s","retry":{"delay":"1h","backoff":"fixed","maxDelay":"1h"}}"#;
    http.expect(201, create).await;
    http.run_ctl("queues send s job", 0, "").await;
    let failed = nack(http, "s", "No memory").await;
    let id = failed["messageId"].as_str().unwrap();
    http.run_ctl(&format!("message dead-letter s {id}"), 1, "no dead-letter queue")
        .await;
    http.run_ctl(&format!("message retry s {id}"), 0, "ended the backoff")
        .await;
    assert_eq!(column(&receive(http, "s", 1, 50).await, "body"), json!(["job"]));
    http.run_ctl(&format!("message release s {id}"), 0, "released")
        .await;
    http.run_ctl(&format!("message delete s {id}"), 0, "deleted 1 message")
        .await;
    assert_eq!(receive(http, "s", 1, 0).await, json!([]));
}

async fn receive_through_sqs(http: &Http) -> Value {
    let body = json!({"QueueUrl": "f", "VisibilityTimeout": 1, "WaitTimeSeconds": 20});
    let request = (crate::http::client().post(&http.url))
        .header("content-type", "application/x-amz-json-1.0")
        .header("x-amz-target", "AmazonSQS.ReceiveMessage")
        .body(body.to_string());
    let response: Value = request.send().await.unwrap().json().await.unwrap();
    column(&response["Messages"], "Body")
}

#[tokio::test]
async fn group_parks_after_sqs_timeouts_outlasts_a_kill_and_resumes_corrected() {
    let dir = temp_dir();
    let (broker, http) = start(&dir, &[]).await;
    create_fifo(&http, 2, json!({"onExhausted": "park"})).await;
    send(&http, "a", &["m0", "m1"]).await;
    for _ in 0..2 {
        assert_eq!(receive_through_sqs(&http).await, json!(["m0"]));
    }
    http.until(200, r#""parkedLanes":1"#, "GET /v1/lanes/parked")
        .await;
    broker.kill();

    let (_broker, http) = start(&dir, &[]).await;
    send(&http, "b", &["other"]).await;
    assert_eq!(
        column(&receive(&http, "f", 9, 50).await, "body"),
        json!(["other"])
    );
    assert_eq!(receive(&http, "dead", 9, 0).await, json!([]));
    let head = http.expect(200, "GET /v1/lanes/head?queue=f&lane=a").await;
    assert_eq!(
        pick(&head, "/head/state /head/attempts /payload"),
        json!(["parked", 2, "m0"])
    );
    let resume = format!(
        r#"POST /v1/lanes/resume-corrected?queue=f&lane=a&offset={} {{"payload":"fixed"}}"#,
        head["head"]["offset"]
    );
    let (received, _) = tokio::join!(receive(&http, "f", 9, 50), http.expect(200, &resume));
    assert_eq!(column(&received, "body"), json!(["fixed", "m1"]));
    assert_eq!(received[0]["messageId"], head["head"]["messageId"]);
}

/// Answers 500 while `fails` is set, and otherwise reports the last digit of each body. A body must end with
/// its only `!`.
async fn serve_webhook(listener: TcpListener, fails: Arc<AtomicBool>, accepted: mpsc::Sender<u8>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = Vec::new();
        BufReader::new(&mut stream)
            .read_until(b'!', &mut request)
            .await
            .unwrap();
        let status = if fails.load(Ordering::SeqCst) { 500 } else { 200 };
        let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        if status == 200 {
            accepted.send(request[request.len() - 2] - b'0').await.unwrap();
        }
    }
}

#[tokio::test]
async fn failing_webhook_is_retried_now_then_parks_its_group_and_resumes_in_order() {
    let cluster = Cluster::spawn(1).await;
    let http = cluster.admin.clone();
    let retry = json!({"delay": "1h", "backoff": "fixed", "maxDelay": "1h"});
    create_fifo(&http, 2, json!({"onExhausted": "park", "retry": retry})).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = json!({"url": format!("http://{}/", listener.local_addr().unwrap())});
    let (fails, (sender, mut accepted)) = (Arc::new(AtomicBool::new(true)), mpsc::channel(9));
    tokio::spawn(serve_webhook(listener, Arc::clone(&fails), sender));
    let subscription = http
        .expect(201, &format!("POST /v1/queues/f/subscriptions {spec}"))
        .await;
    send(&http, "a", &["0!", "1!", "2!"]).await;

    http.until(200, "backoff", "GET /v1/lanes/stuck").await;
    let id = subscription["id"].as_str().unwrap();
    let retry = format!("queue subscriptions retry f {id}");
    ctl(&http, &retry, 0, "of 1 message");
    let parked = http
        .until(200, r#""parkedLanes":1"#, "GET /v1/lanes/parked")
        .await;
    assert!(parked["groups"][0]["error"].as_str().unwrap().contains("500"));
    fails.store(false, Ordering::SeqCst);
    assert_eq!(
        http.expect(200, "POST /v1/lanes/parked/resume").await["resumed"],
        1
    );
    for expected in 0..3 {
        let next = tokio::time::timeout(WAIT_MAX, accepted.recv()).await;
        assert_eq!(next.unwrap(), Some(expected));
    }
}
