//! `laneway-client` can set every option that the broker's OpenAPI document gives a queue.

use laneway_client::wire::queues::QueueSettings;
use serde_json::{Value, from_str, json};

use crate::http::Http;
use crate::library_named_jobs::start;

#[tokio::test]
async fn create_for_jobs_takes_every_option_of_a_message_queue() {
    let (_dir, broker, client, cluster) = start().await;
    let http = Http::new(&broker.url, "");
    let dead = http
        .expect(201, r#"POST /v1/queues {"name":"dead","type":"fifo"}"#)
        .await;
    let options = json!({
        "name": "q", "type": "fifo", "visibilityTimeout": 1, "retention": 61, "delay": 3, "maxMessageBytes": 2048,
        "contentBasedDeduplication": true, "dedupScope": "queue", "paused": true, "onExhausted": "deadLetter",
        "redrive": {"deadLetterQueue": dead["id"], "maxReceiveCount": 5},
        "retry": {"delay": 2, "backoff": "fixed", "maxDelay": 4}, "limits": {"maxInFlight": 6},
        "deadLetterOnExpiry": true, "deadLetterOnRetention": true, "encryptionEnabled": false, "expiresAfter": 3600,
        "tags": {"a": "b"}, "sqsAttributes": {"ReceiveMessageWaitTimeSeconds": "7"},
    });
    // The call itself stands for `forJobs`.
    let mut standard = json!({"fairGroups": true, "forJobs": true});
    let document = http.expect(200, "GET /openapi.json").await;
    let fields = document["components"]["schemas"]["QueueRequest"]["properties"]
        .as_object()
        .unwrap();
    for name in fields.keys() {
        assert!(
            options.get(name).or_else(|| standard.get(name)).is_some(),
            "no value for {name}"
        );
    }

    standard.as_object_mut().unwrap().remove("forJobs");
    for (name, given) in [("q", options), ("standard", standard)] {
        let settings: QueueSettings = from_str(&given.to_string()).unwrap();
        cluster
            .message_queue(name)
            .create_for_jobs(&settings)
            .await
            .unwrap();
        let stored: Value = json!(client.message_queue(name).describe().await.unwrap());
        for (field, value) in given.as_object().unwrap() {
            assert_eq!(&stored[field], value, "{field}");
        }
    }
}

#[tokio::test]
async fn lane_queue_settings_keep_every_option() {
    let (_dir, broker, client, _) = start().await;
    let http = Http::new(&broker.url, "");
    let mut configured = http
        .expect(200, r#"POST /api/v1/configure {"queue":"q","options":{}}"#)
        .await;
    let controls = json!(client.lane_controls("q").await.unwrap());
    let options = configured["options"].take().to_string();
    let patch: laneway_client::wire::QueueOptionsPatch<'_> = from_str(&options).unwrap();
    let document = http.expect(200, "GET /openapi.json").await;
    for (schema, known) in [("QueueOptionsPatch", json!(patch)), ("ControlsPatch", controls)] {
        for name in document["components"]["schemas"][schema]["properties"]
            .as_object()
            .unwrap()
            .keys()
        {
            assert!(known.get(name).is_some(), "{schema} lacks {name}");
        }
    }
}
