//! Reading without a group: fetch by offset, and the lanes that were written to.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::broker::Broker;

async fn fetch(broker: &Broker, body: &Value) -> Value {
    let answer = broker.post("/api/v1/fetch", body).await;
    answer.expect(200).json()["entries"].clone()
}

#[tokio::test(start_paused = true)]
async fn fetch_reads_from_an_offset_and_moves_nothing() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..5).await;
    broker.push_numbers("q", "7", 5..6).await;
    let before = broker.baseline().await;
    let entries = json!([{"queue": "q", "partition": "a", "offset": 3}, {"queue": "q", "partition": 7, "offset": 1},
        {"queue": "q", "partition": "none", "offset": 0}]);
    let found = fetch(&broker, &json!({"entries": entries})).await;
    let records = found[0]["records"].as_array().unwrap();
    let short = records
        .iter()
        .map(|record| json!([record["offset"], record["transactionId"], record["payload"]]));
    assert_eq!(short.collect::<Value>(), json!([[3, "t3", 3], [4, "t4", 4]]));
    let bounds = |at: usize| {
        json!([
            found[at]["partition"],
            found[at]["logStartOffset"],
            found[at]["highWatermark"]
        ])
    };
    assert_eq!(bounds(0), json!(["a", 0, 5]));
    assert_eq!(bounds(1), json!(["7", 0, 1]), "it is caught up");
    assert_eq!(bounds(2), json!(["none", 0, 0]));
    assert_eq!((&found[1]["records"], found[2].get("error")), (&json!([]), None));
    assert_eq!(broker.state().await, before);

    let entries = json!([{"queue": "q", "partition": "a", "offset": 6}, {"queue": "none", "offset": 0},
        {"queue": "q", "partition": "a", "offset": 0, "maxBytes": 1}]);
    let started = Instant::now();
    let found = fetch(
        &broker,
        &json!({"entries": entries, "maxWaitMs": 20000, "minBytes": 99}),
    )
    .await;
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "a refusal does not wait"
    );
    assert_eq!(found[0]["error"], "OFFSET_OUT_OF_RANGE");
    assert_eq!(found[0]["highWatermark"], 5);
    assert_eq!(found[1]["error"], "UNKNOWN_TOPIC_OR_PARTITION");
    assert_eq!(
        found[2]["records"].as_array().unwrap().len(),
        1,
        "the first one always fits"
    );
}

#[tokio::test(start_paused = true)]
async fn fetch_waits_for_what_is_pushed() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "a", 0..1).await;
    let entries = json!([{"queue": "q", "partition": "a", "offset": 1}, {"queue": "q", "partition": "new", "offset": 0}]);
    let body = json!({"entries": entries, "maxWaitMs": 30000});
    let started = Instant::now();
    let (found, ()) = tokio::join!(fetch(&broker, &body), async {
        // Others of the queue do not end the wait.
        broker.push_numbers("q", "b", 0..3).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        broker.push_numbers("q", "new", 3..4).await;
    });
    assert_eq!(
        (&found[0]["records"], &found[1]["records"][0]["payload"]),
        (&json!([]), &json!(3))
    );
    assert!(started.elapsed() < Duration::from_secs(15));
    let body = json!({"entries": [{"queue": "q", "partition": "a", "offset": 1}], "maxWaitMs": 30});
    let found = timeout(Duration::from_secs(10), fetch(&broker, &body))
        .await
        .unwrap();
    assert_eq!(found[0]["records"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn written_lanes_are_paged_and_listed_again_after_a_write() {
    let broker = Broker::start().await;
    let items: Vec<Value> = (0..25)
        .map(|lane| json!({"queue": "q", "partition": format!("l{lane}"), "payload": lane}))
        .collect();
    broker.push_items(&json!(items)).await;
    let changed = async |entry: Value| {
        let answer = broker
            .post("/api/v1/partitions/changed", &json!({"entries": [entry]}))
            .await;
        answer.expect(200).json()
    };
    let (mut names, mut after, mut pages) = (Vec::new(), Value::Null, 0);
    let mut safe_time = String::new();
    loop {
        let page = changed(json!({"queue": "q", "after": after, "limit": 10})).await;
        let entry = &page["entries"][0];
        for lane in entry["partitions"].as_array().unwrap() {
            assert_eq!((&lane["lastOffset"], &lane["logStart"]), (&json!(0), &json!(0)));
            names.push(lane["name"].as_str().unwrap().to_owned());
        }
        if pages == 0 {
            safe_time = page["safeTime"].as_str().unwrap().to_owned();
        }
        pages += 1;
        after = entry["next"].clone();
        if after.is_null() {
            break;
        }
    }
    names.sort();
    names.dedup();
    assert_eq!((names.len(), pages), (25, 3));

    let since = json!({"queue": "q", "since": safe_time});
    broker.push_numbers("q", "l7", 90..91).await;
    let again = changed(since).await;
    // Others may come again: partitions stamp by themselves.
    let lanes = again["entries"][0]["partitions"].as_array().unwrap();
    assert!(
        lanes
            .iter()
            .all(|lane| lane["lastWriteAt"].as_str().unwrap() >= safe_time.as_str())
    );
    let lane = lanes.iter().find(|lane| lane["name"] == "l7").unwrap();
    assert_eq!(lane["lastOffset"], 1);

    assert_eq!(
        changed(json!({"queue": "none"})).await["entries"][0]["error"],
        "UNKNOWN_TOPIC_OR_PARTITION"
    );
    assert_eq!(
        changed(json!({"queue": "q", "after": "p|1"})).await["entries"][0]["error"],
        "BAD_CURSOR"
    );
    let nothing = broker
        .post("/api/v1/partitions/changed", &json!({}))
        .await
        .expect(200)
        .json();
    assert_eq!(
        (&nothing["entries"], nothing["safeTime"].is_string()),
        (&json!([]), true)
    );
}
