//! Jobs and workflows that nobody looks at for days.

use super::*;

/// What the libraries create for a job's queue.
async fn create_with_job_defaults(broker: &Broker, mut settings: Value) {
    create(broker, json!({"name": "q-dead", "retention": "14d"})).await;
    settings["retention"] = "14d".into();
    settings["deadLetterOnRetention"] = true.into();
    settings["redrive"] = json!({"deadLetterQueue": "q-dead", "maxReceiveCount": 10});
    settings["retry"] = json!({"delay": 1, "backoff": "exponential", "maxDelay": 3600});
    create(broker, settings).await;
}

#[tokio::test(start_paused = true)]
async fn create_need_not_repeat_the_defaults_for_jobs() {
    let broker = &Broker::start().await;
    create_with_job_defaults(broker, json!({"name": "q", "delay": 5})).await;
    let before = get(broker, "/q").await;
    for (status, body) in [
        (200, json!({"name": "q", "delay": 5})),
        (409, json!({"name": "q"})),
        (409, json!({"name": "q", "delay": 5, "retention": "4d"})),
        (409, json!({"name": "q", "delay": 5, "redrive": null})),
        (409, json!({"name": "q-dead"})),
    ] {
        broker.post("/v1/queues", &body).await.expect(status);
    }
    assert_eq!(get(broker, "/q").await, before);
}

#[tokio::test(start_paused = true)]
async fn replay_restores_a_record_that_its_keep_has_ended() {
    let broker = &Broker::start_at(laneway_node::FeatureLevel::FLOOR).await;
    create_with_job_defaults(broker, json!({"name": "q"})).await;
    let chosen = json!("6f9619ff-8b86-4011-b42d-00c04fc964ff");
    for (chosen, failure, is_redrive) in [(Value::Null, "nack", true), (chosen, "dead-letter", false)] {
        let attempts = if failure == "nack" { 1 } else { 2 };
        let job = json!({"body": "a", "keep": "1d", "jobId": chosen, "maxAttempts": attempts, "attributes": {"job": "bill"}});
        let id = send(broker, "q", json!([job])).await[0]["jobId"].take();
        end(broker, "q", failure, &Value::Null).await;
        broker.skip_days(3);
        broker.get(&path("jobs", &id)).await.expect(404);

        let replay = if is_redrive {
            call(broker, "POST /q-dead/redrives", json!({})).await
        } else {
            broker
                .post(
                    "/v1/dead-letters/tasks/replay?kind=message&queue=q-dead",
                    &json!({}),
                )
                .await
        };
        assert!(replay.status < 300, "{replay:?}");
        let message = next(broker, "q").await;
        assert_eq!(
            json!([message["job"]["id"], message["job"]["maxAttempts"]]),
            json!([id, attempts])
        );
        settle(
            broker,
            "q/sleep",
            json!([{"receipt": message["receipt"], "delay": 1}]),
        )
        .await;
        ack(broker, "q", &next(broker, "q").await, json!(7)).await;
        let job = read(broker, &path("jobs", &id)).await;
        assert_eq!(
            json!([job["state"], job["result"], job["name"], job["arguments"]]),
            json!(["succeeded", 7, "bill", "a"])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_of_a_workflow_is_announced_named_and_remembered() {
    let broker = &Broker::start().await;
    create_with_job_defaults(broker, json!({"name": "q"})).await;
    let plan = |key: &str| json!({"key": key, "steps": [step("a", &[], "succeeded", "q")]});
    let (late, cancelled) = (
        begin(broker, &plan("late")).await,
        begin(broker, &plan("cancelled")).await,
    );
    let until_warned = async |timed_out: Value| {
        let has_them = |overview: &Value| {
            overview
                .get("workflowWarnings")
                .is_some_and(|all| column(all, "/timedOut") == timed_out)
        };
        broker.until("/v1/overview", has_them).await;
    };
    broker.skip_days(6);
    until_warned(json!([false, false])).await;
    broker
        .post(&format!("{cancelled}/cancel"), &json!({}))
        .await
        .expect(200);
    assert_eq!(read(broker, &cancelled).await.get("reason"), None);

    broker.skip_days(1);
    until_warned(json!([true])).await;
    let workflow = read(broker, &late).await;
    assert_eq!(
        json!([workflow["state"], workflow["reason"]]),
        json!(["cancelled", "timeout"])
    );

    begin(broker, &plan("next")).await;
    broker.skip_days(6);
    broker.get(&late).await.expect(404);
    until_warned(json!([false, true])).await;
}
