//! Traces: recorded, found by message and by name, seen nowhere else.

use serde_json::{Value, json};

use crate::broker::Broker;

#[tokio::test(start_paused = true)]
async fn traces_are_found_by_message_and_by_name() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    let popped = broker.pop("q", "consumerGroup=g&subscriptionMode=all").await;
    let lane = &popped["partitionId"];
    let record = async |transaction: &str, names: Value, step: u32| {
        let body = json!({"transactionId": transaction, "partitionId": lane, "consumerGroup": "g", "traceNames": names,
            "eventType": "step", "data": {"step": step}});
        let answer = broker.post("/api/v1/traces", &body).await.expect(201).json();
        assert_eq!(answer["success"], true);
        answer["traceId"].clone()
    };
    let first = record("t0", json!(["order 1/2", "all"]), 1).await;
    record("t0", json!(["all"]), 2).await;
    record("t1", json!(["all"]), 3).await;
    record("t1", Value::Null, 4).await;

    let steps = |list: &Value| -> Vec<u64> {
        let traces = list["traces"].as_array().unwrap();
        traces
            .iter()
            .map(|trace| trace["data"]["step"].as_u64().unwrap())
            .collect()
    };
    let get = async |path: &str| {
        broker
            .get(&format!("/api/v1/traces/{path}"))
            .await
            .expect(200)
            .json()
    };
    let of_message = get(&format!("{}/t0", lane.as_str().unwrap())).await;
    assert_eq!(steps(&of_message), [2, 1]);
    assert_eq!(
        (&of_message["total"], &of_message["events"]),
        (&json!(2), &of_message["traces"])
    );
    let trace = &of_message["traces"][1];
    for (key, value) in [
        ("id", &first),
        ("transaction_id", &json!("t0")),
        ("transactionId", &json!("t0")),
        ("partition_id", lane),
        ("event_type", &json!("step")),
        ("consumer_group", &json!("g")),
        ("trace_names", &json!(["order 1/2", "all"])),
    ] {
        assert_eq!(&trace[key], value, "{key}");
    }
    assert_eq!(steps(&get("by-name/all").await), [3, 2, 1]);
    assert_eq!(steps(&get("by-name/all?limit=1&offset=1").await), [2]);
    assert_eq!(steps(&get("by-name/order%201%2F2").await), [1]);
    assert_eq!(steps(&get("by-name/al").await), [0; 0]);
    let names = get("names").await;
    let short = names["trace_names"].as_array().unwrap().iter();
    let short: Value = short
        .map(|row| json!([row["trace_name"], row["trace_count"], row["message_count"]]))
        .collect();
    assert_eq!(short, json!([["all", 3, 2], ["order 1/2", 1, 1]]));

    let unknown = json!({"transactionId": "t", "partitionId": "99"});
    broker
        .post("/api/v1/traces", &unknown)
        .await
        .expect_error(404, "not_found");
}

#[tokio::test(start_paused = true)]
async fn traces_are_no_messages_to_anybody() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..2).await;
    let lanes = broker.get("/api/v1/resources/partitions").await.json();
    let body =
        json!({"transactionId": "t0", "partitionId": lanes["partitions"][0]["id"], "traceNames": ["n"]});
    broker.post("/api/v1/traces", &body).await.expect(201);
    let queues = broker.get("/api/v1/resources/queues").await.json();
    assert_eq!(queues["queues"].as_array().unwrap().len(), 1);
    assert_eq!(broker.get("/api/v1/messages").await.json()["total"], 2);
    let lanes = broker.get("/api/v1/resources/partitions").await.json();
    assert_eq!(lanes["partitions"].as_array().unwrap().len(), 1);
}
