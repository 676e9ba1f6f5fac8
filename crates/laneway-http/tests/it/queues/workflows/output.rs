//! The output, the memos and the events of jobs.

mod access;
mod ids;
mod packs;
mod share;
mod waits;

use std::time::Duration;

use laneway_node::FeatureLevel;
use laneway_node::memory::MemoryKind;
use laneway_node::test_util::{TestCluster, grow, until};
use tokio::time::Instant;

use super::*;
use crate::client::Client;

async fn start_job(broker: &Broker) -> Value {
    send(broker, "q", json!([{"body": "{}", "keep": "1h"}])).await;
    next(broker, "q").await
}

async fn running() -> (Broker, Value) {
    let broker = Broker::start().await;
    create_pair(&broker, "q").await;
    let message = start_job(&broker).await;
    (broker, message)
}

fn job_path(message: &Value, rest: &str) -> String {
    path("jobs", &message["job"]["id"]) + rest
}

/// Returns "ok", or the code of the item's error.
async fn append(broker: &Broker, message: &Value, mut item: Value) -> String {
    item["receipt"] = message["receipt"].clone();
    let result = settle(broker, "q/append", json!([item])).await[0].take();
    result["error"]["code"].as_str().unwrap_or("ok").to_owned()
}

async fn emit(broker: &Broker, message: &Value, at: usize, values: &[&str]) -> String {
    let output = Value::from_iter(values.iter().map(|value| json!({"value": value})));
    append(broker, message, json!({"at": at, "output": output})).await
}

async fn memo(broker: &Broker, message: &Value, at: usize, value: Value) -> String {
    let memos = json!([{"key": format!("k{at}"), "value": value}]);
    append(broker, message, json!({"at": at, "memos": memos})).await
}

async fn stored_memos(broker: &Broker, message: &Value) -> Vec<Value> {
    let (mut all, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let body = json!({"receipt": message["receipt"], "cursor": cursor});
        let mut page = call(broker, "POST /q/memos", body).await.expect(200).json();
        all.append(page["memos"].as_array_mut().unwrap());
        cursor = page["nextCursor"].take();
        if cursor.is_null() {
            return all;
        }
    }
}

async fn retry(broker: &Broker, message: &Value) -> Value {
    settle(
        broker,
        "q/nack",
        json!([{"receipt": message["receipt"], "delay": 0}]),
    )
    .await;
    next(broker, "q").await
}

fn parse(stream: &str) -> Vec<Value> {
    let events = stream.split_terminator("\n\n").filter(|text| *text != ":");
    let parse = |text: &str| {
        let (id, data) = text.split_once("\ndata: ").unwrap();
        let event: Value = serde_json::from_str(data).unwrap();
        assert!(!data.contains(['\n', '\r']));
        assert_eq!(id.strip_prefix("id: "), event["id"].as_str());
        event
    };
    events.map(parse).collect()
}

async fn events(broker: &Broker, message: &Value) -> Vec<Value> {
    parse(&broker.get(&job_path(message, "/events")).await.expect(200).body)
}

async fn open(broker: &Broker, message: &Value, headers: &str) -> Client {
    let mut client = broker.client().await;
    client
        .send_with("GET", &job_path(message, "/events"), headers, "")
        .await;
    client
}

/// One word for each event.
fn words(events: &[Value]) -> String {
    let word = |event: &Value| match event["kind"].as_str().unwrap() {
        "start" => format!("start{}", event["attempt"]),
        "resume" => "resume".to_owned(),
        "wait" => format!("wait-{}", event["waits"][0]["key"].as_str().unwrap_or_default()),
        "output" if event["repeated"] == true => format!("({})", event["value"].as_str().unwrap()),
        "output" => event["value"].as_str().unwrap().to_owned(),
        "progress" => format!("progress{}", event["value"]),
        "log" => format!("log-{}", event["text"].as_str().unwrap()),
        _ => event["state"].as_str().unwrap().to_owned(),
    };
    Vec::from_iter(events.iter().map(word)).join(" ")
}

#[tokio::test(start_paused = true)]
async fn stream_repeats_the_output_of_memos_and_resumes_after_every_event() {
    let (broker, first) = running().await;
    assert_eq!(
        (&first["job"]["outputs"], &first["job"]["memos"]),
        (&Value::Null, &Value::Null)
    );
    emit(&broker, &first, 0, &["a", "b", "other", "c"]).await;
    let memos = json!([{"key": "k", "value": [1], "output": [[1, 2], [3, 4]]}]);
    assert_eq!(
        append(&broker, &first, json!({"at": 0, "memos": memos})).await,
        "ok"
    );
    log::extend(&broker, &first, &["one"]).await;
    let silent = retry(&broker, &first).await;
    let broker = &broker.restart().await;
    let last = retry(broker, &silent).await;
    assert_eq!(
        (&last["job"]["outputs"], &last["job"]["memos"]),
        (&json!(4), &json!(1))
    );
    assert_eq!(json!(stored_memos(broker, &last).await), memos);
    let output = json!([{"value": "a"}, {"repeat": memos[0]["output"]}, {"value": "d"}]);
    append(broker, &last, json!({"at": 4, "output": output})).await;
    report(broker, &last, 7.into()).await;
    ack(broker, "q", &last, "abcd".into()).await;

    let all = events(broker, &last).await;
    assert_eq!(
        words(&all),
        "start1 a b other c log-one start2 start3 a (b) (c) d progress7 succeeded"
    );
    assert_eq!(all[all.len() - 1]["result"], "abcd");
    for (at, event) in all.iter().enumerate() {
        let header = format!("last-event-id: {}\r\n", event["id"].as_str().unwrap());
        let rest = open(broker, &last, &header).await.answer("GET").await;
        assert_eq!(rest.status, if at + 1 == all.len() { 204 } else { 200 });
        assert_eq!(parse(&rest.body), all[at + 1..]);
    }
    broker.get(&job_path(&last, "/events?after=7")).await.expect(400);
    let listed = read(broker, &job_path(&last, "/memos")).await["memos"][0].take();
    assert_eq!(
        json!([listed["key"], listed["attempt"], listed["bytes"]]),
        json!(["k", 1, 3])
    );
}

#[tokio::test(start_paused = true)]
async fn follower_at_another_node_hears_of_each_change_without_polling() {
    let (leader, others) = &Broker::start_three().await;
    create(leader, json!({"name": "q"})).await;
    let id = send(leader, "q", json!([{"body": "{}", "keep": "1h"}])).await[0]["jobId"].take();
    let mut follower = open(&others[0], &json!({"job": {"id": id}}), "").await;
    follower.wait_for("x-accel-buffering: no").await;
    let message = next(&others[1], "q").await;
    follower.wait_for("start").await;
    let started = Instant::now();
    for at in 0..10 {
        let value = format!("value{at}");
        emit(&others[1], &message, at, &[&value]).await;
        follower.wait_for(&value).await;
    }
    // The clock is simulated, and a follower polls every two seconds.
    assert!(started.elapsed() < Duration::from_secs(2));
    report(leader, &message, 1.into()).await;
    follower.wait_for("progress").await;
    log::extend(leader, &message, &["line"]).await;
    follower.wait_for("line").await;
    follower.wait_for("}\n\n\r\n3\r\n:\n\n").await;
    cancel(leader, &message).await;
    let told = words(&parse(&follower.answer("GET").await.body));
    assert!(
        told.ends_with("value8 value9 progress1 log-line cancelled"),
        "{told}"
    );
}

async fn cancel(broker: &Broker, message: &Value) {
    broker
        .post(&job_path(message, "/cancel"), &json!({}))
        .await
        .expect(200);
}

#[tokio::test(start_paused = true)]
async fn only_the_lease_holder_stores_and_only_once() {
    let (broker, first) = &running().await;
    for (at, values, result) in [
        (0, &["a", "b"][..], "ok"),
        (0, &["a", "b"], "ok"),
        (1, &["b", "c"], "invalid_request"),
        (3, &["d"], "invalid_request"),
    ] {
        assert_eq!(emit(broker, first, at, values).await, result, "{at}");
    }
    for item in [
        json!({"at": 2}),
        json!({"at": 2, "output": [{}], "memos": [{"key": "k"}]}),
        json!({"at": 2, "output": [{"repeat": [[0, 3]]}]}),
        json!({"at": 2, "output": [{"repeat": [[1, 1]]}]}),
        json!({"at": 2, "output": [{"repeat": [[0, 2], [0, 2]]}]}),
        json!({"at": 0, "memos": [{"key": ""}]}),
        json!({"at": 0, "memos": [{"key": "k", "output": [[0, 3]]}]}),
    ] {
        assert_eq!(
            append(broker, first, item.clone()).await,
            "invalid_request",
            "{item}"
        );
    }
    let second = &retry(broker, first).await;
    assert_eq!(emit(broker, first, 2, &["late"]).await, "receipt_expired");
    assert_eq!(memo(broker, first, 0, 1.into()).await, "receipt_expired");
    let stale = call(broker, "POST /q/memos", json!({"receipt": first["receipt"]})).await;
    assert_error(&stale, 409, "receipt_expired");
    ack(broker, "q", second, Value::Null).await;
    assert_eq!(emit(broker, second, 2, &["late"]).await, "receipt_expired");
    assert_eq!(words(&events(broker, first).await), "start1 a b start2 succeeded");

    send(broker, "q", json!([{"body": "no job"}])).await;
    assert_eq!(
        emit(broker, &next(broker, "q").await, 0, &["a"]).await,
        "invalid_request"
    );
}

#[tokio::test(start_paused = true)]
async fn memo_takes_one_commit_with_the_output_of_its_call() {
    let (broker, message) = &running().await;
    let receipt = &message["receipt"];
    let body = format!(
        r#"{{"receipts": [{{"receipt": {receipt}, "at": 0, "output": [{{"value": [1,{}2]}}, {{}}]}},
            {{"receipt": {receipt}, "at": 0, "memos": [{{"key": "k", "output": [[0, 2]]}}]}}]}}"#,
        "\r\n"
    );
    let before: u64 = broker.applied_indexes().await[1..].iter().sum();
    let response = broker.request("POST", "/v1/queues/q/append", &body).await.json();
    assert_eq!(column(&response["results"], "/ok"), json!([true, true]));
    assert_eq!(
        broker.applied_indexes().await[1..].iter().sum::<u64>(),
        before + 1
    );
    ack(broker, "q", message, Value::Null).await;
    let told = events(broker, message).await;
    assert_eq!(
        (&told[1]["value"], told[2].get("value")),
        (&json!([1, 2]), Some(&Value::Null))
    );
}

#[tokio::test(start_paused = true)]
async fn largest_entries_are_read_and_larger_ones_refused() {
    let (broker, message) = &running().await;
    let text = |bytes: usize| "x".repeat(bytes - 2);
    assert_eq!(
        emit(broker, message, 0, &[&text((256 << 10) + 1)]).await,
        "payload_too_large"
    );
    assert_eq!(
        emit(broker, message, 0, &["a", &text(256 << 10), "b"]).await,
        "ok"
    );
    assert_eq!(
        memo(broker, message, 0, text((1 << 20) + 1).into()).await,
        "payload_too_large"
    );
    assert_eq!(memo(broker, message, 0, text(1 << 20).into()).await, "ok");
    let rest = Value::from_iter((1..1_000).map(|at| json!({"key": at.to_string(), "value": at})));
    assert_eq!(
        append(broker, message, json!({"at": 1, "memos": rest})).await,
        "ok"
    );
    let memos = stored_memos(broker, message).await;
    assert!(memos[0]["value"] == text(1 << 20) && json!(memos[1..]) == rest);
    let body = " ".repeat(4 << 20) + "{}";
    broker
        .request("POST", "/v1/queues/q/append", &body)
        .await
        .expect(413);
    ack(broker, "q", message, Value::Null).await;
    assert!(words(&events(broker, message).await) == format!("start1 a {} b succeeded", text(256 << 10)));
}

#[tokio::test(start_paused = true)]
async fn replay_keeps_the_memos_unless_it_is_to_forget_them() {
    let (broker, mut message) = running().await;
    let (broker, memos) = (&broker, &job_path(&message, "/memos"));
    emit(broker, &message, 0, &["a"]).await;
    assert_error(&broker.request("DELETE", memos, "").await, 409, "job_not_ended");
    let one = json!(1);
    for (how, kept, outputs) in [
        ("keep", 1, &one),
        ("route", 0, &one),
        ("parameter", 0, &Value::Null),
        ("keep", 1, &Value::Null),
    ] {
        let at = stored_memos(broker, &message).await.len();
        assert_eq!(memo(broker, &message, at, how.into()).await, "ok");
        settle(broker, "q/dead-letter", json!([message["receipt"]])).await;
        broker
            .until(&job_path(&message, ""), |job| job["hasDeadLetter"] == true)
            .await;
        if how == "route" {
            broker.request("DELETE", memos, "").await.expect(204);
        }
        let replay = format!(
            "/v1/job-actions/replay?queue=q&forgetMemos={}",
            how == "parameter"
        );
        assert_eq!(
            broker.request("POST", &replay, "").await.expect(200).json()["done"],
            1
        );
        message = next(broker, "q").await;
        assert_eq!(message["job"]["memos"].as_u64().unwrap_or(0), kept as u64);
        let values = column(&json!(stored_memos(broker, &message).await), "/value");
        assert_eq!(
            (values, &message["job"]["outputs"]),
            (json!(vec![how; kept]), outputs)
        );
    }
}

async fn quota_used(broker: &Broker) -> u64 {
    let quotas = read(broker, "/v1/quotas").await;
    quotas["projects"][0]["storedBytes"]["used"].as_u64().unwrap()
}

#[tokio::test(start_paused = true)]
async fn lists_count_towards_the_quota_and_not_the_memory_until_their_record_goes() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    let set_quota = async |bytes: u64| {
        let body = json!({"storedBytes": bytes}).to_string();
        broker
            .request("PATCH", "/v1/quotas/default", &body)
            .await
            .expect(200);
    };
    set_quota(1 << 30).await;
    send_to_slot(
        broker,
        "q",
        0,
        json!(vec![json!({"body": "{}", "keep": "1d"}); 70]),
    )
    .await;
    let mut messages = Vec::new();
    for _ in 0..70 {
        messages.push(next(broker, "q").await);
    }
    let (large, memory) = ("x".repeat(100_000), || {
        node.memory().used_bytes(MemoryKind::Partitions)
    });
    for message in &messages[..2] {
        emit(broker, message, 0, &["first"]).await;
        let before = memory();
        assert_eq!(emit(broker, message, 1, &[&*large; 10]).await, "ok");
        assert!(memory() < before + 1_000);
    }
    until(async || quota_used(broker).await > 2_000_000).await;
    set_quota(2_000_000).await;
    let item = json!({"receipt": messages[2]["receipt"], "at": 0, "output": [{}]});
    let refused = call(broker, "POST /q/append", json!({"receipts": [item]})).await;
    assert!(
        refused.status == 429 && refused.body.contains("storedBytes"),
        "{refused:?}"
    );

    let before = memory();
    settle(broker, "q/ack", column(&json!(messages), "/receipt")).await;
    // Only packing frees this much.
    until(async || memory() + 70 * 500 < before).await;
    assert_eq!(events(broker, &messages[0]).await.len(), 13);
    broker
        .request("DELETE", &job_path(&messages[0], ""), "")
        .await
        .expect(204);
    broker.get(&job_path(&messages[0], "/events")).await.expect(404);
    until(async || (1_000_000..1_100_000).contains(&quota_used(broker).await)).await;
    broker.skip_days(2);
    until(async || quota_used(broker).await < 100_000).await;
}

#[tokio::test(start_paused = true)]
async fn follower_that_reads_nothing_holds_one_chunk_and_delays_nobody() {
    let (broker, node) = &Broker::start().await.with_node();
    create(broker, json!({"name": "q"})).await;
    let message = &start_job(broker).await;
    let used = |kind| node.memory().used_bytes(kind);
    let slow = open(broker, message, "").await;
    let value = "x".repeat(1_000);
    for at in 0..2 {
        emit(broker, message, at * 1_000, &[&*value; 1_000]).await;
    }
    ack(broker, "q", message, Value::Null).await;
    assert_eq!(events(broker, message).await.len(), 2_002);
    let held = || used(MemoryKind::Readers);
    until(async || (40 << 10..128 << 10).contains(&held()) && used(MemoryKind::Responses) == 0).await;
    drop(slow);
    until(async || held() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn follower_goes_on_through_a_split_and_the_loss_of_a_node() {
    let mut cluster = TestCluster::start_of(3, |options| options.partitions = 1).await;
    let broker = &Broker::serve(cluster.node(0)).await;
    create(broker, json!({"name": "q"})).await;
    let mut jobs = Vec::new();
    for slot in 0..4 {
        send_to_slot(broker, "q", slot * 7, json!([{"body": "{}", "keep": "1h"}])).await;
        let message = next(broker, "q").await;
        emit(broker, &message, 0, &["a"]).await;
        memo(broker, &message, 0, slot.into()).await;
        jobs.push((open(broker, &message, "").await, message));
    }
    grow(cluster.node(0), 4).await;
    for node in [1, 2] {
        cluster.crash(node).await;
        cluster.start_node(node).await;
        cluster.ready().await;
    }
    for (slot, (mut follower, message)) in jobs.into_iter().enumerate() {
        assert_eq!(emit(broker, &message, 1, &["b"]).await, "ok");
        assert_eq!(stored_memos(broker, &message).await[0]["value"], slot);
        ack(broker, "q", &message, Value::Null).await;
        assert_eq!(
            words(&parse(&follower.answer("GET").await.body)),
            "start1 a b succeeded"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn consumer_stores_and_producer_follows() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &key(node, "a", "operator", None).await;
    let producer = &key(node, "a", "producer", Some("q")).await;
    let consumer = &key(node, "a", "consumer", Some("q")).await;
    let limited = &key(node, "a", "operator", Some("other")).await;
    let foreign = &key(node, "b", "operator", None).await;
    call_with(broker, owner, "POST", json!({"name": "q"})).await;
    call_with(broker, producer, "POST /q/jobs", json!({"name": "n"})).await;
    let received = call_with(broker, consumer, "POST /q/receive", json!({"waitTime": 9})).await;
    let message = &received.json()["messages"][0];
    let receipt = &message["receipt"];
    for (route, body) in [
        (
            "POST /q/append",
            json!({"receipts": [{"receipt": receipt, "at": 0, "memos": [{"key": "k"}]}]}),
        ),
        ("POST /q/memos", json!({"receipt": receipt})),
        ("POST /q/ack", json!({"receipts": [receipt]})),
    ] {
        call_with(broker, producer, route, body.clone()).await.expect(403);
        call_with(broker, consumer, route, body).await.expect(200);
    }
    for (method, rest, statuses) in [
        ("GET", "/events", [200, 403, 403, 404, 200]),
        ("GET", "/memos", [200, 403, 403, 404, 200]),
        ("DELETE", "/memos", [403, 403, 403, 404, 204]),
    ] {
        for (key, status) in [producer, consumer, limited, foreign, owner]
            .into_iter()
            .zip(statuses)
        {
            let mut client = broker.client().await;
            client.send_with(method, &job_path(message, rest), key, "").await;
            client.answer(method).await.expect(status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_closes_without_an_end_when_its_key_is_revoked_or_its_node_stops() {
    let (broker, node) = Broker::start_with_api_keys().await;
    let owner = &key(&node, "a", "admin", None).await;
    let reader = &key(&node, "a", "producer", Some("q")).await;
    call_with(&broker, owner, "POST", json!({"name": "q"})).await;
    let sent = call_with(&broker, owner, "POST /q/jobs", json!({"name": "n"})).await;
    let job = &json!({"job": sent.json()});
    let (mut revoked, mut other) = (open(&broker, job, reader).await, open(&broker, job, owner).await);
    revoked.wait_for(":\n\n").await;
    other.wait_for(":\n\n").await;

    let mut admin = broker.client().await;
    admin.send_with("GET", "/v1/keys", owner, "").await;
    let keys = admin.answer("GET").await.expect(200).json();
    let mut keys = keys["keys"].as_array().unwrap().iter();
    let id = &keys.find(|key| key["roles"][0] == "producer").unwrap()["id"];
    admin.send_with("DELETE", &path("keys", id), owner, "").await;
    admin.answer("DELETE").await.expect(204);
    assert_eq!(words(&parse(&revoked.answer("GET").await.body)), "");

    let stopping = Instant::now();
    let ((), rest) = tokio::join!(broker.stop(), other.answer("GET"));
    assert_eq!(words(&parse(&rest.expect(200).body)), "");
    assert!(stopping.elapsed() < Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn follower_gets_nothing_of_a_later_job_with_the_same_id_in_another_queue() {
    let broker = &Broker::start().await;
    let job = json!([{"body": "{}", "keep": "1h", "jobId": "00000000-0000-4000-8000-000000000007"}]);
    create(broker, json!({"name": "q"})).await;
    create(broker, json!({"name": "other"})).await;
    send(broker, "q", job.clone()).await;
    let first = &next(broker, "q").await;
    // It does not read, so it is still in this output when the job is replaced.
    let mut slow = open(broker, first, "").await;
    let value = "x".repeat(1_000);
    for at in 0..2 {
        emit(broker, first, at * 1_000, &[&*value; 1_000]).await;
    }
    ack(broker, "q", first, Value::Null).await;
    broker
        .request("DELETE", &job_path(first, ""), "")
        .await
        .expect(204);

    send(broker, "other", job).await;
    let second = &next(broker, "other").await;
    let item = json!({"receipt": second["receipt"], "at": 0, "output": [{"value": "secret"}]});
    settle(broker, "other/append", json!([item])).await;
    ack(broker, "other", second, "secret".into()).await;
    assert_eq!(words(&events(broker, first).await), "start1 secret succeeded");
    let told = slow.answer("GET").await.body;
    assert!(told.contains(&value) && !told.contains("secret") && !told.contains("succeeded"));
}
