//! Receives that take jobs ahead of their handlers, and that carry results.

use super::*;

fn with(mut base: Value, more: &Value) -> Value {
    base.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    base
}

fn named_job() -> Value {
    json!({"body": "{}", "keep": "1h", "attributes": {"job": "five"}})
}

async fn as_worker(broker: &Broker, queue: &str, body: Value) -> Value {
    let headers =
        "x-laneway-want-hints: 1\r\nx-laneway-confirms-start: 1\r\nx-laneway-job-attempts: four=4&five=5\r\n";
    let response = call_with(broker, headers, &format!("POST /{queue}/receive"), body).await;
    response.expect(200).json()
}

#[tokio::test(start_paused = true)]
async fn only_jobs_that_a_crash_cannot_end_are_prefetched() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "dead"})).await;
    create(broker, json!({"name": "dead-fifo", "type": "fifo"})).await;
    let redrive = |limit: u32| json!({"redrive": {"deadLetterQueue": "dead", "maxReceiveCount": limit}});
    let cases = [
        (json!({}), json!({}), true),
        (redrive(4), json!({"maxAttempts": 5}), true),
        (redrive(4), json!({}), false),
        (json!({}), json!({"maxAttempts": 1}), false),
        (json!({}), json!({"attributes": {"job": "four"}}), false),
        (json!({}), json!({"attributes": {}}), false),
        (json!({}), json!({"keep": null}), false),
        (json!({}), json!({"uniqueKey": "k"}), false),
        (json!({}), json!({"priority": 1}), false),
        (json!({"fairGroups": true}), json!({"groupId": "g"}), false),
        (json!({"limits": {"maxInFlight": 9}}), json!({}), false),
        (
            json!({"type": "fifo", "redrive": {"deadLetterQueue": "dead-fifo", "maxReceiveCount": 5}}),
            json!({"groupId": "g", "dedupId": "d"}),
            false,
        ),
    ];
    for (index, (settings, options, may_wait)) in cases.into_iter().enumerate() {
        let queue = &format!("q{index}");
        create(broker, with(with(json!({"name": queue}), &redrive(5)), &settings)).await;
        send(broker, queue, json!([with(named_job(), &options)])).await;
        let got = as_worker(broker, queue, json!({"maxMessages": 9, "prefetch": 9})).await;
        assert_eq!(got["hints"]["mayPrefetch"], false, "{settings} {options}");
        assert_eq!(
            got["hints"]["mayPrefetchJobs"] == true,
            may_wait,
            "{settings} {options}"
        );
        assert_eq!(got["messages"][0].is_object(), may_wait, "{settings} {options}");
        if !may_wait {
            assert_eq!(next(broker, queue).await["receiveCount"], 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_leaves_only_the_messages_of_free_handlers() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(broker, "q", json!(vec![named_job(); 5])).await;
    end(broker, "q", "nack", &Value::Null).await;
    let mut counts = Vec::new();
    for (prefetch, expected) in [(7, 2), (0, 3)] {
        let got = as_worker(broker, "q", json!({"maxMessages": 9, "prefetch": prefetch})).await;
        let messages = got["messages"].as_array().unwrap();
        assert_eq!(messages.len(), expected);
        counts.extend(messages.iter().map(|it| it["receiveCount"].as_u64().unwrap()));
    }
    counts.sort_unstable();
    assert_eq!(counts, [1, 1, 1, 1, 2]);
    for (headers, body) in [
        ("", json!({"prefetch": 2})),
        ("", json!({"prefetch": -1})),
        ("", json!({"prefetch": 1, "waitTime": 1})),
        ("idempotency-key: k\r\n", json!({"prefetch": 1})),
    ] {
        call_with(broker, headers, "POST /q/receive", body)
            .await
            .expect(400);
    }
}

#[tokio::test(start_paused = true)]
async fn receive_stores_results_and_advertises_that() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(broker, "q", json!(vec![named_job(); 3])).await;
    let got = as_worker(broker, "q", json!({"maxMessages": 3})).await;
    assert_eq!(
        ["acksTakeResults", "mayPrefetchJobs", "keepsLogs"].map(|name| &got["hints"][name]),
        [&json!(true); 3]
    );
    let jobs = &got["messages"];
    let acks = json!([
        {"receipt": jobs[0]["receipt"], "result": {"total": 7}},
        {"receipt": jobs[2]["receipt"], "result": "x".repeat(1 << 20)},
    ]);
    let acks = &as_worker(broker, "q", json!({"ack": [jobs[1]["receipt"]], "results": acks})).await["acks"];
    assert_eq!(
        json!([acks[0]["ok"], acks[1]["ok"], acks[2]["error"]["code"]]),
        json!([true, true, "payload_too_large"])
    );
    let job = read(broker, &path("jobs", &jobs[0]["job"]["id"])).await;
    assert_eq!(job["result"], json!({"total": 7}));
}
