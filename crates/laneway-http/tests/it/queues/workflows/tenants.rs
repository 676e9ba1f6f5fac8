//! The tenant of a job or a workflow.

use super::*;

fn of_tenant(tenant: &str, queues: &[&str], jobs: usize) -> Value {
    let jobs = queues
        .iter()
        .flat_map(|queue| vec![json!({"queue": queue, "body": tenant}); jobs]);
    json!({"groupId": tenant, "steps": [{"name": "a", "jobs": Vec::from_iter(jobs)}]})
}

async fn refusal(broker: &Broker, target: &str, body: &Value) -> String {
    let response = broker.post(target, body).await.expect(400).json();
    response["error"]["message"].as_str().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn small_tenants_workflow_does_not_wait_for_the_workflows_of_another() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    for _ in 0..20 {
        begin(broker, &of_tenant("large", &["q"], 50)).await;
    }
    for tenant in ["a", "b", "c"] {
        begin(broker, &of_tenant(tenant, &["q"], 1)).await;
        let mut places = 1;
        while next(broker, "q").await["groupId"] != tenant {
            places += 1;
            assert!(places <= 60, "{tenant}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn workflow_shares_its_tenants_limit_in_each_queue_also_for_later_and_added_jobs() {
    let broker = Broker::start().await;
    let limits = json!({"perKey": {"maxInFlight": 1}});
    for name in ["q", "r"] {
        let settings = json!({"name": name, "limits": limits});
        create(&broker, settings.clone()).await;
        broker.post("/v1/queues", &settings).await.expect(200);
    }
    let steps = [
        step("a", &[], "succeeded", "q"),
        step("b", &["a"], "succeeded", "r"),
    ];
    let workflow = begin(&broker, &json!({"groupId": "acme", "steps": steps})).await;
    let first = next(&broker, "q").await;
    let added = json!({"receipt": first["receipt"], "jobs": [{"queue": "r", "body": "added", "key": "k"}]});
    let target = format!("{workflow}/steps/b/jobs");
    broker.post(&target, &added).await.expect(201);
    let mut foreign = added;
    foreign["jobs"][0]["groupId"] = "other".into();
    assert!(refusal(&broker, &target, &foreign).await.contains("its groupId"));
    let plain = json!([{"body": "plain", "groupId": "acme", "keep": "1h"}]);
    let sent = send(&broker, "q", plain.clone()).await[0].take();
    send(&broker, "r", plain).await;
    assert_eq!(receive(&broker, "q").await, json!([]));
    ack(&broker, "q", &first, Value::Null).await;

    let broker = &broker.restart().await;
    for _ in 0..3 {
        let message = next(broker, "r").await;
        assert_eq!(message["groupId"], "acme");
        assert_eq!(receive(broker, "r").await, json!([]));
        ack(broker, "r", &message, Value::Null).await;
    }
    let ended = read(broker, &workflow).await;
    assert_eq!(
        json!([ended["state"], ended["groupId"]]),
        json!(["succeeded", "acme"])
    );
    let jobs = read(broker, &target).await;
    assert_eq!(column(&jobs["jobs"], "/groupId"), json!(["acme", "acme"]));
    assert_eq!(
        read(broker, &path("jobs", &sent["jobId"])).await["groupId"],
        "acme"
    );
}

#[tokio::test(start_paused = true)]
async fn each_tenant_has_its_own_keys_and_a_job_can_name_the_tenant() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    create(broker, json!({"name": "plain"})).await;
    for (tenant, status) in [(None, 201), (Some("a"), 201), (Some("b"), 201), (Some("a"), 200)] {
        let jobs = json!([{"queue": "plain", "body": "1"}, {"queue": "q", "body": "2", "groupId": tenant}]);
        let body = json!({"key": "k", "steps": [{"name": "a", "jobs": jobs}]});
        let workflow = broker.post("/v1/workflows", &body).await.expect(status).json();
        assert_eq!(workflow["groupId"], json!(tenant));
    }
}

#[tokio::test(start_paused = true)]
async fn workflow_is_refused_where_its_tenant_would_be_ignored_or_inexact() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    for name in ["plain", "late"] {
        create(broker, json!({"name": name})).await;
    }
    call(broker, "PATCH /late", json!({"fairGroups": true}))
        .await
        .expect(200);
    broker
        .post("/v1/queues", &json!({"name": "late", "fairGroups": true}))
        .await
        .expect(200);
    begin(broker, &of_tenant("a", &["late", "plain"], 1)).await;
    let mut mixed = of_tenant("a", &["q"], 2);
    mixed["steps"][0]["jobs"][1]["groupId"] = "b".into();
    for (body, cause) in [
        (of_tenant("a", &["plain"], 1), "fairGroups"),
        (of_tenant("a", &["q", "late"], 1), "would not be exact"),
        (of_tenant("\0later", &["q"], 1), "NUL"),
        (of_tenant(&"a".repeat(129), &["q"], 1), "128 characters"),
        (mixed, "a workflow for each tenant"),
    ] {
        let message = refusal(broker, "/v1/workflows", &body).await;
        assert!(message.contains(cause), "{message}");
    }
    assert_eq!(receive(broker, "q").await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn redrive_to_another_queue_keeps_a_tenant_under_one_limit() {
    let broker = &Broker::start().await;
    let limits = json!({"perKey": {"maxInFlight": 1}});
    create(broker, json!({"name": "dead"})).await;
    create(broker, json!({"name": "r", "limits": limits})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(
        broker,
        json!({"name": "q", "fairGroups": true, "redrive": redrive}),
    )
    .await;
    begin(broker, &of_tenant("a", &["q"], 1)).await;
    end(broker, "q", "dead-letter", &Value::Null).await;
    call(broker, "POST /dead/redrives", json!({"destinationQueueId": "r"}))
        .await
        .expect(201);
    next(broker, "r").await;
    send(broker, "r", json!([{"body": "b", "groupId": "a"}])).await;
    assert_eq!(receive(broker, "r").await, json!([]));
}
