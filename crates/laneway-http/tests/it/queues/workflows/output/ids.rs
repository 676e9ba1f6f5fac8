//! An event's id and a chosen id each name one job.

use super::*;

const ID: &str = "0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47";

async fn finished_job(broker: &Broker) -> Value {
    let message = start_job(broker).await;
    emit(broker, &message, 0, &["a", "b"]).await;
    ack(broker, "q", &message, Value::Null).await;
    message
}

async fn resume(broker: &Broker, message: &Value, event: &Value) -> Answer {
    let query = format!("/events?after={}", event["id"].as_str().unwrap());
    broker.get(&job_path(message, &query)).await
}

#[tokio::test(start_paused = true)]
async fn event_id_of_another_job_is_refused() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    let jobs = [finished_job(broker).await, finished_job(broker).await];
    for (job, other) in [(&jobs[0], &jobs[1]), (&jobs[1], &jobs[0])] {
        for event in events(broker, other).await {
            assert_error(&resume(broker, job, &event).await, 400, "invalid_request");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn event_id_from_before_finalizing_has_the_old_form_and_resumes_afterwards() {
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    create_pair(&broker, "q").await;
    let job = &finished_job(&broker).await;
    let event = &events(&broker, job).await[1];
    assert_eq!(event["id"].as_str().unwrap().split('-').count(), 8);
    let broker = broker.restart().await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    assert_eq!(
        words(&parse(&resume(&broker, job, event).await.body)),
        "b succeeded"
    );
}

fn chosen(id: &str, group: Option<&str>) -> Value {
    json!({"body": "{}", "keep": "1h", "jobId": id, "groupId": group})
}

#[tokio::test(start_paused = true)]
async fn chosen_id_is_a_duplicate_in_every_queue_and_group() {
    let (broker, _others) = &Broker::start_three().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    create(broker, json!({"name": "plain"})).await;
    create(broker, json!({"name": "fifo", "type": "fifo"})).await;
    let places = [
        ("plain", None),
        ("q", Some("a")),
        ("q", Some("b")),
        ("fifo", Some("a")),
        ("fifo", Some("b")),
    ];
    for (at, (queue, group)) in places.into_iter().enumerate() {
        let id = &format!("00000000-0000-4000-8000-00000000000{at}");
        let first = send(broker, queue, json!([chosen(id, group)])).await[0].take();
        assert_eq!(first["duplicate"], false);
        let repeat_everywhere = async || {
            for (queue, group) in places {
                let repeat = &send(broker, queue, json!([chosen(id, group)])).await[0];
                assert_eq!(repeat["duplicate"], true, "{id} {queue} {group:?}");
                assert_eq!(repeat["messageId"], first["messageId"]);
                let operation = json!({"type": "sendMessage", "queue": queue, "message": chosen(id, group)});
                let body = json!({"operations": [operation]});
                let response = broker.post("/api/v1/transaction", &body).await.json();
                assert_eq!(response["results"][0]["duplicate"], true, "{response}");
            }
        };
        repeat_everywhere().await;
        ack(broker, queue, &next(broker, queue).await, Value::Null).await;
        repeat_everywhere().await;
    }
    assert_eq!(
        read(broker, "/v1/jobs").await["jobs"].as_array().unwrap().len(),
        places.len()
    );
}

#[tokio::test(start_paused = true)]
async fn request_with_one_id_in_two_groups_stores_nothing() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    let messages = json!({"messages": [chosen(ID, Some("a")), chosen(ID, Some("b"))]});
    assert_error(
        &call(broker, "POST /q/messages", messages).await,
        400,
        "invalid_request",
    );
    assert_error(&broker.get(&format!("/v1/jobs/{ID}")).await, 404, "job_not_found");
}
