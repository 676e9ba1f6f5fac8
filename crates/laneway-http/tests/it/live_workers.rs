//! `GET /v1/overview/workers`, and the console's view of it.

use serde_json::{Value, json};

use crate::broker::Broker;

async fn call_as(broker: &Broker, worker: &str, method: &str, target: &str, body: &str) -> Value {
    let mut client = broker.client().await;
    let header = format!("x-laneway-worker: {worker}\r\n");
    client.send_with(method, target, &header, body).await;
    client.answer(method).await.expect(200).json()
}

async fn list(broker: &Broker, queue: &str) -> Value {
    let target = format!("/v1/overview/workers?queue={queue}");
    broker.get(&target).await.expect(200).json()
}

fn column(list: &Value, field: &str) -> Value {
    let rows = list["workers"].as_array().unwrap().iter();
    rows.map(|row| row[field].clone()).collect()
}

async fn page(broker: &Broker, view: &str) -> String {
    broker
        .get(&format!("/console/views/{view}"))
        .await
        .expect(200)
        .body
}

async fn create_with_two(broker: &Broker, queue: &str) {
    broker
        .post("/v1/queues", &json!({"name": queue}))
        .await
        .expect(201);
    let messages = json!({"messages": [{"body": "a"}, {"body": "b"}]});
    let path = format!("/v1/queues/{queue}/messages");
    broker.post(&path, &messages).await.expect(201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_says_that_it_has_no_worker_until_one_asks() {
    let broker = Broker::start().await;
    create_with_two(&broker, "q").await;
    let unattended = json!([{"consumerGroup": null, "backlog": 2}]);
    assert_eq!(list(&broker, "q").await["unattended"], unattended);
    assert!(page(&broker, "queue?queue=q").await.contains("No worker."));

    let worker = "id=w&host=%3Cb%3E%FF%0A+b%C3%BCro&pid=7&concurrency=4";
    let received = call_as(&broker, worker, "POST", "/v1/queues/q/receive", "{}").await;
    let release = json!({"receipts": [received["messages"][0]["receipt"]]});
    broker.post("/v1/queues/q/release", &release).await.expect(200);
    let found = list(&broker, "q").await;
    assert_eq!(found["unattended"], json!([]));
    assert_eq!(column(&found, "host"), json!(["<b>\u{fffd}\n büro"]));
    assert_eq!(column(&found, "concurrency"), json!([4]));
    let html = page(&broker, "queue?queue=q&tab=workers").await;
    assert!(html.contains("&lt;b&gt;") && !html.contains("<b>"), "{html}");
    assert!(
        html.contains("Process 7") && !html.contains("No worker."),
        "{html}"
    );

    // The workers of a deleted queue are not those of its successor.
    assert!(broker.request("DELETE", "/v1/queues/q", "").await.status < 300);
    broker.get("/v1/overview/workers?queue=q").await.expect(404);
    create_with_two(&broker, "q").await;
    assert_eq!(list(&broker, "q").await["unattended"], unattended);
}

#[tokio::test(start_paused = true)]
async fn malformed_or_long_header_never_fails_a_receive() {
    let broker = Broker::start().await;
    create_with_two(&broker, "q").await;
    let long = format!("id={0}&host={0}&pid=-1&concurrency=x", "%C3%BC".repeat(300));
    for header in ["", "%%%&&==", "host=nameless", &long] {
        call_as(&broker, header, "POST", "/v1/queues/q/receive", "{}").await;
    }
    let found = list(&broker, "q").await;
    assert_eq!(column(&found, "id"), json!([null, "ü".repeat(32)]));
    assert_eq!(column(&found, "host"), json!([null, "ü".repeat(127)]));
    assert_eq!(column(&found, "pid"), json!([null, null]));
}

#[tokio::test(start_paused = true)]
async fn each_consumer_group_needs_its_own_worker() {
    let broker = Broker::start().await;
    broker.push_numbers("shop.orders", "a", 0..2).await;
    let unattended = async || list(&broker, "shop.orders").await["unattended"].take();
    assert_eq!(unattended().await, json!([{"consumerGroup": null, "backlog": 2}]));
    for group in ["billing", "audit"] {
        let query = format!("consumerGroup={group}&subscriptionMode=all&autoAck=true&batch=1");
        broker.pop("shop.orders", &query).await;
    }
    assert_eq!(unattended().await, json!([]));

    // The list is soft state, so a restart leaves both groups without a worker.
    let broker = broker.restart().await;
    let pop = "/api/v1/pop?namespace=shop&consumerGroup=billing&subscriptionMode=all&autoAck=true";
    broker
        .until("/v1/overview/workers?queue=shop.orders", |found| {
            found["unattended"][1].is_object()
        })
        .await;
    assert!(broker.get(pop).await.status < 300);
    broker.push_numbers("shop.orders", "a", 2..3).await;
    let found = list(&broker, "shop.orders").await;
    assert_eq!(column(&found, "consumerGroup"), json!(["billing"]));
    assert_eq!(
        found["unattended"],
        json!([{"consumerGroup": "audit", "backlog": 2}])
    );
}

#[tokio::test(start_paused = true)]
async fn renewals_count_at_any_node_and_a_stopped_node_is_named() {
    let (first, mut others) = Broker::start_three().await;
    create_with_two(&first, "jobs").await;
    first.push_numbers("orders", "a", 0..1).await;
    let received = call_as(&first, "id=a", "POST", "/v1/queues/jobs/receive", "{}").await;
    let pop = "/api/v1/pop/queue/orders?consumerGroup=g&subscriptionMode=all&wait=true";
    let popped = call_as(&first, "id=a", "GET", pop, "").await;

    let change = json!({"receipt": received["messages"][0]["receipt"], "visibilityTimeout": 60});
    let body = json!({"receipts": [change]}).to_string();
    let extend = format!("/api/v1/lease/{}/extend", popped["leaseId"].as_str().unwrap());
    // Reading the list brings that node's catalog up to date.
    list(&others[0], "orders").await;
    for id in ["a", "b"] {
        let worker = format!("id={id}&queue=orders&group=g");
        call_as(&others[0], &worker, "POST", "/v1/queues/jobs/visibility", &body).await;
        call_as(&others[0], &worker, "POST", &extend, "{}").await;
    }
    for queue in ["jobs", "orders"] {
        let is_whole = |found: &Value| found["total"] == 2 && found["missingNodes"] == json!([]);
        others[1]
            .until(&format!("/v1/overview/workers?queue={queue}"), is_whole)
            .await;
    }

    others.remove(0).stop().await;
    let lacks_node = |found: &Value| found["missingNodes"] == json!([2]) && found["total"] == 1;
    first.until("/v1/overview/workers?queue=jobs", lacks_node).await;
}
