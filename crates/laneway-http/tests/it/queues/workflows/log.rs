//! A job's log.

use std::time::Duration;

use laneway_node::test_util::TestCluster;

use super::*;

fn entry(message: &Value, texts: &[&str]) -> Value {
    let lines = Value::from_iter(texts.iter().map(|text| json!({"atMs": 1_500, "text": text})));
    json!({"receipt": message["receipt"], "log": {"lines": lines}})
}

pub(super) async fn extend(broker: &Broker, message: &Value, texts: &[&str]) -> Value {
    let mut entry = entry(message, texts);
    entry["visibilityTimeout"] = 3600.into();
    settle(broker, "q/visibility", json!([entry])).await[0].take()
}

async fn start_job(broker: &Broker) -> Value {
    send(broker, "q", json!([{"body": "arguments", "keep": "1h"}])).await;
    next(broker, "q").await
}

async fn job_of(broker: &Broker, message: &Value) -> Value {
    read(broker, &path("jobs", &message["job"]["id"])).await
}

#[tokio::test(start_paused = true)]
async fn log_travels_with_every_outcome_and_lasts_through_a_restart() {
    let broker = Broker::start().await;
    create_pair(&broker, "q").await;
    let mut message = start_job(&broker).await;
    for route in ["nack", "release", "sleep"] {
        let mut entry = entry(&message, &[route]);
        entry["delay"] = 0.into();
        assert_eq!(
            settle(&broker, &format!("q/{route}"), json!([entry])).await[0]["ok"],
            true
        );
        message = next(&broker, "q").await;
    }
    // A repeated or late request adds and removes nothing.
    for texts in [&["one"][..], &["one", "two"], &["one", "two"], &["one"]] {
        assert_eq!(extend(&broker, &message, texts).await["ok"], true);
    }
    report(&broker, &message, json!(7)).await;
    assert_eq!(job_of(&broker, &message).await["log"]["lines"][4]["text"], "two");
    let last = entry(&message, &["one", "two", "dead"]);
    settle(&broker, "q/dead-letter", json!([last])).await;
    assert_eq!(
        extend(&broker, &message, &["a", "b", "c", "late"]).await["ok"],
        false
    );

    let broker = &broker.restart().await;
    let job = job_of(broker, &message).await;
    let lines = &job["log"]["lines"];
    assert_eq!(
        column(lines, "/text"),
        json!(["nack", "release", "sleep", "one", "two", "dead"])
    );
    assert_eq!(column(lines, "/attempt"), json!([1, 2, 2, 2, 2, 2]));
    assert_eq!(
        json!([
            lines[0]["at"],
            job["log"]["dropped"],
            job["arguments"],
            job["progress"]
        ]),
        json!(["1970-01-01T00:00:01.500Z", 0, "arguments", 7])
    );
    assert!(!read(broker, "/v1/jobs").await.to_string().contains(r#""log""#));
}

#[tokio::test(start_paused = true)]
async fn log_keeps_its_last_16_kib_and_counts_the_dropped_lines() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    let first = start_job(broker).await;
    let mut failed = entry(&first, &["a", "b"]);
    failed["log"]["dropped"] = 10.into();
    settle(broker, "q/nack", json!([failed])).await;
    let second = next(broker, "q").await;
    let too_many = json!({"receipts": [entry(&second, &[""; 1_025])]});
    let refused = call(broker, "POST /q/ack", too_many).await.expect(400);
    assert!(refused.json().to_string().contains("at most 1024 lines"));
    let long = format!("x{}", "é".repeat(3_000));
    let results = json!({"results": [entry(&second, &[&long, &long, &long, &long, "end"])]});
    call(broker, "POST /q/receive", results).await.expect(200);
    let job = job_of(broker, &second).await;
    let cut = &long[..4_095];
    assert_eq!(
        column(&job["log"]["lines"], "/text"),
        json!([cut, cut, cut, "end"])
    );
    assert_eq!(
        json!([job["state"], job["log"]["dropped"]]),
        json!(["succeeded", 13])
    );
}

#[tokio::test(start_paused = true)]
async fn logs_of_a_full_batch_are_kept_when_their_records_are_packed() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "type": "fifo"})).await;
    let jobs = vec![json!({"body": "b", "keep": "1h", "groupId": "g"}); 100];
    send(&broker, "q", jobs.into()).await;
    let messages = receive(&broker, "q").await;
    let messages = messages.as_array().unwrap();
    let id = |message: &Value| message["job"]["id"].as_str().unwrap().to_owned();
    let acks = messages.iter().map(|it| entry(it, &[id(it).as_str(); 3]));
    settle(&broker, "q/ack", acks.collect()).await;
    // The clock is simulated, and records are packed two seconds after their end.
    tokio::time::sleep(Duration::from_secs(60)).await;
    let broker = &broker.restart().await;
    assert_eq!(messages.len(), 100);
    for message in messages {
        let job = job_of(broker, message).await;
        assert_eq!(column(&job["log"]["lines"], "/text"), json!(vec![id(message); 3]));
    }
}

#[tokio::test(start_paused = true)]
async fn log_that_cannot_be_stored_does_not_fail_its_ack() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(broker, "q", json!([{"body": "no job"}])).await;
    let message = next(broker, "q").await;
    let results = settle(broker, "q/ack", json!([entry(&message, &["a"])])).await;
    assert_eq!(results[0]["ok"], true);
}

#[tokio::test(start_paused = true)]
async fn log_of_an_ack_outlasts_the_crash_of_its_leader() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    create(&Broker::serve(cluster.node(0)).await, json!({"name": "q"})).await;
    // One of the three is the leader when it crashes.
    for at in 0..3 {
        let broker = &Broker::serve(cluster.node((at + 1) % 3)).await;
        let message = start_job(broker).await;
        cluster.crash(at).await;
        let results = settle(broker, "q/ack", json!([entry(&message, &["last"])])).await;
        assert_eq!(results[0]["ok"], true);
        assert_eq!(job_of(broker, &message).await["log"]["lines"][0]["text"], "last");
        cluster.start_node(at).await;
        cluster.ready().await;
    }
}

#[tokio::test(start_paused = true)]
async fn log_is_kept_if_the_result_or_progress_beside_it_is_too_large() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    for (route, field, bytes) in [("ack", "result", 1 << 20), ("visibility", "progress", 4 << 10)] {
        let message = start_job(broker).await;
        let mut entry = entry(&message, &[route]);
        entry[field] = "x".repeat(bytes).into();
        if route == "visibility" {
            entry["visibilityTimeout"] = 60.into();
        }
        let results = settle(broker, &format!("q/{route}"), json!([entry])).await;
        assert_eq!(results[0]["error"]["code"], "payload_too_large");
        assert_eq!(job_of(broker, &message).await["log"]["lines"][0]["text"], route);
    }
}
