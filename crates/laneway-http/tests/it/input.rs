//! Ordinary variants of requests are understood, and oversized ones are rejected early.

use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use laneway_http::HttpConfig;
use serde_json::json;

use crate::broker::{Broker, ack_item, payloads};
use crate::client::Answer;

async fn broker_with_small_bodies() -> Broker {
    Broker::start_with(HttpConfig {
        body_bytes_max: 256 * 1024,
        ..HttpConfig::default()
    })
    .await
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

async fn push_gzip(broker: &Broker, body: &[u8]) -> Answer {
    let mut client = broker.client().await;
    let headers = format!("content-encoding: GZIP\r\ncontent-length: {}\r\n", body.len());
    client.send_with("POST", "/api/v1/push", &headers, "").await;
    client.write(body).await;
    client.answer("POST").await
}

#[tokio::test(start_paused = true)]
async fn responses_are_not_cacheable() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    for (target, status) in [
        ("pop/queue/q", 200),
        ("pop/queue/q", 204),
        ("dlq", 200),
        ("none", 404),
    ] {
        let response = broker.get(&format!("/api/v1/{target}")).await.expect(status);
        assert_eq!(response.header("cache-control"), Some("no-store"));
    }
}

#[tokio::test(start_paused = true)]
async fn gzip_is_limited_after_decoding() {
    let broker = broker_with_small_bodies().await;
    let body = "\u{feff}{\"items\":[{\"queue\":\"q\",\"payload\":1}]}\r\n";
    let padded = format!("{body}{}", " ".repeat(256 * 1024));
    push_gzip(&broker, &gzip(&padded))
        .await
        .expect_error(413, "payload_too_large");
    let whole = gzip(body);
    push_gzip(&broker, &whole[..whole.len() - 3])
        .await
        .expect_error(400, "bad_body");
    push_gzip(&broker, &whole).await.expect(201);
    assert_eq!(payloads(&broker.pop("q", "").await), [1]);
}

/// The bodies end in a syntax error, which a parser that stops at the limit never reaches.
#[tokio::test(start_paused = true)]
async fn parsing_stops_at_the_limit_plus_one() {
    let (small, large) = (broker_with_small_bodies().await, Broker::start().await);
    let item = r#"{"queue":"q","offset":0,"payload":1},"#;
    let ack = r#"{"transactionId":"","partitionId":""},"#;
    for (broker, route, start, item, limit, status) in [
        (&small, "fetch", r#"{"entries":["#, item, 1024, 400),
        (&small, "partitions/changed", r#"{"entries":["#, item, 1024, 400),
        (&small, "push", r#"{"items":["#, item, 1024, 413),
        (&large, "ack/batch", r#"{"acknowledgments":["#, ack, 262_144, 413),
        (
            &large,
            "transaction",
            r#"{"operations":[{"items":["#,
            "{},",
            262_144,
            413,
        ),
        (
            &large,
            "transaction",
            r#"{"requiredLeases":["#,
            "\"\",",
            262_144,
            413,
        ),
    ] {
        let body = format!("{start}{}!", item.repeat(limit + 1));
        let response = broker
            .request("POST", &format!("/api/v1/{route}"), &body)
            .await
            .expect(status);
        assert!(
            response.body.contains(&format!(" {limit}")),
            "{route}: {response:?}"
        );
    }
    let at_limit = vec![json!({"queue": "q", "payload": 1}); 1024];
    assert_eq!(small.push_items(&at_limit.into()).await.len(), 1024);
}

#[tokio::test(start_paused = true)]
async fn other_spellings_mean_the_same() {
    let broker = Broker::start().await;
    let items = json!({"items": [
        {"queue": "q\r", "lane": 42, "payload": {"lease_time": 1}, "transaction_id": "a"},
        {"queue": "q", "lane": [], "partition": 42, "payload": 2, "transactionId": "a", "transaction_id": "b"},
    ]});
    let pushed = broker.post("//api/v1/push/", &items).await.expect(201).json();
    assert_eq!(pushed[1]["status"], "duplicate", "the documented key wins");
    for query in [
        "group=a&subscriptionMode=ALL&leaseSeconds=-1",
        "consumer_group=b&subscription_mode=Earliest&lease_seconds=5m",
        "group=c%0D&subscriptionFrom=2020-01-01+00:00z&wait=YES&timeout=30s",
    ] {
        let popped = broker.pop("q/partition/42%0D", query).await;
        assert_eq!(payloads(&popped), [json!({"lease_time": 1})], "{query}");
        let extend = format!("/api/v1/lease/{}/extend", popped["leaseId"].as_str().unwrap());
        let longest = broker
            .post(&extend, &json!({"seconds": 9e18}))
            .await
            .expect(200)
            .json();
        let after = broker
            .post(&extend, &json!({"seconds": -0.5}))
            .await
            .expect(200)
            .json();
        let day = |lease: &serde_json::Value| lease["expiresAt"].as_str().unwrap()[..10].to_owned();
        assert_eq!(day(&after), day(&longest), "an extension never shortens");
        let ack = json!({"transaction_id": "a", "partition_id": popped["partitionId"],
            "lease_id": popped["leaseId"], "group": popped["consumerGroup"], "status": "COMPLETED"});
        let acked = broker.post("/api/v1/ack", &ack).await.expect(200);
        assert_eq!(acked.header("laneway-warning"), None);
        assert_eq!(acked.json()[0]["success"], true);
        let again = format!("group={}", popped["consumerGroup"].as_str().unwrap());
        assert!(broker.pop("q", &again).await.is_null());
    }
    let options = json!({"lease_time": "2m", "retentionEnabled": "Yes", "dead_letter_queue": 0});
    let body = json!({"queue": "q", "retry_limit": 9, "options": options});
    let response = broker.post("/api/v1/configure", &body).await.expect(200);
    assert_eq!(response.header("laneway-warning"), None);
    let stored = ["leaseTime", "retryLimit", "retentionEnabled", "deadLetterQueue"]
        .map(|key| response.json()["options"][key].clone());
    assert_eq!(json!(stored), json!([120, 9, true, false]));
}

#[tokio::test(start_paused = true)]
async fn doubtful_input_gets_a_warning() {
    let check =
        |response: Answer, warning: &str| assert_eq!(response.header("laneway-warning"), Some(warning));
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..1).await;
    check(
        broker
            .get("/api/v1/pop/queue/q?group=g&subscriptionMode=oldest")
            .await
            .expect(204),
        r#"unknown subscriptionMode "oldest" was read as new (choices: all, earliest, new, latest)"#,
    );
    let popped = broker.get("/api/v1/pop/queue/q?autoAck=%C3%A9%0D%0Ax:1").await;
    let ack = ack_item(&popped.json()["messages"][0], "done");
    check(
        popped,
        r#"unknown autoAck "?\r\nx:1" was read as false (choices: true, false, yes, no, 1, 0)"#,
    );
    check(
        broker.post("/api/v1/ack", &ack).await,
        r#"unknown status "done" was read as failed (choices: completed, failed, retry, dlq)"#,
    );
    assert_eq!(payloads(&broker.pop("q", "").await), [0]);
    let body = json!({"queue": "q", "options": {"ttl": 5, "maxSize": 9, "retryDelay": 1000}});
    check(
        broker.post("/api/v1/configure", &body).await,
        "stored but not enforced: ttl, maxSize",
    );
}

#[tokio::test(start_paused = true)]
async fn encryption_stays_on_until_a_configure_names_it() {
    let keys = [laneway_node::EncryptionKey([7; 32])];
    let broker = Broker::start_with_keys(&keys).await;
    for (body, is_encrypted) in [
        (json!({"queue": "q"}), false),
        (json!({"queue": "q", "encryptionEnabled": true}), true),
        (json!({"queue": "q", "mode": "merge"}), true),
        (json!({"queue": "q", "options": {"leaseTime": 5}}), true),
        (json!({"queue": "q", "mode": "replace"}), true),
        (json!({"queue": "q", "encryptionEnabled": false}), false),
        (json!({"queue": "q", "encryptionEnabled": true}), true),
        (
            json!({"queue": "q", "options": {"encryptionEnabled": null}}),
            false,
        ),
    ] {
        let response = broker.post("/api/v1/configure", &body).await.expect(200);
        assert_eq!(
            response.json()["options"]["encryptionEnabled"],
            is_encrypted,
            "{body}"
        );
    }
}
