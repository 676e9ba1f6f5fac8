use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_node::EncryptionKey;
use laneway_node::background::Task;
use serde_json::{Value, json};

use super::{column, put, with};
use crate::broker::{Broker, messages};
use crate::metrics::page_with;

fn schedule(key: &str, delay_ms: i64) -> Value {
    let payload = BASE64_STANDARD.encode(json!(key).to_string());
    json!({"op": "schedule", "queue": "q", "timerKey": key, "txn": key, "delayMs": delay_ms, "payload": payload})
}

async fn until_all_fired(broker: &Broker) {
    broker
        .until("/api/v1/resources/state", |totals| totals["timers"] == 0)
        .await;
}

#[tokio::test(start_paused = true)]
async fn timers_fire_once_with_their_ids_and_in_the_order_of_stream_runners() {
    let broker = Broker::start().await;
    broker
        .push_items(&json!([{"queue": "q", "transactionId": "0", "payload": "pushed"}]))
        .await;
    let timers = (0..50).map(|key| with(&schedule(&key.to_string(), 200), &json!({"headers": {"h": "v"}})));
    let promised = broker.call("timers", timers.collect()).await;
    let broker = broker.restart().await;
    until_all_fired(&broker).await;
    let popped = broker.pop("q", "batch=100").await;
    let [first, fired @ ..] = &messages(&popped)[..] else {
        panic!("{popped}")
    };
    assert_eq!((&first["data"], fired.len()), (&json!("pushed"), 49));
    for message in fired {
        let timer = &promised[message["data"].as_str().unwrap().parse::<usize>().unwrap()];
        assert_eq!(
            (&message["id"], &message["headers"], &message["producerSub"]),
            (&timer["messageId"], &json!({"h": "v"}), &Value::Null)
        );
        assert!(message["createdAt"].as_str().unwrap()[..23] >= timer["deliverAt"].as_str().unwrap()[..23]);
    }
    assert!(
        messages(&popped).is_sorted_by_key(|message| (message["createdAt"].as_str(), message["id"].as_str()))
    );
}

#[tokio::test(start_paused = true)]
async fn timers_fire_again_after_their_task_panics() {
    let broker = Broker::start().await;
    let runner = broker.node.background();
    // The first timer wakes its partition's task, which panics twice before it can fire anything.
    runner.inject_panic(Task::Timers);
    runner.inject_panic(Task::Timers);
    broker.call("timers", json!([schedule("a", 0)])).await;
    until_all_fired(&broker).await;
    assert_eq!(
        column(&broker.pop("q", "").await["messages"], "data"),
        json!(["a"])
    );
    let panics = r#"laneway_task_panics_total{task="timers"} 2"#;
    let page = page_with(
        &broker,
        &[panics, r#"laneway_task_panics_total{task="splits"} 0"#],
    )
    .await;
    let value = |name: &str| -> u64 {
        let prefix = format!(r#"laneway_task_{name}{{task="timers"}} "#);
        let text = page.lines().find_map(|line| line.strip_prefix(&prefix));
        text.unwrap().parse().unwrap()
    };
    assert!(value("failures_total") >= 2);
    assert!(value("last_success_timestamp_seconds") > 0);
}

#[tokio::test(start_paused = true)]
async fn timer_that_cannot_fire_is_kept_and_delays_no_other() {
    let broker = Broker::start_with_limits(|limits| limits.lanes_max = 1).await;
    for lane in 0..40 {
        let item = json!({"queue": "full", "partition": lane.to_string(), "payload": 1});
        broker.post("/api/v1/push", &json!({"items": [item]})).await;
    }
    let fits = with(&schedule("fits", 0), &json!({"queue": "full", "partition": "0"}));
    let due = broker.call("timers", json!([schedule("a", -5), fits])).await[0]["deliverAt"].take();
    broker
        .until("/api/v1/resources/state", |totals| {
            totals["timers"] == 1 && totals["failingTimers"] == 1
        })
        .await;
    let timer = broker.get("/api/v1/timers/q/a").await.expect(200).json();
    assert!(
        timer["lastError"].as_str().unwrap().contains("lane limit"),
        "{timer}"
    );
    assert_eq!(timer["deliverAt"], due);
    broker
        .request("DELETE", "/api/v1/resources/queues/full", "")
        .await
        .expect(200);
    until_all_fired(&broker).await;
    assert_eq!(
        column(&broker.pop("q", "").await["messages"], "data"),
        json!(["a"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timer_of_an_encrypted_queue_is_stored_encrypted() {
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    broker
        .post(
            "/api/v1/configure",
            &json!({"queue": "q", "options": {"encryptionEnabled": true}}),
        )
        .await
        .expect(200);
    let payload = BASE64_STANDARD.encode(zstd::bulk::compress(b"\"a secret payload\"", 1).unwrap());
    let timer = with(
        &schedule("a", 600_000),
        &json!({"payload": payload, "payloadZstd": true}),
    );
    broker.call("timers", json!([timer])).await;
    let peeked = broker.get("/api/v1/timers/q/a").await.expect(200).json();
    assert_eq!(peeked["payload"], BASE64_STANDARD.encode("\"a secret payload\""));
    assert_eq!(
        broker
            .call("timers", json!([with(&timer, &json!({"delayMs": 1000}))]))
            .await[0]["status"],
        "rescheduled"
    );
    // What was stored encrypted stays so.
    let plain = json!({"queue": "q", "options": {"encryptionEnabled": false}});
    broker.post("/api/v1/configure", &plain).await.expect(200);
    assert_eq!(
        broker.pop("q", "wait=true").await["messages"][0]["data"],
        "a secret payload"
    );
    assert!(!broker.holds(b"a secret payload"));
}

#[tokio::test(start_paused = true)]
async fn bad_operation_refuses_the_whole_call() {
    let (broker, good) = (Broker::start().await, schedule("a", 600_000));
    for (changes, status, reason) in [
        (json!({"op": "fire"}), 400, "timer_unknown_op"),
        (json!({"messageId": "mine"}), 400, "timer_server_owned_field"),
        (json!({"partition": ""}), 400, "timer_missing_field"),
        (json!({"delayMs": null}), 400, "timer_missing_field"),
        (json!({"delayMs": 1e300}), 400, "timer_horizon_exceeded"),
        (
            json!({"payload": BASE64_STANDARD.encode("{")}),
            400,
            "timer_bad_payload",
        ),
        (json!({"payloadZstd": true}), 400, "timer_bad_payload"),
        (json!({"timerKey": "a"}), 400, "timer_duplicate_key_in_call"),
        (
            json!({"payload": BASE64_STANDARD.encode("1".repeat((1 << 20) + 1))}),
            413,
            "payload_too_large",
        ),
    ] {
        broker
            .refuses("timers", &good, with(&schedule("b", 0), &changes), status, reason)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn queue_list_counts_keys_and_timers() {
    let broker = Broker::start().await;
    broker
        .call("kv", json!([put("a", json!(1)), put("b", json!(2))]))
        .await;
    broker.call("timers", json!([schedule("t", 3_600_000)])).await;
    let list = broker.get("/api/v1/resources/queues").await.expect(200).json();
    assert_eq!((&list["kvRows"], &list["timerRows"]), (&json!(2), &json!(1)));
}
