//! Jobs with records, and workflows.

mod actions;
mod arguments;
mod children;
mod costs;
mod damage;
mod dead;
mod held;
mod history;
mod log;
mod named;
mod no_room;
mod operations;
mod outcomes;
mod output;
mod prefetch;
mod send;
mod sleep;
mod start;
mod tenants;
mod weekend;

use laneway_node::EncryptionKey;

use super::access::key;
use super::*;
use crate::metrics::page_with;

/// Creates `queue` with the dead-letter queue `<queue>-dead`.
async fn create_pair(broker: &Broker, queue: &str) {
    let dead = format!("{queue}-dead");
    create(broker, json!({"name": dead})).await;
    let redrive = json!({"deadLetterQueue": dead, "maxReceiveCount": 5});
    create(broker, json!({"name": queue, "redrive": redrive})).await;
}

fn path(kind: &str, id: &Value) -> String {
    format!("/v1/{kind}/{}", id.as_str().unwrap())
}

async fn read(broker: &Broker, target: &str) -> Value {
    broker.get(target).await.expect(200).json()
}

/// Creates a workflow and returns its path.
async fn begin(broker: &Broker, workflow: &Value) -> String {
    let created = broker.post("/v1/workflows", workflow).await.expect(201).json();
    path("workflows", &created["id"])
}

fn step(name: &str, after: &[&str], when: &str, queue: &str) -> Value {
    json!({"name": name, "after": after, "when": when, "jobs": [{"queue": queue, "body": name}]})
}

async fn next(broker: &Broker, queue: &str) -> Value {
    let body = json!({"waitTime": 30, "visibilityTimeout": "1h"});
    let response = call(broker, &format!("POST /{queue}/receive"), body).await;
    let message = response.expect(200).json()["messages"][0].take();
    assert!(message.is_object(), "nothing came from {queue}");
    message
}

async fn ack(broker: &Broker, queue: &str, message: &Value, result: Value) -> Value {
    let receipts = json!([{"receipt": message["receipt"], "result": result}]);
    settle(broker, &format!("{queue}/ack"), receipts).await[0].take()
}

async fn report(broker: &Broker, message: &Value, progress: Value) -> Value {
    let change = json!({"receipt": message["receipt"], "visibilityTimeout": 3600, "progress": progress});
    settle(broker, "q/visibility", json!([change])).await[0].take()
}

/// Ends the only message of `queue` in the given way.
async fn end(broker: &Broker, queue: &str, how: &str, job: &Value) {
    let on_queue = async |method: &str, rest: &str| {
        let response = call(broker, &format!("{method} /{queue}{rest}"), json!({})).await;
        assert!(response.status < 300, "{how}: {response:?}");
    };
    match how {
        "purge" => on_queue("POST", "/purge").await,
        "delete-queue" => on_queue("DELETE", "").await,
        "delete" => {
            on_queue(
                "DELETE",
                &format!("/messages/{}", job["messageId"].as_str().unwrap()),
            )
            .await
        }
        "cancel" => drop(
            broker
                .post(&(path("jobs", &job["id"]) + "/cancel"), &json!({}))
                .await
                .expect(200),
        ),
        "sqs" => {
            let headers =
                "content-type: application/x-amz-json-1.0\r\nx-amz-target: AmazonSQS.DeleteMessage\r\n";
            let receipt = next(broker, queue).await["receipt"].take();
            let body = json!({"QueueUrl": format!("/000000000000/{queue}"), "ReceiptHandle": receipt});
            let mut client = broker.client().await;
            client.send_with("POST", "/", headers, &body.to_string()).await;
            client.answer("POST").await.expect(200);
        }
        _ => {
            let receipts = json!([next(broker, queue).await["receipt"]]);
            assert_eq!(
                settle(broker, &format!("{queue}/{how}"), receipts).await[0]["ok"],
                true
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn job_keeps_its_progress_and_first_result_through_a_retry_and_a_restart() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    let message = json!([{"body": "a", "keep": "1h", "dedupId": "d"}]);
    let sent = send(&broker, "q", message.clone()).await[0].take();
    assert_eq!(send(&broker, "q", message).await[0]["jobId"], sent["jobId"]);
    let job = &path("jobs", &sent["jobId"]);
    assert_eq!(read(&broker, job).await["state"], "ready");

    let first = next(&broker, "q").await;
    assert_eq!(
        first["job"],
        json!({"id": sent["jobId"], "workflow": null, "step": null, "progress": null})
    );
    assert_eq!(report(&broker, &first, json!({"cursor": 7})).await["ok"], true);
    let refused = report(&broker, &first, "x".repeat(4095).into()).await;
    assert_eq!(refused["error"]["code"], "payload_too_large");
    settle(
        &broker,
        "q/nack",
        json!([{"receipt": first["receipt"], "delay": 0, "error": "boom"}]),
    )
    .await;
    let second = next(&broker, "q").await;
    assert_eq!(second["job"]["progress"], json!({"cursor": 7}));
    assert_eq!(ack(&broker, "q", &first, json!("stale")).await["ok"], false);
    let refused = ack(&broker, "q", &second, "x".repeat((1 << 20) - 1).into()).await;
    assert_eq!(refused["error"]["code"], "payload_too_large");

    let mut waiter = broker.client().await;
    waiter
        .send_with("GET", &format!("{job}?waitTime=1m"), "", "")
        .await;
    for result in [1, 2] {
        assert_eq!(ack(&broker, "q", &second, json!([result])).await["ok"], true);
    }
    let ended = waiter.answer("GET").await.expect(200).json();
    let shown = ["state", "result", "attempts", "queue", "messageId"].map(|field| &ended[field]);
    assert_eq!(json!(shown), json!(["succeeded", [1], 2, "q", sent["messageId"]]));
    assert_error(
        &broker.post(&format!("{job}/cancel"), &json!({})).await,
        409,
        "job_ended",
    );
    drop(waiter);
    let broker = broker.restart().await;
    assert_eq!(read(&broker, job).await, ended);
}

#[tokio::test(start_paused = true)]
async fn job_of_a_transaction_expires_or_is_cancelled_in_flight() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let commit = async |message: Value| {
        let body = json!({"operations": [{"type": "sendMessage", "queue": "q", "message": message}]});
        let response = broker.post("/api/v1/transaction", &body).await.expect(200).json();
        path("jobs", &response["results"][0]["jobId"])
    };
    let job = commit(json!({"body": "a", "keep": 60, "ttl": 1})).await;
    assert_eq!(
        read(broker, &format!("{job}?waitTime=60")).await["reason"],
        "expired"
    );

    let job = commit(json!({"body": "b", "keep": 60})).await;
    let running = next(broker, "q").await;
    let cancelled = broker.post(&format!("{job}/cancel"), &json!({})).await;
    assert_eq!(cancelled.expect(200).json()["state"], "cancelled");
    assert_eq!(report(broker, &running, json!(1)).await["ok"], false);
    ack(broker, "q", &running, json!("late")).await;
    let record = read(broker, &job).await;
    assert_eq!(
        json!([record["state"], record["result"]]),
        json!(["cancelled", null])
    );
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_message_decides_the_following_steps() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "later"})).await;
    for (how, state, reason) in [
        ("ack", "succeeded", None),
        ("sqs", "succeeded", None),
        ("dead-letter", "failed", Some("deadLettered")),
        ("purge", "failed", Some("purged")),
        ("delete-queue", "failed", Some("queueDeleted")),
        ("delete", "cancelled", None),
        ("cancel", "cancelled", None),
    ] {
        create_pair(broker, how).await;
        let mut steps = vec![step("first", &[], "succeeded", how)];
        steps.extend(["succeeded", "failed", "ended"].map(|when| step(when, &["first"], when, "later")));
        let flow = begin(broker, &json!({"steps": steps})).await;
        let jobs = &format!("{flow}/steps/first/jobs");
        broker
            .until(jobs, |page| page["jobs"][0]["state"] == "ready")
            .await;
        end(broker, how, how, &read(broker, jobs).await["jobs"][0]).await;
        let mut started = Vec::new();
        for _ in 0..2 {
            let message = next(broker, "later").await;
            ack(broker, "later", &message, Value::Null).await;
            started.push(message["job"]["step"].as_str().unwrap().to_owned());
        }
        started.sort();
        let outcome = if state == "succeeded" { state } else { "failed" };
        assert_eq!(started, ["ended", outcome], "{how}");
        let ended = read(broker, &format!("{flow}?waitTime=60")).await;
        assert_eq!(ended["state"], outcome, "{how}");
        assert_eq!(ended["steps"][0]["counts"][state], 1, "{how}");
        let skipped = if state == "succeeded" { 2 } else { 1 };
        assert_eq!(ended["steps"][skipped]["state"], "skipped", "{how}");
        assert_eq!(
            read(broker, jobs).await["jobs"][0]["reason"],
            json!(reason),
            "{how}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn parked_workflow_continues_with_a_replay_and_fails_with_a_discard() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    for (target, state) in [
        ("/v1/queues/q-dead/redrives", "succeeded"),
        ("/v1/dead-letters/messages/@/replay?queue=q", "succeeded"),
        ("/v1/dead-letters/tasks/discard?queue=q", "failed"),
    ] {
        let steps = [step("only", &[], "succeeded", "q")];
        let flow = &begin(broker, &json!({"onFailure": "park", "steps": steps})).await;
        let first = next(broker, "q").await;
        settle(broker, "q/dead-letter", json!([first["receipt"]])).await;
        assert_eq!(
            read(broker, &format!("{flow}?waitTime=60")).await["state"],
            "parked"
        );
        let parked = read(broker, "/v1/workflows?state=parked").await;
        assert_eq!(
            column(&parked["workflows"], "/id"),
            json!([first["job"]["workflow"]])
        );
        page_with(broker, &["laneway_workflows_parked 1"]).await;
        let target = target.replace('@', first["messageId"].as_str().unwrap());
        let response = broker.post(&target, &json!({})).await;
        assert!(response.status < 300, "{response:?}");
        if state == "succeeded" {
            let second = next(broker, "q").await;
            assert_eq!(second["job"], first["job"]);
            ack(broker, "q", &second, Value::Null).await;
        }
        broker.until(flow, |shown| shown["state"] == state).await;
        page_with(broker, &["laneway_workflows_parked 0"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_creation_pages_and_acks_count_once_through_a_restart() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    let crop = json!({"name": "crop", "after": ["list"]});
    let steps = json!([
        step("list", &[], "succeeded", "q"),
        crop,
        step("sum", &["crop"], "succeeded", "q")
    ]);
    let request = json!({"key": "batch", "steps": steps});
    let flow = &begin(&broker, &request).await;
    let again = broker.post("/v1/workflows", &request).await.expect(200).json();
    assert_eq!(
        (&path("workflows", &again["id"]), &again["duplicate"]),
        (flow, &json!(true))
    );

    let jobs = &format!("{flow}/steps/crop/jobs");
    let page = |message: &Value, keys: [u8; 2]| {
        let jobs = keys.map(|key| json!({"queue": "q", "body": key.to_string(), "key": key}));
        json!({"receipt": message["receipt"], "jobs": jobs})
    };
    let first = next(&broker, "q").await;
    broker.post(jobs, &page(&first, [0, 1])).await.expect(201);
    settle(&broker, "q/release", json!([first["receipt"]])).await;
    let broker = &broker.restart().await;
    let second = next(broker, "q").await;
    assert_error(
        &broker.post(jobs, &page(&first, [8, 9])).await,
        409,
        "receipt_expired",
    );
    let added = broker.post(jobs, &page(&second, [1, 2])).await.expect(201).json();
    assert_eq!(column(&added["jobs"], "/duplicate"), json!([true, false]));
    ack(broker, "q", &second, Value::Null).await;
    for _ in 0..3 {
        assert_eq!(read(broker, flow).await["steps"][2]["state"], "waiting");
        let message = next(broker, "q").await;
        ack(broker, "q", &message, message["body"].clone()).await;
        ack(broker, "q", &message, json!("again")).await;
    }
    let sum = next(broker, "q").await;
    let head = read(broker, &format!("{jobs}?limit=2&state=succeeded")).await;
    let tail = read(
        broker,
        &format!("{jobs}?cursor={}", head["nextCursor"].as_str().unwrap()),
    )
    .await;
    assert_eq!(column(&head["jobs"], "/result"), json!(["0", "1"]));
    assert_eq!(column(&tail["jobs"], "/result"), json!(["2"]));
    ack(broker, "q", &sum, Value::Null).await;
    let ended = read(broker, &format!("{flow}?waitTime=60")).await;
    assert_eq!(column(&ended["steps"], "/counts/succeeded"), json!([1, 3, 1]));
    assert_eq!(receive(broker, "q").await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn cancel_and_timeout_end_a_workflow_and_shutdown_ends_a_wait() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    let steps = [step("a", &[], "succeeded", "q"), step("b", &["a"], "ended", "q")];
    for timeout in [1, 3600] {
        let flow = &begin(&broker, &json!({"timeout": timeout, "steps": steps})).await;
        if timeout > 1 {
            broker
                .post(&format!("{flow}/cancel"), &json!({}))
                .await
                .expect(200);
        }
        assert_eq!(
            read(&broker, &format!("{flow}?waitTime=60")).await["state"],
            "cancelled"
        );
        let cancelled = |shown: &Value| column(&shown["steps"], "/counts/cancelled") == json!([1, 1]);
        broker.until(flow, cancelled).await;
    }
    assert_eq!(receive(&broker, "q").await, json!([]));
    let flow = begin(&broker, &json!({"steps": steps})).await;
    let mut waiter = broker.client().await;
    // The second request is read with the first, so it has reached the gateway when the first is answered.
    let requests = format!(
        "GET {flow} HTTP/1.1\r\nhost: test\r\n\r\nGET {flow}?waitTime=60 HTTP/1.1\r\nhost: test\r\n\r\n"
    );
    waiter.write(requests.as_bytes()).await;
    waiter.answer("GET").await.expect(200);
    read(&broker, &flow).await;
    broker.stop().await;
    assert_eq!(waiter.answer("GET").await.expect(200).json()["state"], "running");
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_name_their_cause_and_create_nothing() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    create(broker, json!({"name": "fifo", "type": "fifo"})).await;
    let good = step("good", &[], "succeeded", "q");
    let many = vec![json!({"queue": "q", "body": "x"}); 1000];
    for (bad, status, named) in [
        (step("loop", &["loop"], "ended", "q"), 400, "loop"),
        (step("s", &["nobody"], "ended", "q"), 400, "nobody"),
        (step("ordered", &[], "ended", "fifo"), 400, "ordered"),
        (step("lost", &[], "ended", "absent"), 404, "lost"),
        (step("s", &[], "never", "q"), 400, "steps[1].when"),
        (good.clone(), 400, "good"),
        (
            json!({"name": "s", "jobs": [{"queue": "q", "body": "x", "uniqueKey": "k"}]}),
            400,
            "steps[1].jobs[0]",
        ),
        (json!({"name": "s", "jobs": many}), 400, "1000"),
    ] {
        let response = broker
            .post("/v1/workflows", &json!({"steps": [good, bad]}))
            .await
            .expect(status);
        assert!(response.body.contains(named), "{named}: {response:?}");
    }
    broker.post("/v1/topics", &json!({"name": "t"})).await.expect(201);
    let message = json!({"body": "x", "keep": 60});
    for (method, target, body) in [
        ("POST", "/v1/workflows", json!({"keep": 59, "steps": [good]})),
        ("POST", "/v1/topics/t/messages", json!({"messages": [message]})),
        (
            "PUT",
            "/v1/schedules/s",
            json!({"every": "1d", "queue": "q", "message": {"body": "x", "maxAttempts": 2}}),
        ),
    ] {
        let response = broker
            .request(method, target, &body.to_string())
            .await
            .expect(400);
        assert!(response.body.contains("keep"), "{response:?}");
    }
    let too_long = json!({"messages": [{"body": "x", "keep": "31d"}]});
    assert_error(
        &call(broker, "POST /q/messages", too_long).await,
        400,
        "invalid_request",
    );
    assert_eq!(read(broker, "/v1/workflows").await["workflows"], json!([]));
    assert_eq!(receive(broker, "q").await, json!([]));

    let flow = begin(broker, &json!({"steps": [{"name": "s", "jobs": many}]})).await;
    for (target, status, code) in [
        ("/v1/jobs/x".to_owned(), 404, "job_not_found"),
        (format!("/v1/jobs/{:032}?waitTime=60", 1), 404, "job_not_found"),
        (format!("/v1/workflows/{:032}", 1), 404, "workflow_not_found"),
        (format!("{flow}/steps/other/jobs"), 404, "step_not_found"),
        (format!("{flow}?waitTime=61"), 400, "invalid_request"),
        (format!("{flow}/steps/s/jobs?state=lost"), 400, "invalid_request"),
        ("/v1/workflows?cursor=x".to_owned(), 400, "invalid_request"),
    ] {
        assert_error(&broker.get(&target).await, status, code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_progress_of_an_encrypted_queue_are_not_stored_in_the_clear() {
    const SECRET: &str = "the moon is made of cheese";
    let broker = &Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    create(broker, json!({"name": "q", "encryptionEnabled": true})).await;
    let step = json!({"name": "a-visible-name", "jobs": [{"queue": "q", "body": SECRET}]});
    begin(broker, &json!({"steps": [step]})).await;
    let first = next(broker, "q").await;
    sleep::sleep(broker, &first).await;
    sleep::wake(broker, &first, "key", SECRET.into())
        .await
        .expect(204);
    let message = next(broker, "q").await;
    assert_eq!(message["job"]["signal"], SECRET);
    report(broker, &message, SECRET.into()).await;
    log::extend(broker, &message, &[SECRET]).await;
    let receipt = &message["receipt"];
    let output = json!({"receipt": receipt, "at": 0, "output": [{"value": SECRET}]});
    let memos = json!({"receipt": receipt, "at": 0, "memos": [{"key": SECRET, "value": SECRET}]});
    settle(broker, "q/append", json!([output, memos])).await;
    let stored = call(broker, "POST /q/memos", json!({"receipt": receipt})).await;
    assert_eq!(stored.json()["memos"], memos["memos"]);
    let wake = json!({"name": "approval", "signal": SECRET});
    let target = path("jobs", &message["job"]["id"]) + "/wake";
    broker.post(&target, &wake).await.expect(204);
    let stored = call(
        broker,
        "POST /q/memos",
        json!({"receipt": receipt, "waits": true}),
    )
    .await;
    assert_eq!(stored.json()["outcomes"][0]["value"], SECRET);
    ack(broker, "q", &message, SECRET.into()).await;
    let job = read(broker, &path("jobs", &message["job"]["id"])).await;
    assert_eq!([&job["arguments"], &job["log"]["lines"][0]["text"]], [SECRET; 2]);
    assert_eq!([&message["body"], &job["progress"], &job["result"]], [SECRET; 3]);
    let events = broker.get(&(path("jobs", &job["id"]) + "/events")).await;
    assert!(events.body.contains(&format!(r#""output","value":"{SECRET}""#)));
    let holds = |text: &str| broker.holds(text.as_bytes());
    assert!(holds("a-visible-name") && !holds(SECRET));
}

#[tokio::test(start_paused = true)]
async fn every_route_holds_a_key_to_its_project_and_to_all_queues_involved() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &key(node, "a", "operator", None).await;
    let producer = &key(node, "a", "producer", Some("q*")).await;
    let reader = &key(node, "a", "read-only", None).await;
    let consumer = &key(node, "a", "consumer", None).await;
    let limited = &key(node, "a", "operator", Some("q2")).await;
    let foreign = &key(node, "b", "operator", None).await;
    let request = async |key: &str, method: &str, target: &str, body: &Value| {
        let mut client = broker.client().await;
        client.send_with(method, target, key, &body.to_string()).await;
        client.answer(method).await
    };
    for name in ["q1", "q2"] {
        call_with(broker, owner, "POST", json!({"name": name}))
            .await
            .expect(201);
    }
    let plan =
        json!({"key": "k", "steps": [step("a", &[], "ended", "q1"), step("b", &["a"], "ended", "q2")]});
    request(producer, "POST", "/v1/workflows", &plan)
        .await
        .expect(201);
    let received = call_with(broker, consumer, "POST /q1/receive", json!({"waitTime": 30}))
        .await
        .json();
    let (message, none) = (&received["messages"][0], &json!({}));
    let job = &path("jobs", &message["job"]["id"]);
    let flow = &path("workflows", &message["job"]["workflow"]);
    let change =
        json!({"receipts": [{"receipt": message["receipt"], "visibilityTimeout": 3600, "progress": 1}]});
    call_with(broker, consumer, "POST /q1/visibility", change)
        .await
        .expect(200);
    let more = json!({"receipt": message["receipt"], "jobs": [{"queue": "q2", "body": "x", "key": "k"}]});
    for (method, target, body) in [
        ("GET", job.clone(), none),
        ("GET", flow.clone(), none),
        ("GET", format!("{flow}/steps/b/jobs"), none),
        ("POST", "/v1/workflows".to_owned(), &plan),
        ("POST", format!("{flow}/steps/b/jobs"), &more),
        ("POST", format!("{job}/cancel"), none),
        ("POST", format!("{flow}/cancel"), none),
    ] {
        let reads = if method == "GET" { 200 } else { 403 };
        for (key, status) in [(consumer, 403), (limited, 403), (foreign, 404), (reader, reads)] {
            request(key, method, &target, body).await.expect(status);
        }
        let response = request(producer, method, &target, body).await;
        assert!(response.status < 300, "{target}: {response:?}");
    }
    let same_key = json!({"key": "k", "steps": [step("a", &[], "ended", "q2")]});
    request(limited, "POST", "/v1/workflows", &same_key)
        .await
        .expect(403);
    for (key, count) in [(reader, 1), (limited, 0), (foreign, 0)] {
        let page = request(key, "GET", "/v1/workflows", none)
            .await
            .expect(200)
            .json();
        assert_eq!(page["workflows"].as_array().unwrap().len(), count);
    }
    laneway_node::test_util::eventually(async || {
        let trail = request(owner, "GET", "/v1/audit?action=peek&target=q1", none).await;
        trail.body.contains("progress of job").then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_dead_lettered_job_needs_the_permission_to_purge() {
    let (broker, node) = &Broker::start_with_api_keys().await;
    let owner = &key(node, "a", "operator", None).await;
    let producer = &key(node, "a", "producer", None).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 5});
    for queue in [json!({"name": "dead"}), json!({"name": "q", "redrive": redrive})] {
        call_with(broker, owner, "POST", queue).await.expect(201);
    }
    let messages = json!({"messages": [{"body": "x", "keep": 60}]});
    call_with(broker, owner, "POST /q/messages", messages).await;
    let received = call_with(broker, owner, "POST /q/receive", json!({"waitTime": 30})).await;
    let message = &received.json()["messages"][0];
    let receipts = json!({"receipts": [message["receipt"]]});
    call_with(broker, owner, "POST /q/dead-letter", receipts)
        .await
        .expect(200);
    let cancel = path("jobs", &message["job"]["id"]) + "/cancel";
    for (key, status) in [(producer, 403), (owner, 200)] {
        let mut client = broker.client().await;
        client.send_with("POST", &cancel, key, "{}").await;
        client.answer("POST").await.expect(status);
    }
}
