//! The routes for tools: offsets by time, and a group's positions.

use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::{Broker, messages};

const OFFSETS: &str = "/api/v1/fetch/offsets";
const POSITIONS: &str = "/api/v1/consumer-groups/positions";

async fn entries(broker: &Broker, path: &str, body: Value) -> Value {
    broker.post(path, &body).await.expect(200).json()["entries"].take()
}

#[tokio::test(start_paused = true)]
async fn time_gives_the_first_offset_pushed_then_or_later() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "7", 0..2).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    broker.push_numbers("q", "7", 2..4).await;
    let read = json!({"entries": [{"queue": "q", "partition": "7", "offset": 0}]});
    let records = entries(&broker, "/api/v1/fetch", read).await[0]["records"].take();
    let (first, second) = (&records[0]["ts"], &records[2]["ts"]);

    let at = |timestamp: Value| json!({"queue": "q", "partition": 7, "timestamp": timestamp});
    let asked = json!({"entries": [
        at(json!(0)), at(second.clone()), at(json!(99_999_999_999_999_u64)),
        {"queue": "q", "partition": "", "timestamp": 0}, {"queue": "none", "timestamp": 0},
    ]});
    let found = |offset: Value, ts: &Value| json!({"queue": "q", "partition": "7", "offset": offset, "ts": ts, "highWatermark": 4, "logStartOffset": 0});
    let empty = |queue: &str| json!({"queue": queue, "partition": "Default", "offset": null, "ts": null, "highWatermark": 0, "logStartOffset": 0});
    let mut unknown = empty("none");
    unknown["error"] = json!("UNKNOWN_TOPIC_OR_PARTITION");
    let expected = json!([
        found(json!(0), first),
        found(json!(2), second),
        found(Value::Null, &Value::Null),
        empty("q"),
        unknown,
    ]);
    assert_eq!(entries(&broker, OFFSETS, asked).await, expected);

    for bad in [json!(-1), json!("soon"), json!(null), json!([])] {
        broker
            .post(OFFSETS, &json!({"entries": [at(bad)]}))
            .await
            .expect(400);
    }
    let many = json!({"entries": vec![at(json!(0)); 1_025]});
    broker.post(OFFSETS, &many).await.expect(400);
}

#[tokio::test(start_paused = true)]
async fn positions_are_the_first_unsettled_offsets() {
    let (_leader, others) = Broker::start_spread::<4>().await;
    let broker = &others[0];
    for lane in ["a", "b"] {
        broker.push_numbers("q", lane, 0..3).await;
    }
    broker.push_numbers("unread", "a", 0..1).await;
    // The group has the route's name, which must not hide it from the other routes.
    let query = "consumerGroup=positions&subscriptionMode=all&batch=3";
    let popped = broker.pop("q/partition/a", query).await;
    broker.ack(&popped, &messages(&popped)[..2], "completed").await;

    let lanes = [
        ("q", "a"),
        ("q", "b"),
        ("q", "none"),
        ("unread", "a"),
        ("none", "a"),
    ];
    let asked = lanes.map(|(queue, lane)| json!({"queue": queue, "partition": lane}));
    let mut expected = asked.clone();
    for (entry, offset) in expected.iter_mut().zip([Some(2), Some(0), None, None, None]) {
        entry["offset"] = json!(offset);
    }
    let body = json!({"consumerGroup": "positions", "entries": asked});
    assert_eq!(entries(broker, POSITIONS, body).await, json!(expected));

    let mut all = entries(broker, POSITIONS, json!({"consumerGroup": "positions"})).await;
    let all = all.as_array_mut().unwrap();
    all.sort_by_key(|entry| entry["partition"].to_string());
    assert_eq!(all[..], expected[..2]);

    broker.post(POSITIONS, &json!({})).await.expect(400);
    broker.get(POSITIONS).await.expect(200);
    broker.request("DELETE", POSITIONS, "").await.expect(200);
    let body = json!({"consumerGroup": "positions"});
    assert_eq!(entries(broker, POSITIONS, body).await, json!([]));
}
