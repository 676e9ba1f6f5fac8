//! Clients that do not read their responses cannot take more memory than the budget.

use serde_json::json;

use crate::broker::{Broker, messages};
use crate::metrics::page_with;

const MIB: usize = 1024 * 1024;

async fn push_text(broker: &Broker, count: usize, bytes: usize) {
    let item = json!({"queue": "q", "payload": "x".repeat(bytes)});
    broker.push_items(&vec![item; count].into()).await;
}

#[tokio::test(start_paused = true)]
async fn batches_shrink_to_the_budget_and_skip_nothing() {
    let broker = Broker::custom(|it| it.http.responses_bytes_max = 4 * MIB).await;
    push_text(&broker, 20, 150_000).await;
    let fetch = json!({"entries": [{"queue": "q", "offset": 0, "maxBytes": 8 * MIB}]});
    let fetched = broker.post("/api/v1/fetch", &fetch).await.expect(200).json();
    assert!((1..=4).contains(&fetched["entries"][0]["records"].as_array().unwrap().len()));
    let mut offsets = Vec::new();
    while offsets.len() < 20 {
        let popped = broker.pop("q", "autoAck=true").await;
        assert!((1..=4).contains(&messages(&popped).len()));
        offsets.extend(
            messages(&popped)
                .iter()
                .map(|message| message["offset"].as_u64().unwrap()),
        );
    }
    assert_eq!(offsets, Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn slow_reader_holds_the_budget_until_it_leaves() {
    let broker = Broker::custom(|it| it.http.responses_bytes_max = MIB).await;
    // More than the budget, and more than the socket buffers take.
    push_text(&broker, 1, 7 * MIB).await;
    let mut slow = broker.client().await;
    slow.send_with(
        "GET",
        "/api/v1/pop/queue/q?group=slow&subscriptionMode=all",
        "",
        "",
    )
    .await;
    page_with(
        &broker,
        &["laneway_http_requests_total{verb=\"pop\",status=\"2xx\"} 1"],
    )
    .await;
    let fetch = json!({"entries": [{"queue": "q", "offset": 0}]});
    let rejected = tokio::join!(
        broker.get("/api/v1/pop/queue/q"),
        broker.post("/api/v1/fetch", &fetch),
        broker.get("/api/v1/messages"),
        broker.get("/api/v1/dlq"),
        broker.get("/api/v1/resources/queues/q"),
    );
    for response in <[_; 5]>::from(rejected) {
        assert_eq!(
            (response.status, response.header("retry-after")),
            (429, Some("1"))
        );
    }
    broker.push_numbers("other", "p", 0..1).await;

    drop(slow);
    page_with(&broker, &["laneway_http_response_bytes 0"]).await;
    let popped = broker.pop("q", "").await;
    assert_eq!(popped["messages"][0]["deliveryAttempt"], 1);
    assert_eq!(
        broker.ack(&popped, &messages(&popped), "completed").await[0]["success"],
        true
    );
    assert!(broker.post("/api/v1/fetch", &fetch).await.body.len() > 7 * MIB);
}

#[tokio::test(start_paused = true)]
async fn waiting_long_polls_hold_no_budget() {
    let broker = Broker::custom(|it| it.http.responses_bytes_max = MIB).await;
    broker.push_numbers("q", "p", 0..1).await;
    let (mut pop, mut fetch) = (broker.client().await, broker.client().await);
    pop.send_with("GET", "/api/v1/pop/queue/empty?wait=true", "", "")
        .await;
    let body = r#"{"entries":[{"queue":"q","lane":"p","offset":0}],"minBytes":999,"maxWaitMs":"30s"}"#;
    fetch.send_with("POST", "/api/v1/fetch", "", body).await;
    page_with(
        &broker,
        &[
            "laneway_parked_pops 1",
            "laneway_http_body_bytes 1024",
            "laneway_http_response_bytes 0",
        ],
    )
    .await;
}
