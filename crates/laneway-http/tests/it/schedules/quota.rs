//! The quota on a project's runs per minute.

use serde_json::{Value, json};

use super::{call, receive, spec, with_queues};
use crate::broker::Broker;

const QUOTA: &str = "scheduleRunsPerMinute";

async fn set(broker: &Broker, limit: Value) -> Value {
    call(broker, 200, "PATCH /v1/quotas/default", json!({QUOTA: limit})).await[QUOTA].take()
}

#[tokio::test(start_paused = true)]
async fn schedule_that_would_exceed_the_quota_is_rejected() {
    let broker = with_queues(Broker::start().await).await;
    let put = async |status, name: &str, changes| {
        call(
            &broker,
            status,
            &format!("PUT /v1/schedules/{name}"),
            spec(changes),
        )
        .await
    };
    put(201, "yearly", json!({})).await;
    put(201, "burst", json!({"cron": "*/10 0 0 29 2 *"})).await;
    put(201, "interval", json!({"cron": null, "every": 25})).await;
    let listed = broker.get("/v1/quotas").await.json();
    assert_eq!(listed["projects"][0][QUOTA], json!({"limit": null, "used": 10}));

    set(&broker, json!(11)).await;
    put(201, "last", json!({})).await;
    let error = put(429, "more", json!({})).await.to_string();
    assert!(
        error.contains("limit_reached") && error.contains(QUOTA),
        "{error}"
    );
    put(201, "more", json!({"paused": true})).await;
    put(429, "more", json!({"paused": false})).await;

    // Above the quota, a change that adds no runs still works.
    assert_eq!(set(&broker, json!(5)).await, json!({"limit": 5, "used": 11}));
    put(200, "burst", json!({"cron": "*/20 0 0 29 2 *"})).await;
    broker
        .request("DELETE", "/v1/schedules/last", "")
        .await
        .expect(204);
    let metrics = broker.get("/metrics/detailed").await.body;
    for (series, value) in [("used", 7), ("limit", 5)] {
        let line = format!("laneway_quota_{series}{{project=\"default\",quota=\"{QUOTA}\"}} {value}\n");
        assert!(metrics.contains(&line), "{line}");
    }
    assert_eq!(set(&broker, Value::Null).await, json!({"limit": null, "used": 7}));
    put(200, "more", json!({"paused": false})).await;
}

#[tokio::test(start_paused = true)]
async fn lowered_quota_holds_back_runs_until_it_is_raised() {
    let broker = with_queues(Broker::start().await).await;
    call(
        &broker,
        201,
        "PUT /v1/schedules/a",
        spec(json!({"cron": "* * * * * *"})),
    )
    .await;
    set(&broker, json!(1)).await;
    let is_held = |schedule: &Value| {
        schedule["lastError"]
            .as_str()
            .is_some_and(|error| error.contains(QUOTA))
    };
    broker.until("/v1/schedules/a", is_held).await;
    assert_eq!(receive(&broker).await[0]["body"], "hello");

    let held_at = broker.get("/v1/schedules/a").await.json()["lastRunAt"].take();
    set(&broker, Value::Null).await;
    let has_run = |schedule: &Value| schedule["lastRunAt"] != held_at && !is_held(schedule);
    broker.until("/v1/schedules/a", has_run).await;
}
