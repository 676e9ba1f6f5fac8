//! What dashboards draw.

use serde_json::{Value, json};

use crate::broker::Broker;

#[tokio::test(start_paused = true)]
async fn dashboards_get_counts_and_series() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..5).await;
    let popped = broker
        .pop("q", "consumerGroup=g&subscriptionMode=all&batch=2")
        .await;
    broker.make_dead_letter("q", "batch=1").await;
    let get = async |path: &str| broker.get(&format!("/api/v1/{path}")).await.expect(200).json();
    let sum = |points: &Value, key: &str| -> u64 {
        let points = points.as_array().unwrap();
        points.iter().map(|point| point[key].as_u64().unwrap()).sum()
    };

    let status = get("status").await;
    assert_eq!(sum(&status["throughput"], "ingested"), 5, "{status}");
    assert_eq!(
        status["pointCount"],
        status["throughput"].as_array().unwrap().len()
    );
    assert_eq!(
        (&status["bucketMinutes"], &status["statsAge"]),
        (&json!(1), &json!(0))
    );
    assert_eq!(
        status["leases"],
        json!({"active": 1, "totalBatchSize": popped["messages"].as_array().unwrap().len()})
    );
    assert_eq!(
        status["deadLetterQueue"],
        json!({"totalMessages": 1, "currentMessages": 1})
    );
    assert_eq!(status["queues"][0]["name"], "q");
    assert!(status["timeRange"]["from"].is_string() && status["errors"].is_object());

    let analytics = get("status/analytics?from=2020-01-01T00:00:00Z").await;
    assert_eq!(sum(&analytics["dataPoints"], "ingested"), 5);
    assert_eq!(analytics["interval"], "360 minutes");
    assert_eq!(
        get("status/analytics?to=2020-01-01T00:00:00Z").await["dataPoints"],
        json!([])
    );

    let system = get("analytics/system-metrics").await;
    assert_eq!(system["replicas"][0]["hostname"], "node-1");
    assert!(
        system["replicas"][0]["timeSeries"][0]["rssBytes"]
            .as_u64()
            .unwrap()
            > 0
    );

    let workers = get("analytics/worker-metrics").await;
    assert_eq!(sum(&workers["timeSeries"], "pushMessages"), 5);
    assert_eq!(workers["summary"]["totalPushMessages"], 5);
    assert!(workers["workers"].is_array() && workers["queues"].is_array());
    broker
        .get("/api/v1/status?from=yesterday")
        .await
        .expect_error(400, "bad_request");
}

#[tokio::test(start_paused = true)]
async fn there_is_no_maintenance_mode() {
    let broker = Broker::start().await;
    let off = broker.get("/api/v1/system/maintenance").await.expect(200).json();
    assert_eq!(
        (&off["maintenanceMode"], &off["popMaintenanceMode"]),
        (&json!(false), &json!(false))
    );
    let set = async |path: &str, body: Value| {
        broker
            .post(&format!("/api/v1/system/maintenance{path}"), &body)
            .await
    };
    assert_eq!(set("", json!({"enabled": false})).await.expect(200).json(), off);
    set("/pop", json!({"enabled": true}))
        .await
        .expect_error(400, "not_supported");
    set("", json!({})).await.expect_error(400, "bad_request");
}
