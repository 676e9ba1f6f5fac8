//! `POST /v1/queues/{id}/jobs`, and queues with the defaults for jobs.

use super::*;

async fn names(broker: &Broker) -> Value {
    column(&get(broker, "").await["queues"], "/name")
}

async fn send_job(broker: &Broker, job: Value) -> Answer {
    call(broker, "POST /q/jobs", job).await
}

#[track_caller]
fn assert_message(response: &Answer, status: u16, part: &str) {
    let body = response.json();
    let message = body["error"]["message"].as_str().unwrap_or_default();
    assert!(
        response.status == status && message.contains(part),
        "{response:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn for_jobs_fills_in_what_is_left_out() {
    let broker = &Broker::start().await;
    let request = json!({"name": "q", "forJobs": true, "type": "fifo", "visibilityTimeout": 7});
    let key = "Idempotency-Key: k\r\n";
    let queue = call_with(broker, key, "POST", request.clone())
        .await
        .expect(201)
        .json();
    let dead = get(broker, "/q-dead").await;
    assert_eq!(
        json!([
            queue["retention"],
            queue["deadLetterOnRetention"],
            queue["visibilityTimeout"],
            queue["redrive"],
            queue["retry"]
        ]),
        json!([1_209_600, true, 7, {"deadLetterQueue": dead["id"], "maxReceiveCount": 10}, {"delay": 1, "backoff": "exponential", "maxDelay": 3600}])
    );
    assert_eq!(
        json!([dead["retention"], dead["type"]]),
        json!([1_209_600, "fifo"])
    );
    call(broker, "POST", request).await.expect(200);
    call(
        broker,
        "POST",
        json!({"name": "q", "type": "fifo", "visibilityTimeout": 7}),
    )
    .await
    .expect(200);

    let redrive = json!({"deadLetterQueue": "q-dead", "maxReceiveCount": 2});
    let own = create(
        broker,
        json!({"name": "own", "forJobs": true, "type": "fifo", "redrive": redrive}),
    )
    .await;
    assert_eq!(
        json!([own["retry"], own["redrive"]["maxReceiveCount"]]),
        json!([null, 2])
    );
    let bare = create(
        broker,
        json!({"name": "bare", "forJobs": true, "redrive": null, "retention": 60}),
    )
    .await;
    assert_eq!(json!([bare["redrive"], bare["retention"]]), json!([null, 60]));
    assert_eq!(names(broker).await, json!(["bare", "own", "q", "q-dead"]));
}

#[tokio::test(start_paused = true)]
async fn refused_creation_leaves_no_queue() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "plain", "forJobs": false})).await;
    for (line, mut body, status, part) in [
        ("POST", json!({"name": "plain"}), 409, "exists"),
        ("POST", json!({"name": "q", "delay": 901}), 400, "delay"),
        ("POST", json!({"name": "q".repeat(76)}), 400, "75"),
        ("PATCH /plain", json!({}), 400, "forJobs"),
    ] {
        body["forJobs"] = true.into();
        assert_message(&call(broker, line, body).await, status, part);
    }
    assert_eq!(names(broker).await, json!(["plain"]));
}

#[tokio::test(start_paused = true)]
async fn job_arrives_with_its_name_and_exact_arguments() {
    let broker = &Broker::start().await;
    let mut client = broker.client().await;
    let arguments = r#"{ "z": 12345678901234567890123, "a": [ 1.10, " \\", "\" é" ] }"#;
    let body = format!(r#"{{"name":"n","arguments":{arguments},"maxAttempts":3,"attributes":{{"k":"v"}}}}"#);
    client.send_with("POST", "/v1/queues/q/jobs", "", &body).await;
    let sent = client.answer("POST").await.expect(201).json();
    assert_eq!(sent, json!({"id": sent["id"], "duplicate": false}));
    assert_eq!(names(broker).await, json!(["q", "q-dead"]));
    let received = &receive(broker, "q").await[0];
    assert_eq!(
        received["body"],
        r#"{"z":12345678901234567890123,"a":[1.10," \\","\" é"]}"#
    );
    assert_eq!(received["attributes"], json!({"job": "n", "k": "v"}));
    assert_eq!(
        json!([received["job"]["id"], received["job"]["maxAttempts"]]),
        json!([sent["id"], 3])
    );
}

#[tokio::test(start_paused = true)]
async fn repeat_is_one_job_and_can_wait_for_its_result() {
    let broker = &Broker::start().await;
    let send = |wait: u32| {
        call_with(
            broker,
            "Idempotency-Key: k\r\n",
            "POST /q/jobs",
            json!({"name": "n", "waitTime": wait}),
        )
    };
    let first = send(1).await.expect(201).json();
    assert_eq!(first["job"]["state"], "ready");
    let work = async {
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let received = receive(broker, "q").await;
        assert_eq!(column(&received, "/body"), json!(["{}"]));
        settle(
            broker,
            "q/ack",
            json!([{"receipt": received[0]["receipt"], "result": 42}]),
        )
        .await;
    };
    let (again, ()) = tokio::join!(send(20), work);
    let again = again.expect(201).json();
    assert_eq!(
        json!([again["id"], again["job"]["result"]]),
        json!([first["id"], 42])
    );

    let unique = json!({"name": "n", "uniqueKey": "u"});
    let first = send_job(broker, unique.clone()).await.expect(201).json();
    assert_eq!(
        send_job(broker, unique).await.expect(200).json(),
        json!({"id": first["id"], "duplicate": true})
    );
}

#[tokio::test(start_paused = true)]
async fn invalid_job_fails_the_request() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([{"body": "plain", "uniqueKey": "taken"}])).await;
    let ten = Value::from_iter((0..10).map(|n| (n.to_string(), "v")));
    for (job, status, part) in [
        (json!({}), 400, "name"),
        (json!({"name": ""}), 400, "name"),
        (json!({"name": "n", "args": 1}), 400, "args"),
        (json!({"name": "n", "waitTime": 61}), 400, "waitTime"),
        (json!({"name": "n", "priority": 10}), 400, "priority"),
        (json!({"name": "n", "groupId": "g"}), 400, "groupId"),
        (
            json!({"name": "n", "attributes": {"job": "other"}}),
            400,
            "carries the name",
        ),
        (json!({"name": "n", "attributes": ten}), 400, "at most 9"),
        (
            json!({"name": "n", "arguments": "x".repeat(300_000)}),
            413,
            "262144",
        ),
        (json!({"name": "n", "uniqueKey": "taken"}), 409, "no job record"),
    ] {
        let response = send_job(broker, job).await;
        assert_message(&response, status, part);
        assert!(!response.json().to_string().contains("messages["), "{response:?}");
    }
    assert_eq!(column(&receive(broker, "q").await, "/body"), json!(["plain"]));
}

#[tokio::test(start_paused = true)]
async fn producer_learns_the_command_that_creates_its_queue() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let producer = &key(node, "a", "producer", None).await;
    let job = json!({"name": "n", "waitTime": 1});
    let workflow = json!({"steps": [{"name": "s", "jobs": [{"queue": "q", "body": "{}"}]}]});
    for (path, body, flag) in [
        ("queues/q/jobs", job.clone(), " --for-jobs"),
        (
            "queues/name:q/messages",
            json!({"messages": [{"body": "{}", "keep": 60}]}),
            " --for-jobs",
        ),
        ("workflows", workflow, " --for-jobs"),
        ("queues/q/messages", json!({"messages": [{"body": "{}"}]}), ""),
    ] {
        let mut client = broker.client().await;
        client
            .send_with("POST", &format!("/v1/{path}"), producer, &body.to_string())
            .await;
        let response = client.answer("POST").await;
        assert_error(&response, 404, "queue_not_found");
        let message = response.json()["error"]["message"].take();
        assert!(
            message
                .as_str()
                .unwrap()
                .ends_with(&format!("laneway ctl queue create q{flag}")),
            "{message}"
        );
    }

    // The key's patterns must cover the dead-letter queue too.
    let limited = &key(node, "a", "operator", Some("q")).await;
    assert_message(
        &call_with(broker, limited, "POST /q/jobs", job.clone()).await,
        403,
        "q-dead",
    );
    let operator = &key(node, "a", "operator", Some("q*")).await;
    call_with(broker, operator, "POST /q/jobs", job.clone())
        .await
        .expect(201);
    let sent = call_with(broker, producer, "POST /q/jobs", job)
        .await
        .expect(201)
        .json();
    assert_eq!(
        json!([sent["job"]["state"], sent["job"]["arguments"]]),
        json!(["ready", null])
    );
}

#[tokio::test(start_paused = true)]
async fn refused_job_creates_no_queue() {
    let broker = &Broker::start().await;
    for (mut job, status, cause) in [
        (json!({"arguments": "x".repeat(300_000)}), 413, "maxMessageBytes"),
        (json!({"priority": 10}), 400, "priority"),
        (json!({"keep": 1}), 400, "keep"),
        (json!({"ttl": 0}), 400, "ttl"),
        (json!({"delay": "367d"}), 400, "delay"),
        (json!({"maxAttempts": 0}), 400, "maxAttempts"),
        (json!({"groupId": "acme"}), 400, "groupId"),
        (json!({"uniqueKey": "k", "dedupId": "d"}), 400, "uniqueKey"),
        (json!({"attributes": {"a b": "c"}}), 400, "attribute"),
    ] {
        job["name"] = json!("n");
        assert_message(&send_job(broker, job).await, status, cause);
        assert_eq!(names(broker).await, json!([]), "{cause}");
    }
    send_job(broker, json!({"name": "n"})).await.expect(201);
    assert_eq!(names(broker).await, json!(["q", "q-dead"]));
}

#[tokio::test(start_paused = true)]
async fn refused_transaction_creates_no_queue_or_group() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    broker.push_numbers("lanes", "a", 0..1).await;
    let transact = async |body: String| {
        let operations = json!([
            {"type": "push", "items": [{"queue": "new", "payload": 1}]},
            {"type": "sendMessage", "queue": "q", "message": {"body": body}},
        ]);
        let position = json!({"queue": "lanes", "partition": "a", "consumerGroup": "g", "offset": 0});
        let request = json!({"operations": operations, "positions": [position]});
        broker.post("/api/v1/transaction", &request).await
    };
    let exist = async || {
        let groups = broker.get("/api/v1/consumer-groups").await.body;
        let has_queue = broker.node.known_queue("new").is_some();
        [groups.contains(r#""g""#), has_queue]
    };
    transact("x".repeat(300_000)).await.expect(413);
    assert_eq!(exist().await, [false; 2]);
    assert_eq!(transact("x".to_owned()).await.json()["success"], true);
    assert_eq!(exist().await, [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn push_that_is_too_large_for_a_command_creates_no_queue() {
    let broker = &Broker::start().await;
    let item = laneway_node::PushItem {
        queue: "new".into(),
        lane: "a".into(),
        transaction_id: "".into(),
        trace_id: None,
        producer: None,
        payload: vec![b'1'; 1 << 20].into(),
    };
    let request = laneway_node::PushRequest {
        request_id: None,
        items: vec![item; 128],
    };
    let error = broker.node.push(request).await.unwrap_err();
    assert_eq!(error.class, laneway_node::ErrorClass::TooLarge);
    assert!(broker.node.known_queue("new").is_none());
}
