//! Names that a message queue has, on the routes of lane queues, and the reverse.

use serde_json::{Value, json};

use super::{access, assert_error, call, call_with, create};
use crate::broker::Broker;
use crate::client::Answer;

const CHECKED: &str = "laneway-check-kind: 1\r\n";

async fn request(broker: &Broker, headers: &str, method: &str, path: &str, body: &str) -> Answer {
    let mut client = broker.client().await;
    client.send_with(method, path, headers, body).await;
    client.answer(method).await
}

/// A pop, a timer and a push.
async fn use_as_lanes(broker: &Broker, headers: &str, queue: &str) -> [Answer; 3] {
    let timer = json!([{"op": "schedule", "queue": queue, "timerKey": "k", "txn": "t", "delayMs": 3_600_000, "payload": "MQ=="}]);
    let push = json!({"items": [{"queue": queue, "payload": 1}]});
    [
        request(
            broker,
            headers,
            "GET",
            &format!("/api/v1/pop/queue/{queue}?wait=false"),
            "",
        )
        .await,
        request(broker, headers, "POST", "/api/v1/timers", &timer.to_string()).await,
        request(broker, headers, "POST", "/api/v1/push", &push.to_string()).await,
    ]
}

async fn twins(broker: &Broker) -> Value {
    broker.get("/v1/overview").await.expect(200).json()["twins"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_request_without_the_header_creates_a_twin() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "emails"})).await;
    // A pop without the header names a lane queue, but does not create it.
    broker
        .get("/api/v1/pop/queue/emails?wait=false")
        .await
        .expect(204);
    for response in use_as_lanes(&broker, CHECKED, "emails").await {
        assert_eq!(
            (response.status, &response.json()["code"]),
            (409, &json!("wrong_queue_kind"))
        );
        assert!(response.body.contains("is a message queue"), "{response:?}");
    }
    assert_eq!(broker.get("/api/v1/timers/emails/k").await.json()["found"], false);
    let fresh = use_as_lanes(&broker, CHECKED, "orders").await;
    assert_eq!(fresh.map(|response| response.status), [204, 200, 201]);
    assert_eq!(twins(&broker).await, json!([]));
    let is_pointed_out = async |view: &str| {
        let page = broker.get(&format!("/console/views/{view}")).await.expect(200);
        page.body.contains("Two queues, one name.")
    };
    let views = [
        "overview",
        "queue?kind=message&queue=emails",
        "queue?kind=lane&queue=emails",
    ];
    assert!(!is_pointed_out(views[0]).await && !is_pointed_out(views[1]).await);

    let unchecked = use_as_lanes(&broker, "", "emails").await;
    assert_eq!(unchecked.map(|response| response.status), [204, 200, 201]);
    let checked = use_as_lanes(&broker, CHECKED, "emails").await;
    assert!(
        checked.iter().all(|response| response.status < 300),
        "{checked:?}"
    );
    assert_eq!(twins(&broker).await, json!(["emails"]));
    for view in views {
        assert!(is_pointed_out(view).await, "{view}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_to_a_lane_queue_says_what_to_use() {
    let broker = Broker::start().await;
    broker.push_numbers("orders", "a", 0..1).await;
    for (queue, is_lane_queue) in [("orders", true), ("typo", false)] {
        let line = format!("POST /{queue}/messages");
        let response = call(&broker, &line, json!({"messages": [{"body": "x"}]})).await;
        assert_error(&response, 404, "queue_not_found");
        assert_eq!(
            response.body.contains("a lane queue has this name"),
            is_lane_queue
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_learns_no_kind_outside_its_project_and_patterns() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &access::key(node, "default", "operator", None).await;
    let limited = &access::key(node, "default", "operator", Some("own*")).await;
    let foreign = &access::key(node, "a", "operator", None).await;
    call_with(broker, owner, "POST", json!({"name": "emails"}))
        .await
        .expect(201);
    call_with(broker, foreign, "POST", json!({"name": "theirs"}))
        .await
        .expect(201);
    for key in [limited, foreign] {
        let responses = use_as_lanes(broker, &format!("{key}{CHECKED}"), "emails").await;
        assert_eq!(responses.map(|response| response.status), [403; 3]);
    }
    for queue in ["theirs", "orders"] {
        let responses = use_as_lanes(broker, &format!("{owner}{CHECKED}"), queue).await;
        assert_eq!(responses.map(|response| response.status), [204, 200, 201]);
    }
    for (key, status) in [(limited, 403), (foreign, 404)] {
        let response = call_with(broker, key, "POST /orders/receive", json!({}))
            .await
            .expect(status);
        assert!(!response.body.contains("lane queue"), "{response:?}");
    }
}
