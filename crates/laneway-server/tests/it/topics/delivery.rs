//! Fan-out, backlogs and undeliverable copies.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::ops::Range;

use serde_json::{Value, json};

use super::{Cluster, column};
use crate::broker::{eventually, occurrences};

pub(super) fn numbered(numbers: Range<u32>) -> Value {
    let message = |n: u32| json!({"body": n.to_string(), "groupId": "g", "dedupId": n.to_string()});
    numbers.map(message).collect()
}

fn numbers(messages: &[Value]) -> Vec<u32> {
    let bodies = column(messages, "body").into_iter();
    bodies.map(|body| body.parse().unwrap()).collect()
}

/// Answers the next request, whose body must end with its only `!`, and returns it in lower case.
pub(super) fn answer(listener: &TcpListener, status: u16) -> String {
    let (mut stream, _) = eventually(|| listener.accept().ok());
    stream.set_nonblocking(false).unwrap();
    let mut request = Vec::new();
    BufReader::new(&stream).read_until(b'!', &mut request).unwrap();
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
    )
    .unwrap();
    String::from_utf8(request).unwrap().to_lowercase()
}

#[tokio::test(start_paused = true)]
async fn publish_through_another_node_reaches_the_matching_queues_once() {
    let cluster = Cluster::simulate(3).await;
    cluster.create_topic("t", &["all", "red", "big"]).await;
    let all = cluster.subscribe("t", json!({"queue": "all"})).await;
    let red = json!({"queue": "red", "raw": true, "filter": {"colour": ["red"]}});
    cluster.subscribe("t", red).await;
    let filter = json!({"size": [{"numeric": [">", 5]}]});
    let big = json!({"queue": "big", "raw": true, "filter": filter, "filterScope": "body"});
    cluster.subscribe("t", big).await;

    let messages = json!({"messages": [
        {"body": "a \"rose\"", "subject": "s", "attributes": {"colour": "red"}},
        {"body": ""},
        {"body": r#"{"size":6}"#},
    ]});
    let mut responses = Vec::new();
    for admin in &cluster.admins[1..] {
        let mut admin = admin.clone();
        admin.idempotency_key = Some("k");
        responses.push(
            admin
                .until(201, "", &format!("POST /v1/topics/t/messages {messages}"))
                .await,
        );
    }
    assert_eq!(responses[0], responses[1]);
    let results = &responses[0]["messages"];
    assert_eq!(results[1]["error"]["code"], "invalid_request");

    let red = cluster.receive("red", 1).await;
    assert_eq!(column(&red, "body"), ["a \"rose\""]);
    assert_eq!(red[0]["attributes"], json!({"colour": "red"}));
    assert_eq!(
        column(&cluster.receive("big", 1).await, "body"),
        [r#"{"size":6}"#]
    );
    let received = cluster.receive("all", 2).await;
    let parse = |body| serde_json::from_str::<Value>(body).unwrap();
    let mut envelopes = column(&received, "body").into_iter().map(parse);
    let envelope = envelopes.find(|envelope| envelope["Subject"] == "s").unwrap();
    assert_eq!(envelope["MessageId"], results[0]["messageId"]);
    assert_eq!(envelope["Message"], "a \"rose\"");
    assert_eq!(
        envelope["MessageAttributes"],
        json!({"colour": {"Type": "String", "Value": "red"}})
    );
    let arn = format!(
        "arn:aws:sns:us-east-1:000000000000:t:{}",
        all.rsplit('/').next().unwrap()
    );
    assert!(
        envelope["UnsubscribeURL"].as_str().unwrap().ends_with(&arn),
        "{envelope}"
    );
    cluster.await_total("laneway_topic_delivered_total", 4).await;
}

#[tokio::test(start_paused = true)]
async fn fifo_topic_deduplicates_without_subscribers() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t.fifo", &["q.fifo"]).await;
    let first = cluster.publish("t.fifo", numbered(0..1)).await;
    cluster
        .subscribe("t.fifo", json!({"queue": "q.fifo", "raw": true}))
        .await;
    let mut messages = numbered(0..2);
    messages[0]["groupId"] = json!("another");
    let second = cluster.publish("t.fifo", messages).await;
    assert_eq!(second[0]["duplicate"], true);
    assert_eq!(second[0]["messageId"], first[0]["messageId"]);
    assert!(second[1]["seq"].as_u64() > first[0]["seq"].as_u64());
    assert_eq!(numbers(&cluster.receive("q.fifo", 1).await), [1]);
    cluster.await_total("laneway_topic_published_total", 2).await;
}

#[tokio::test(start_paused = true)]
async fn standard_topic_drops_a_repeated_dedup_id_of_its_own() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t", &["q"]).await;
    cluster.admin.expect(201, r#"POST /v1/topics {"name":"u"}"#).await;
    cluster.publish("t", numbered(0..1)).await;
    for topic in ["t", "u"] {
        cluster.subscribe(topic, json!({"queue": "q", "raw": true})).await;
    }
    let first = cluster.publish("t", numbered(0..2)).await;
    let second = cluster.publish("t", numbered(1..3)).await;
    let other = cluster.publish("u", numbered(1..2)).await;
    let results = [&first[0], &first[1], &second[0], &second[1], &other[0]];
    assert_eq!(
        results.map(|result| result["duplicate"] == true),
        [true, false, true, false, false]
    );
    assert_eq!(second[0]["messageId"], first[1]["messageId"]);
    let mut received = numbers(&cluster.receive("q", 3).await);
    received.sort_unstable();
    assert_eq!(received, [1, 1, 2]);
    cluster.await_total("laneway_topic_published_total", 4).await;
}

#[tokio::test]
async fn full_fifo_queue_delays_no_other_and_catches_up_in_order_after_a_crash() {
    let mut cluster = Cluster::spawn(1).await;
    cluster.create_topic("t.fifo", &["ok.fifo", "full.fifo"]).await;
    cluster
        .subscribe("t.fifo", json!({"queue": "ok.fifo", "raw": true}))
        .await;
    let full = cluster
        .subscribe("t.fifo", json!({"queue": "full.fifo", "raw": true}))
        .await;
    // The project's only lane is that of the group in `ok.fifo`, so the other queue can take nothing.
    let admin = &cluster.admin;
    let send = json!({"messages": numbered(0..1)});
    admin
        .expect(201, &format!("POST /v1/queues/ok.fifo/messages {send}"))
        .await;
    admin.expect(200, r#"PATCH /v1/quotas/default {"lanes":1}"#).await;
    for start in (1..150).step_by(50) {
        cluster.publish("t.fifo", numbered(start..start + 50)).await;
    }
    admin
        .until(200, r#""visible":151"#, "GET /v1/queues/ok.fifo")
        .await;
    admin.until(200, r#""backlog":150"#, &format!("GET {full}")).await;
    admin.until(200, "lanes quota", &format!("GET {full}")).await;
    let page = cluster.metrics(0, "detailed").await;
    let is_backlog = |line: &str| line.starts_with("laneway_topic_backlog{") && line.ends_with(" 150");
    assert!(page.lines().any(is_backlog), "{page}");

    cluster.crash_and_restart().await;
    let admin = &cluster.admin;
    admin
        .until(200, "", r#"PATCH /v1/quotas/default {"lanes":null}"#)
        .await;
    for start in (151..200).step_by(10) {
        cluster.publish("t.fifo", numbered(start..start + 10)).await;
    }
    assert_eq!(
        numbers(&cluster.receive("full.fifo", 200).await),
        Vec::from_iter(1..=200)
    );
    assert_eq!(
        numbers(&cluster.receive("ok.fifo", 201).await),
        Vec::from_iter(0..=200)
    );
    admin.until(200, r#""backlog":0"#, &format!("GET {full}")).await;
}

#[tokio::test]
async fn copies_for_a_missing_queue_are_dead_lettered() {
    let cluster = Cluster::start(1).await;
    cluster
        .create_topic("t", &["q", "dead", "gone", "lost", "picky"])
        .await;
    let kept = json!({"queue": "gone", "raw": true, "deadLetterQueue": "dead"});
    let kept = cluster.subscribe("t", kept).await;
    cluster.subscribe("t", json!({"queue": "lost"})).await;
    cluster.subscribe("t", json!({"queue": "q", "raw": true})).await;
    cluster
        .subscribe("t", json!({"queue": "picky", "filter": {"a": ["b"]}}))
        .await;
    for queue in ["gone", "lost"] {
        cluster
            .admin
            .expect(204, &format!("DELETE /v1/queues/{queue}"))
            .await;
    }
    cluster.publish("t", json!([{"body": "a"}])).await;
    for queue in ["q", "dead"] {
        assert_eq!(column(&cluster.receive(queue, 1).await, "body"), ["a"]);
    }
    cluster
        .await_total(r#"laneway_topic_failed_total{result="dead_lettered"}"#, 2)
        .await;
    cluster.await_total("laneway_topic_filtered_total", 1).await;
    cluster
        .admin
        .until(200, "queue gone: ", &format!("GET {kept}"))
        .await;
    cluster.brokers[0].wait_for_log("topic delivery failed");
}

#[tokio::test]
async fn url_is_retried_as_its_policy_says() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["dead"]).await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let spec =
        json!({"url": url, "raw": true, "retry": {"retries": 1, "delay": 1}, "deadLetterQueue": "dead"});
    let path = cluster.subscribe("t", spec).await;

    let results = cluster.publish("t", json!([{"body": "first!"}])).await;
    let request = answer(&listener, 500);
    for line in [
        "x-amz-sns-message-type: notification",
        "x-amz-sns-rawdelivery: true",
        &format!(
            "x-amz-sns-message-id: {}",
            results[0]["messageId"].as_str().unwrap()
        ),
    ] {
        assert!(request.lines().any(|sent| sent == line), "{request}");
    }
    assert_eq!(answer(&listener, 204), request);

    cluster.publish("t", json!([{"body": "second!"}])).await;
    for _ in 0..2 {
        assert!(answer(&listener, 500).ends_with("second!"));
    }
    assert_eq!(column(&cluster.receive("dead", 1).await, "body"), ["second!"]);
    cluster.await_total("laneway_topic_delivered_total", 1).await;
    cluster
        .admin
        .until(200, "status 500", &format!("GET {path}"))
        .await;
}

#[tokio::test]
async fn message_for_an_encrypted_queue_is_never_stored_in_plain_text() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["plain", "dead"]).await;
    let queue = r#"POST /v1/queues {"name":"sealed","encryptionEnabled":true,"maxMessageBytes":1024}"#;
    cluster.admin.expect(201, queue).await;
    for (queue, body) in [("sealed", "a secret text"), ("plain", "a public text")] {
        cluster
            .subscribe(
                "t",
                json!({"queue": queue, "raw": true, "filter": {"to": [queue]}, "deadLetterQueue": "dead"}),
            )
            .await;
        cluster
            .publish("t", json!([{"body": body, "attributes": {"to": queue}}]))
            .await;
        assert_eq!(column(&cluster.receive(queue, 1).await, "body"), [body]);
    }
    let too_large = "a secret text".repeat(100);
    let message = json!({"body": too_large, "attributes": {"to": "sealed"}});
    cluster.publish("t", json!([message])).await;
    assert_eq!(column(&cluster.receive("dead", 1).await, "body"), [too_large]);
    assert!(occurrences(cluster.dir(), "a public text") > 0);
    assert_eq!(occurrences(cluster.dir(), "a secret text"), 0);
}

#[tokio::test]
async fn envelope_for_a_url_names_the_project_of_its_topic() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &[]).await;
    let key = r#"POST /v1/keys {"name":"k","roles":["admin"],"project":"shop"}"#;
    let key = cluster.admin.expect(201, key).await;
    let shop = cluster.admin.with_token(key["token"].as_str().unwrap());
    shop.expect(201, r#"POST /v1/topics {"name":"t"}"#).await;
    for (admin, project) in [(&cluster.admin, "default"), (&shop, "shop")] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let url = json!({"url": format!("http://{}/", listener.local_addr().unwrap())});
        admin
            .expect(201, &format!("POST /v1/topics/t/subscriptions {url}"))
            .await;
        admin
            .expect(201, r#"POST /v1/topics/t/messages {"messages":[{"body":"x"}]}"#)
            .await;
        let (stream, _) = eventually(|| listener.accept().ok());
        stream.set_nonblocking(false).unwrap();
        let mut request = Vec::new();
        BufReader::new(&stream).read_until(b'}', &mut request).unwrap();
        let request = String::from_utf8(request).unwrap();
        let envelope: Value = serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(envelope["Project"], project);
        assert!(envelope["ProjectSignature"].is_string(), "{envelope}");
    }
}
