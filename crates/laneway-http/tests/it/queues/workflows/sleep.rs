//! Jobs that sleep and are woken.

use std::time::Duration;

use super::*;

async fn sleep_for(broker: &Broker, message: &Value, delay: &str) -> Value {
    settle(
        broker,
        "q/sleep",
        json!([{"receipt": message["receipt"], "delay": delay}]),
    )
    .await[0]
        .take()
}

pub(super) async fn sleep(broker: &Broker, message: &Value) {
    assert_eq!(sleep_for(broker, message, "3d").await["ok"], true);
}

pub(super) async fn wake(broker: &Broker, message: &Value, key: &str, signal: Value) -> Answer {
    let target = path("jobs", &message["job"]["id"]) + "/wake";
    let body = json!({"signal": signal}).to_string();
    let mut client = broker.client().await;
    client
        .send_with("POST", &target, &format!("Idempotency-Key: {key}\r\n"), &body)
        .await;
    client.answer("POST").await
}

async fn job_of(broker: &Broker, message: &Value) -> Value {
    read(broker, &path("jobs", &message["job"]["id"])).await
}

/// Receives a job, and checks its receive count, sleeps and signal.
async fn expect_run(broker: &Broker, expected: Value) -> Value {
    let message = next(broker, "q").await;
    let job = &message["job"];
    assert_eq!(
        json!([message["receiveCount"], job["sleeps"], job["signal"]]),
        expected
    );
    assert_eq!(job["woken"] == true, !expected[2].is_null());
    message
}

#[tokio::test(start_paused = true)]
async fn sleeping_job_frees_its_place_and_keeps_its_key_progress_and_attempts() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "limits": {"maxInFlight": 1}})).await;
    let unique = json!([{"body": "a", "keep": "1h", "uniqueKey": "k"}]);
    send(&broker, "q", unique.clone()).await;
    let failed = next(&broker, "q").await;
    settle(&broker, "q/nack", json!([failed["receipt"]])).await;
    let first = expect_run(&broker, json!([2, null, null])).await;
    report(&broker, &first, json!(7)).await;
    sleep(&broker, &first).await;

    let broker = &broker.restart().await;
    sleep(broker, &first).await;
    assert_eq!(ack(broker, "q", &first, json!(0)).await["ok"], false);
    let job = job_of(broker, &first).await;
    assert_eq!(
        json!([job["state"], job["sleeping"], job["attempts"]]),
        json!(["waiting", true, 1])
    );
    assert_eq!(send(broker, "q", unique).await[0]["duplicate"], true);
    send(broker, "q", json!([{"body": "other"}])).await;
    ack(broker, "q", &next(broker, "q").await, Value::Null).await;

    wake(broker, &first, "1", json!("yes")).await.expect(204);
    let woken = expect_run(broker, json!([2, 1, "yes"])).await;
    assert_eq!(
        json!([woken["messageId"], woken["job"]["progress"]]),
        json!([first["messageId"], 7])
    );
    settle(broker, "q/nack", json!([woken["receipt"]])).await;
    let last = expect_run(broker, json!([3, 1, "yes"])).await;
    ack(broker, "q", &last, Value::Null).await;
    assert_eq!(job_of(broker, &first).await["attempts"], 3);

    wake(broker, &first, "1", json!("yes")).await.expect(204);
    let late = wake(broker, &first, "2", json!("yes")).await;
    assert_error(&late, 409, "job_ended");
    assert!(
        late.json()["error"]["message"]
            .as_str()
            .unwrap()
            .ends_with("succeeded")
    );
}

#[tokio::test(start_paused = true)]
async fn unseen_wake_ends_one_sleep_and_a_sleep_outlasts_retention() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "retention": 60})).await;
    let workflow = begin(broker, &json!({"steps": [step("only", &[], "succeeded", "q")]})).await;
    let first = next(broker, "q").await;
    wake(broker, &first, "1", json!(1)).await.expect(204);
    sleep(broker, &first).await;
    let second = expect_run(broker, json!([1, 1, 1])).await;
    wake(broker, &first, "1", json!(1)).await.expect(204);
    assert_error(
        &wake(broker, &first, "1", json!(2)).await,
        409,
        "idempotency_mismatch",
    );
    sleep_for(broker, &second, "70s").await;
    tokio::time::sleep(Duration::from_secs(65)).await;
    assert_eq!(job_of(broker, &first).await["sleeping"], true);
    let third = expect_run(broker, json!([1, 2, null])).await;
    ack(broker, "q", &third, Value::Null).await;
    assert_eq!(read(broker, &workflow).await["state"], "succeeded");
}

#[tokio::test(start_paused = true)]
async fn refused_sleep_leaves_the_message_in_flight() {
    for (kind, message, reason) in [
        ("fifo", json!({"body": "a", "keep": 60, "groupId": "g"}), "fifo"),
        ("standard", json!({"body": "a"}), "keep"),
    ] {
        let broker = &Broker::start().await;
        create(broker, json!({"name": "q", "type": kind})).await;
        send(broker, "q", json!([message])).await;
        let message = next(broker, "q").await;
        let error = sleep_for(broker, &message, "1s").await["error"].take();
        assert_eq!(error["code"], "invalid_request");
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
        for delay in [json!("367d"), json!(-1), Value::Null] {
            let body = json!({"receipts": [{"receipt": message["receipt"], "delay": delay}]});
            call(broker, "POST /q/sleep", body).await.expect(400);
        }
        if message["job"].is_object() {
            assert_error(
                &wake(broker, &message, "1", "x".repeat(4095).into()).await,
                413,
                "message_too_large",
            );
        }
        assert_eq!(ack(broker, "q", &message, Value::Null).await["ok"], true);
    }
}
