//! The console's views of job controls, schedules and topics.

use laneway_node::access::{KeySpec, Principal};
use serde_json::{Value, json};

use crate::broker::Broker;

async fn check_views(broker: &Broker, views: &[(&str, &str)]) {
    for (view, shown) in views {
        let answer = broker.get(&format!("/console/views/{view}")).await;
        let html = answer.expect(200).body;
        assert!(html.contains(shown) && !html.contains("<b>"), "{view}: {html}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_says_why_it_waits() {
    let broker = Broker::start().await;
    let post = async |path: &str, body| broker.post(path, &body).await.json();
    post(
        "/v1/queues",
        json!({"name": "jobs", "visibilityTimeout": 3600, "limits": {"maxInFlight": 1}}),
    )
    .await;
    let send = async |message: Value| post("/v1/queues/jobs/messages", json!({"messages": [message]})).await;
    send(json!({"body": "first", "uniqueKey": "<b>key"})).await;
    let received = post("/v1/queues/jobs/receive", json!({"waitTime": 20})).await;
    assert_eq!(received["messages"][0]["body"], "first");
    send(json!({"body": "next", "uniqueKey": "<b>key", "onDuplicate": "replace"})).await;
    send(json!({"body": "urgent", "priority": 9})).await;
    send(json!({"body": "plain"})).await;
    send(json!({"body": "later", "delay": 86_400})).await;
    check_views(
        &broker,
        &[
            ("queue?queue=jobs", "<dd>&lt;b&gt;key</dd>"),
            ("queue?queue=jobs", "An earlier message with its unique key"),
            ("queue?queue=jobs", "It waits for the in-flight limit."),
            ("queue?queue=jobs", "Messages of a higher priority go first."),
            ("queue?queue=jobs", "It is not due yet."),
            ("queue?queue=jobs&tab=limits", ">Throttling<"),
            ("queue?queue=jobs&tab=limits", ">Priority 9<"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ready_job_says_that_no_worker_serves_it() {
    let broker = Broker::start().await;
    let post = async |path: &str, body| broker.post(path, &body).await.json();
    post("/v1/queues", json!({"name": "q"})).await;
    let job = json!({"body": "a", "keep": "1h"});
    let sent = post("/v1/queues/q/messages", json!({"messages": [job, job]})).await;
    let page = format!("job?id={}", sent["messages"][1]["jobId"].as_str().unwrap());
    let workers = "/v1/overview/workers?queue=q";
    broker
        .until(workers, |all| all["unattended"][0].is_object())
        .await;
    let unserved = "It waits for a worker, but none asks for the jobs of its queue.";
    check_views(&broker, &[("jobs?queue=q", unserved), (&page, unserved)]).await;
    post("/v1/queues/q/receive", json!({"maxMessages": 1})).await;
    let html = broker.get("/console/views/jobs?queue=q").await.expect(200).body;
    assert!(html.contains("Ready") && !html.contains(unserved), "{html}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_schedule_and_subscription_show_their_errors() {
    let broker = Broker::start().await;
    let post = async |path: &str, body| broker.post(path, &body).await.expect(201);
    post("/v1/queues", json!({"name": "gone"})).await;
    let spec = r#"{"every": 1, "queue": "gone", "message": {"body": "<b>body"}}"#;
    broker
        .request("PUT", "/v1/schedules/tick", spec)
        .await
        .expect(201);
    post("/v1/topics", json!({"name": "events"})).await;
    post(
        "/v1/topics/events/subscriptions",
        json!({"queue": "gone", "filter": {"data": ["<b>"]}}),
    )
    .await;
    broker.request("DELETE", "/v1/queues/gone", "").await.expect(204);
    post(
        "/v1/topics/events/messages",
        json!({"messages": [{"body": "1", "attributes": {"data": "<b>"}}]}),
    )
    .await;
    broker
        .until("/v1/schedules/tick", |schedule| schedule["lastError"].is_string())
        .await;
    broker
        .until("/v1/topics/events/subscriptions", |page| {
            page["subscriptions"][0]["lastError"].is_string()
        })
        .await;
    check_views(
        &broker,
        &[
            ("overview", "schedules?queue=gone"),
            ("schedules?queue=gone", "error-text"),
            ("schedules", "&lt;b&gt;body"),
            ("schedules?queue=other", "No schedules"),
            ("topics", "topic?topic=events"),
            ("topic?topic=events", "error-text"),
            ("topic?topic=events", "{&quot;data&quot;:[&quot;&lt;b&gt;&quot;]}"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_key_is_offered_no_change() {
    let (broker, node) = Broker::start_with_api_keys().await;
    let call = async |role: &str, method, target: &str, body| {
        let spec = KeySpec {
            name: role.into(),
            project: "default".into(),
            roles: vec![role.into()],
            queues: None,
        };
        let (_, token) = node
            .access()
            .create_key(&Principal::anonymous(), spec, None)
            .await
            .unwrap();
        let (mut client, header) = (
            broker.client().await,
            format!("authorization: Bearer {token}\r\n"),
        );
        client.send_with(method, target, &header, body).await;
        client.answer(method).await
    };
    for (method, target, body) in [
        ("POST", "/v1/queues", r#"{"name":"q"}"#),
        (
            "POST",
            "/v1/queues/q/messages",
            r#"{"messages":[{"body":"1","delay":86400}]}"#,
        ),
        (
            "PUT",
            "/v1/schedules/s",
            r#"{"every":86400,"queue":"q","message":{"body":"1"}}"#,
        ),
        ("POST", "/v1/topics", r#"{"name":"t"}"#),
        ("POST", "/v1/topics/t/subscriptions", r#"{"queue":"q"}"#),
    ] {
        call("admin", method, target, body).await.expect(201);
    }
    for (view, shown, control) in [
        ("queue?queue=q", "It is not due yet", "Cancel message"),
        ("queue?queue=q&tab=limits", "Scheduled for later", "Edit limits"),
        ("schedules", "Every 1d", "Run now"),
        ("topic?topic=t", "All messages", "Unsubscribe"),
    ] {
        let target = format!("/console/views/{view}");
        let html = call("operator", "GET", &target, "").await.expect(200).body;
        assert!(html.contains(control), "{view}: {html}");
        let html = call("read-only", "GET", &target, "").await.expect(200).body;
        assert!(
            html.contains(shown) && !html.contains("data-action"),
            "{view}: {html}"
        );
    }
}
