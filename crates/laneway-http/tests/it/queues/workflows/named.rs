//! Chosen ids, own retries, the record's details, listings and figures.

use std::time::Duration;

use super::*;

const ID: &str = "0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47";
const WORKER: &str = "x-laneway-worker: id=w1&host=web&pid=7\r\n";

fn named(name: &str) -> Value {
    json!({"body": "{}", "attributes": {"job": name}, "keep": "1h"})
}

fn with(mut message: Value, fields: Value) -> Value {
    let (Value::Object(all), Value::Object(more)) = (&mut message, fields) else {
        panic!("no objects")
    };
    all.extend(more);
    message
}

fn fields<const N: usize>(value: &Value, names: [&str; N]) -> Value {
    names.iter().map(|name| value[name].clone()).collect()
}

async fn partition_bytes(broker: &Broker) -> u64 {
    let page = page_with(broker, &[]).await;
    let prefix = r#"laneway_memory_bytes{kind="partitions"} "#;
    page.lines()
        .find_map(|line| line.strip_prefix(prefix))
        .unwrap()
        .parse()
        .unwrap()
}

/// Lists all pages.
async fn list(broker: &Broker, query: &str) -> Vec<Value> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = read(broker, &format!("/v1/jobs?limit=90&{query}{cursor}")).await;
        all.extend(page["jobs"].as_array().unwrap().iter().cloned());
        let Some(next) = page["nextCursor"].as_str() else {
            return all;
        };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test(start_paused = true)]
async fn job_with_a_chosen_id_fails_by_its_own_limit_and_is_replayed_by_that_id() {
    let (broker, _others) = Broker::start_three().await;
    create_pair(&broker, "q").await;
    let message = with(
        named("mail"),
        json!({"jobId": ID.to_uppercase(), "maxAttempts": 2, "backoff": {"delay": 0}}),
    );
    let sent = send(&broker, "q", json!([message, message])).await;
    assert_eq!(column(&sent, "/duplicate"), json!([false, true]));
    assert_eq!(
        (&sent[1]["jobId"], &sent[1]["messageId"]),
        (&json!(ID), &sent[0]["messageId"])
    );
    for error in ["first", "second"] {
        let received = call_with(&broker, WORKER, "POST /q/receive", json!({"waitTime": 30})).await;
        let delivery = received.expect(200).json()["messages"][0].take();
        assert_eq!(
            fields(&delivery["job"], ["id", "maxAttempts", "hasBackoff"]),
            json!([ID, 2, true])
        );
        settle(
            &broker,
            "q/nack",
            json!([{"receipt": delivery["receipt"], "error": error}]),
        )
        .await;
    }
    let target = format!("/v1/jobs/{}?waitTime=30", ID.replace('-', ""));
    let job = read(&broker, &target).await;
    let shown = fields(
        &job,
        ["id", "name", "arguments", "reason", "worker", "hasDeadLetter"],
    );
    assert_eq!(shown, json!([ID, "mail", "{}", "deadLettered", "web:7", true]));
    assert_eq!(column(&job["timeline"], "/error"), json!(["first", "second"]));
    let found = read(&broker, &format!("/v1/messages/{ID}")).await;
    assert_eq!(
        fields(&found, ["state", "jobName", "jobId"]),
        json!(["deadLetter", "mail", ID])
    );
    let letters = read(&broker, "/v1/dead-letters/messages?kind=message&queue=q-dead").await;
    assert_eq!(
        fields(&letters["messages"][0], ["jobName", "jobId"]),
        json!(["mail", ID])
    );

    let replay = format!("/v1/dead-letters/messages/{ID}/replay?kind=message&queue=q");
    broker.post(&replay, &json!({})).await.expect(200);
    assert_error(
        &broker.request("DELETE", &format!("/v1/jobs/{ID}"), "").await,
        409,
        "job_not_ended",
    );
    ack(&broker, "q", &next(&broker, "q").await, json!(1)).await;
    assert_eq!(
        fields(
            &read(&broker, &target).await,
            ["state", "attempts", "error", "lastError"]
        ),
        json!(["succeeded", 3, null, "second"])
    );
    let names = get(&broker, "/q/job-names").await;
    assert_eq!(
        fields(&names["names"][0], ["name", "succeeded", "failed"]),
        json!(["mail", 1, 1])
    );
    broker
        .request("DELETE", &format!("/v1/jobs/{ID}"), "")
        .await
        .expect(204);
    assert_error(&broker.get(&target).await, 404, "job_not_found");
}

#[tokio::test(start_paused = true)]
async fn packed_jobs_read_as_before_also_after_a_restart() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "type": "fifo"})).await;
    let idle_bytes = partition_bytes(&broker).await;
    let message = |n: u32| {
        let id = format!("{}{n:04}", &ID[..32]);
        with(
            named(["even", "o\"dd"][n as usize % 2]),
            json!({"jobId": id, "groupId": "g", "body": n.to_string()}),
        )
    };
    for first in [0, 100] {
        send(&broker, "q", (first..first + 100).map(message).collect()).await;
        let received = receive(&broker, "q").await;
        let acks = received
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!({"receipt": it["receipt"], "result": it["body"]}));
        settle(&broker, "q/ack", acks.collect()).await;
    }
    let target = &path("jobs", &message(7)["jobId"]);
    let (before, job) = (
        list(&broker, "queue=q&state=succeeded&since=1h").await,
        read(&broker, target).await,
    );
    assert_eq!(
        (before.len(), fields(&job, ["arguments", "result"])),
        (200, json!(["7", "7"]))
    );
    let total = r#"laneway_jobs_total{project="default",queue="q",name="o\"dd",outcome="succeeded"} 100"#;
    page_with(&broker, &[total]).await;
    let packed = async {
        // Records are packed two seconds after their end. Until then these take about 150,000 bytes.
        tokio::time::sleep(Duration::from_secs(3)).await;
        while partition_bytes(&broker).await > idle_bytes + 50_000 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), packed)
        .await
        .unwrap();

    let broker = broker.restart().await;
    assert_eq!(
        (list(&broker, "").await, read(&broker, target).await),
        (before, job.clone())
    );
    assert_eq!(list(&broker, "name=even").await.len(), 100);
    let again = send(&broker, "q", json!([message(7)])).await;
    assert_eq!(
        fields(&again[0], ["duplicate", "messageId"]),
        json!([true, job["messageId"]])
    );
    broker.request("DELETE", target, "").await.expect(204);
    assert_eq!(
        broker.request("DELETE", "/v1/jobs", "").await.expect(200).json()["deleted"],
        199
    );
    assert!(list(&broker, "").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn workflows_schedules_and_transactions_make_the_same_records() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    let schedule =
        json!({"cron": "@yearly", "queue": "q", "message": with(named("report"), json!({"maxAttempts": 3}))});
    broker
        .request("PUT", "/v1/schedules/s", &schedule.to_string())
        .await
        .expect(201);
    let run = broker
        .post("/v1/schedules/s/run", &json!({}))
        .await
        .expect(200)
        .json();
    let job = read(&broker, &path("jobs", &run["jobId"])).await;
    assert_eq!(
        fields(&job, ["name", "maxAttempts", "state"]),
        json!(["report", 3, "ready"])
    );

    let message = with(
        named("later"),
        json!({"jobId": ID, "delay": 600, "body": "é".repeat(3_000)}),
    );
    let operations = json!({"operations": [{"type": "sendMessage", "queue": "q", "message": message}]});
    broker.post("/api/v1/transaction", &operations).await.expect(200);
    let job = read(&broker, &format!("/v1/jobs/{ID}")).await;
    assert_eq!(
        fields(&job, ["waitingFor", "arguments", "argumentsTruncated"]),
        json!(["time", "é".repeat(2_048), true])
    );
    call(&broker, &format!("DELETE /q/messages/{ID}"), json!({}))
        .await
        .expect(204);

    let steps = [
        step("a", &[], "succeeded", "q"),
        step("b", &["a"], "succeeded", "q"),
    ];
    let workflow = begin(&broker, &json!({"steps": steps})).await;
    let steps = read(&broker, &format!("{workflow}?workers=true")).await["steps"].take();
    assert_eq!(column(&steps, "/queuesWithoutWorker"), json!([["q"], null]));
    let held = list(&broker, "state=waiting").await.remove(0);
    assert_eq!(
        fields(&held, ["step", "waitingFor", "dueAt"]),
        json!(["b", "step", null])
    );
    let found = read(&broker, &path("messages", &held["id"])).await;
    assert_eq!(
        (&found["waitsForStep"], &found["progress"][0]["availableAt"]),
        (&json!(true), &Value::Null)
    );
    let peeked = get(&broker, "/q/messages?state=delayed").await;
    assert_eq!(
        fields(&peeked["messages"][0], ["waitsForStep", "deliverAt"]),
        json!([true, null])
    );
}

#[tokio::test(start_paused = true)]
async fn bad_fields_of_a_job_are_named() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q"})).await;
    for (more, field) in [
        (json!({"jobId": "7"}), "jobId"),
        (json!({"jobId": ID, "keep": null}), "jobId"),
        (json!({"jobId": ID, "dedupId": "d"}), "jobId"),
        (json!({"maxAttempts": 0}), "maxAttempts"),
        (json!({"maxAttempts": 1, "keep": null}), "maxAttempts"),
        (
            json!({"backoff": {"delay": 9, "maxDelay": 1}}),
            "backoff.maxDelay",
        ),
    ] {
        let response = call(
            &broker,
            "POST /q/messages",
            json!({"messages": [with(named("a"), more)]}),
        )
        .await;
        let error = response.expect(400).json()["error"]["message"].to_string();
        assert!(error.contains(field), "{error}");
    }
    for field in ["state", "since", "limit", "cursor"] {
        let error = broker
            .get(&format!("/v1/jobs?{field}=x"))
            .await
            .expect(400)
            .json()["error"]
            .to_string();
        assert!(error.contains(field), "{error}");
    }
    assert!(list(&broker, "").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn arguments_and_listings_need_peek_and_stay_in_their_project() {
    let (broker, node) = Broker::start_with_api_keys().await;
    let owner = key(&node, "shop", "admin", None).await;
    call_with(&broker, &owner, "POST", json!({"name": "q"}))
        .await
        .expect(201);
    let messages = json!({"messages": [with(named("a"), json!({"jobId": ID}))]});
    call_with(&broker, &owner, "POST /q/messages", messages)
        .await
        .expect(201);
    let ask = async |key: &str, target: &str| {
        let mut client = broker.client().await;
        client.send_with("GET", target, key, "").await;
        client.answer("GET").await
    };
    let (job, producer) = (
        &format!("/v1/jobs/{ID}"),
        key(&node, "shop", "producer", None).await,
    );
    assert_eq!(ask(&owner, job).await.expect(200).json()["arguments"], "{}");
    assert_eq!(
        ask(&producer, job).await.expect(200).json()["arguments"],
        Value::Null
    );
    ask(&producer, "/v1/jobs").await.expect(403);
    let (stranger, limited) = (
        key(&node, "other", "admin", None).await,
        key(&node, "shop", "operator", Some("x*")).await,
    );
    ask(&stranger, job).await.expect(404);
    for key in [stranger, limited] {
        assert_eq!(ask(&key, "/v1/jobs").await.expect(200).json()["jobs"], json!([]));
    }
}

async fn until_memory_below(broker: &Broker, bytes: u64) {
    let packed = async {
        while partition_bytes(broker).await >= bytes {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), packed)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn dormant_jobs_read_as_before_through_two_deaths_and_restarts() {
    let mut broker = Broker::start().await;
    create(&broker, json!({"name": "dead", "type": "fifo"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(&broker, json!({"name": "q", "type": "fifo", "redrive": redrive})).await;
    // The rows of 100 jobs take over 80,000 bytes.
    let packed_bytes = partition_bytes(&broker).await + 60_000;
    let message = with(named("mail"), json!({"groupId": "g"}));
    let sent = send(&broker, "q", vec![message; 100].into()).await;
    let target = &path("jobs", &sent[7]["jobId"]);
    let shown = async |broker: &Broker| (list(broker, "").await, read(broker, target).await);
    let waiting = shown(&broker).await;
    until_memory_below(&broker, packed_bytes).await;
    assert_eq!(shown(&broker).await, waiting);

    let end_all = async |broker: &Broker, how: &str, fields: Value| {
        let received = receive(broker, "q").await;
        let receipts = received.as_array().unwrap().iter();
        let receipts = receipts.map(|it| with(json!({"receipt": it["receipt"]}), fields.clone()));
        settle(broker, how, receipts.collect()).await;
    };
    for error in ["first", "second"] {
        end_all(&broker, "q/nack", json!({"error": error})).await;
        read(&broker, &(path("jobs", &sent[99]["jobId"]) + "?waitTime=30")).await;
        let dead = shown(&broker).await;
        assert_eq!(dead.0.iter().filter(|job| job["error"] == error).count(), 100);
        until_memory_below(&broker, packed_bytes).await;
        broker = broker.restart().await;
        assert_eq!(shown(&broker).await, dead);
        for job in sent.as_array().unwrap() {
            let replay = path("dead-letters/messages", &job["jobId"]) + "/replay?kind=message&queue=q";
            broker.post(&replay, &json!({})).await.expect(200);
        }
    }
    end_all(&broker, "q/ack", json!({})).await;
    let done = shown(&broker).await;
    assert_eq!(
        column(&done.1["timeline"], "/error"),
        json!(["first", "second", null])
    );
    until_memory_below(&broker, packed_bytes).await;
    assert_eq!(shown(&broker).await, done);
}
