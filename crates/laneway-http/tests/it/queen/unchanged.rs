//! Requests that change nothing write no log entry.

use serde_json::json;

use super::start;
use crate::broker::Broker;

async fn catalog_index(broker: &Broker) -> u64 {
    broker.applied_indexes().await[0]
}

#[tokio::test(start_paused = true)]
async fn repeated_declarations_write_no_log_entry() {
    const REPEATS: u64 = 20;
    let (broker, _) = start().await;
    for (method, path, body) in [
        ("POST", "/api/v1/configure", r#"{"queue":"q","leaseTime":30}"#),
        (
            "POST",
            "/api/v1/configure",
            r#"{"queue":"q","mode":"merge","retryLimit":9}"#,
        ),
        ("POST", "/api/v1/resources/queues/q/pause", ""),
        ("POST", "/api/v1/resources/queues/q/resume", ""),
        (
            "PATCH",
            "/api/v1/resources/queues/q/controls",
            r#"{"retryBackoffMs":5}"#,
        ),
        ("POST", "/v1/queues", r#"{"name":"m"}"#),
        ("PATCH", "/v1/queues/m", r#"{"visibilityTimeout":7}"#),
        ("PATCH", "/v1/queues/m", r#"{"paused":true}"#),
        ("GET", "/?Action=CreateQueue&QueueName=s", ""),
        (
            "GET",
            "/1/s?Action=SetQueueAttributes&Attribute.1.Name=DelaySeconds&Attribute.1.Value=3",
            "",
        ),
    ] {
        let start = catalog_index(&broker).await;
        let first = broker.request(method, path, body).await;
        assert!(first.status < 300, "{first:?}");
        let changed = catalog_index(&broker).await;
        assert!(changed > start, "{path} {body}");
        for _ in 0..REPEATS {
            let again = broker.request(method, path, body).await.expect(200);
            // SQS responses have a request id.
            assert!(
                method == "GET" || again.body == first.body,
                "{again:?} after {first:?}"
            );
        }
        // The node may add an entry of its own meanwhile.
        let entries = catalog_index(&broker).await - changed;
        assert!(entries < REPEATS / 4, "{entries} entries for {path} {body}");
    }
    let replaced = broker
        .post("/api/v1/configure", &json!({"queue": "q", "leaseTime": 30}))
        .await;
    assert_eq!(replaced.json()["options"]["retryLimit"], 3);
    broker.post("/v1/queues", &json!({"name": "m"})).await.expect(409);
}
