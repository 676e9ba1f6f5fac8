//! A job becomes a dead letter instead of being deleted, and keeps its record and memos meanwhile.

use laneway_node::test_util::advance;

use super::*;

const REPLAY_ALL: &str = "/v1/dead-letters/tasks/replay?kind=message&queue=q-dead";

async fn start(settings: Value) -> Broker {
    let broker = Broker::start().await;
    create(&broker, settings).await;
    broker
}

async fn send_job(broker: &Broker) -> String {
    let job = json!({"body": r#"{"cents":500}"#, "keep": "1d", "maxAttempts": 1});
    path("jobs", &send(broker, "q", json!([job])).await[0]["jobId"])
}

/// Runs the next job, which stores a memo, a progress and a line of its log, and then fails for good.
async fn charge_and_fail(broker: &Broker) -> String {
    let message = next(broker, "q").await;
    let memo = json!({"receipt": message["receipt"], "at": 0, "memos": [{"key": "charge", "value": 500}]});
    assert_eq!(settle(broker, "q/append", json!([memo])).await[0]["ok"], true);
    assert_eq!(report(broker, &message, json!("charged")).await["ok"], true);
    let log = json!({"lines": [{"atMs": 1, "text": "declined"}]});
    let failure = json!({"receipt": message["receipt"], "log": log});
    assert_eq!(
        settle(broker, "q/dead-letter", json!([failure])).await[0]["ok"],
        true
    );
    let job = path("jobs", &message["job"]["id"]);
    broker.until(&job, |job| job["reason"] == "deadLettered").await;
    job
}

async fn memo_keys(broker: &Broker, job: &str) -> Value {
    column(&read(broker, &format!("{job}/memos")).await["memos"], "/key")
}

async fn until_gone(broker: &Broker, target: &str) {
    broker
        .until(target, |body| body["error"].get("code").is_some())
        .await;
    broker.get(target).await.expect(404);
}

#[tokio::test(start_paused = true)]
async fn record_and_memos_last_as_long_as_the_dead_letter() {
    let broker = start(json!({"name": "q", "forJobs": true})).await;
    let job = &send_job(&broker).await;
    charge_and_fail(&broker).await;
    broker.skip_days(13);
    let broker = &broker.restart().await;
    let listed = read(broker, "/v1/jobs?state=failed").await;
    assert_eq!(listed["jobs"].as_array().unwrap().len(), 1);

    broker.post(REPLAY_ALL, &json!({})).await.expect(201);
    let message = next(broker, "q").await;
    let memos = call(broker, "POST /q/memos", json!({"receipt": message["receipt"]})).await;
    assert_eq!(column(&memos.expect(200).json()["memos"], "/value"), json!([500]));
    settle(broker, "q/dead-letter", json!([message["receipt"]])).await;
    broker.until(job, |job| job["state"] == "failed").await;

    broker.skip_days(13);
    assert_eq!(memo_keys(broker, job).await, json!(["charge"]));
    broker.skip_days(2);
    until_gone(broker, job).await;
}

#[tokio::test(start_paused = true)]
async fn dead_job_outlives_its_workflow() {
    let broker = &start(json!({"name": "q", "forJobs": true})).await;
    let plan = json!({"steps": [step("a", &[], "succeeded", "q")]});
    let workflow = begin(broker, &plan).await;
    let job = &charge_and_fail(broker).await;
    broker.skip_days(2);
    until_gone(broker, &workflow).await;

    broker.post(REPLAY_ALL, &json!({})).await.expect(201);
    ack(broker, "q", &next(broker, "q").await, json!(7)).await;
    assert_eq!(memo_keys(broker, job).await, json!(["charge"]));
    assert_eq!(read(broker, job).await["result"], 7);
}

#[tokio::test(start_paused = true)]
async fn deletion_leaves_a_job_that_has_a_dead_letter() {
    let broker = &start(json!({"name": "q", "forJobs": true})).await;
    let job = &send_job(broker).await;
    charge_and_fail(broker).await;
    assert_error(&broker.request("DELETE", job, "").await, 409, "conflict");
    let deleted = broker.request("DELETE", "/v1/jobs?queue=q", "").await;
    assert_eq!(deleted.expect(200).json()["deleted"], 0);
    assert_eq!(memo_keys(broker, job).await, json!(["charge"]));

    broker
        .post(&format!("{job}/cancel"), &json!({}))
        .await
        .expect(200);
    broker.request("DELETE", job, "").await.expect(204);
    broker.get(job).await.expect(404);
}

async fn edit(broker: &Broker, payload: &str, status: u16) {
    let letters = read(broker, "/v1/dead-letters/messages?kind=message&queue=q-dead").await;
    let letter = letters["messages"][0]["id"].as_str().unwrap();
    let replay = format!("/v1/dead-letters/messages/{letter}/replay?kind=message&queue=q-dead");
    broker
        .post(&replay, &json!({"payload": payload}))
        .await
        .expect(status);
}

#[tokio::test(start_paused = true)]
async fn edit_that_is_invalid_or_changes_nothing_keeps_the_memos() {
    let broker = &start(json!({"name": "q", "forJobs": true})).await;
    let job = &send_job(broker).await;
    charge_and_fail(broker).await;
    for (payload, status) in [("", 400), ("{cents:5", 400), (r#"{ "cents": 500 }"#, 200)] {
        edit(broker, payload, status).await;
    }
    assert_eq!(next(broker, "q").await["body"], r#"{"cents":500}"#);
    assert_eq!(memo_keys(broker, job).await, json!(["charge"]));
}

#[tokio::test(start_paused = true)]
async fn edit_replaces_the_arguments_and_forgets_the_memos() {
    let broker = &start(json!({"name": "q", "forJobs": true})).await;
    let job = &send_job(broker).await;
    charge_and_fail(broker).await;
    let edited = r#"{"cents":5}"#;
    edit(broker, edited, 200).await;

    let message = next(broker, "q").await;
    assert_eq!(
        json!([message["body"], message["job"]["progress"]]),
        json!([edited, null])
    );
    assert_eq!(memo_keys(broker, job).await, json!([]));
    let record = read(broker, job).await;
    assert_eq!(record["arguments"], edited);
    assert_eq!(column(&record["log"]["lines"], "/text"), json!(["declined"]));
}

#[tokio::test(start_paused = true)]
async fn retention_makes_a_job_a_dead_letter_and_deletes_a_plain_message() {
    for has_dead_letter_queue in [true, false] {
        let broker = &Broker::start().await;
        if has_dead_letter_queue {
            create_pair(broker, "q").await;
        } else {
            create(broker, json!({"name": "q"})).await;
        }
        let messages = json!([{"body": "plain"}, {"body": "job", "keep": "1h"}, {"body": "plain"}]);
        let job = &path("jobs", &send(broker, "q", messages).await[1]["jobId"]);
        broker.skip_days(5);
        broker.until(job, |job| job["state"] == "failed").await;
        let record = read(broker, job).await;
        assert_eq!(
            json!([record["reason"], record["error"]]),
            json!(["deadLettered", "expired"])
        );
        broker
            .until("/v1/queues/q", |queue| queue["approximate"]["visible"] == 0)
            .await;

        // The dead letter's retention begins with its move.
        broker.skip_days(3);
        assert_eq!(get(broker, "/q-dead").await["approximate"]["visible"], 1);
        broker.post(REPLAY_ALL, &json!({})).await.expect(201);
        ack(broker, "q", &next(broker, "q").await, json!(7)).await;
        assert_eq!(read(broker, job).await["result"], 7);
    }
}

#[tokio::test(start_paused = true)]
async fn running_job_finishes_past_its_retention() {
    let broker = &start(json!({"name": "q", "retention": "1m"})).await;
    let job = &send_job(broker).await;
    let message = next(broker, "q").await;
    send(broker, "q", json!([{"body": "plain"}])).await;
    advance(61_000).await;
    broker
        .until("/v1/queues/q", |queue| queue["approximate"]["visible"] == 0)
        .await;
    assert_eq!(ack(broker, "q", &message, json!(7)).await["ok"], true);
    assert_eq!(read(broker, job).await["result"], 7);
}
