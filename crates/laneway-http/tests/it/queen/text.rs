//! Text that a client cut in the middle of a surrogate pair.

use serde_json::{Value, json};

use crate::broker::{Broker, ack_item};

/// serde_json cannot write half a pair, so `HALF` stands for one.
async fn post(broker: &Broker, path: &str, body: Value) -> crate::client::Answer {
    broker
        .request("POST", path, &body.to_string().replace("HALF", r"\ud83d"))
        .await
}

#[tokio::test(start_paused = true)]
async fn cut_error_text_is_recorded_on_lane_queues() {
    let broker = Broker::start().await;
    broker
        .post("/api/v1/configure", &json!({"queue": "q", "retryLimit": 0}))
        .await
        .expect(200);
    broker.push_numbers("q", "p", 0..3).await;
    for path in ["/api/v1/ack", "/api/v1/ack/batch", "/api/v1/transaction"] {
        let mut item = ack_item(&broker.pop("q", "batch=1").await["messages"][0], "failed");
        (item["error"], item["type"]) = (json!("cut HALF"), json!("ack"));
        let body = match path {
            "/api/v1/ack" => item,
            "/api/v1/ack/batch" => json!({"acknowledgments": [item]}),
            _ => json!({"operations": [item]}),
        };
        post(&broker, path, body).await.expect(200);
    }
    let letters = broker.get("/api/v1/dlq").await.json()["messages"].take();
    let reasons: Vec<_> = letters
        .as_array()
        .unwrap()
        .iter()
        .map(|row| &row["errorMessage"])
        .collect();
    assert_eq!(reasons, ["cut \u{fffd}"; 3]);
    let filter = json!({"error": "cut HALF", "errorContains": "HALF", "dryRun": true});
    let count = post(&broker, "/api/v1/resources/queues/q/dlq/discard", filter).await;
    assert_eq!(count.expect(200).json()["total"], 3);

    let trace = json!({"transactionId": "t0", "partitionId": letters[0]["partitionId"], "eventType": "HALF", "traceNames": ["n"]});
    post(&broker, "/api/v1/traces", trace).await.expect(201);
    assert_eq!(
        broker.get("/api/v1/traces/by-name/n").await.json()["traces"][0]["eventType"],
        "\u{fffd}"
    );
}

#[tokio::test(start_paused = true)]
async fn cut_error_text_is_recorded_on_message_queues() {
    let broker = Broker::start().await;
    post(&broker, "/v1/queues", json!({"name": "q"}))
        .await
        .expect(201);
    post(
        &broker,
        "/v1/queues/q/messages",
        json!({"messages": [{"body": "a"}]}),
    )
    .await
    .expect(201);
    let received = post(&broker, "/v1/queues/q/receive", json!({})).await.json();
    let nack = json!({"receipt": received["messages"][0]["receipt"], "error": "cut HALF", "delay": 0});
    post(&broker, "/v1/queues/q/nack", json!({"receipts": [nack]}))
        .await
        .expect(200);
    let peeked = broker.get("/v1/queues/q/messages").await.json();
    assert_eq!(peeked["messages"][0]["lastError"], "cut \u{fffd}");
}

#[tokio::test(start_paused = true)]
async fn cut_id_is_rejected_by_name() {
    let broker = Broker::start().await;
    let push = json!({"items": [{"queue": "q", "payload": 1, "transactionId": "HALF"}]});
    let error = post(&broker, "/api/v1/push", push)
        .await
        .expect_error(400, "bad_body");
    assert!(
        error
            .body
            .contains("items[0].transactionId: the string has half of a surrogate pair"),
        "{error:?}"
    );
}
