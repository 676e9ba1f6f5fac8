//! Confirming the start of a last attempt.

use laneway_node::test_util::until;

use super::*;

async fn next_confirming(broker: &Broker, queue: &str, seconds: u32) -> Value {
    let body = json!({"waitTime": 30, "visibilityTimeout": seconds});
    let line = format!("POST /{queue}/receive");
    let response = call_with(broker, "x-laneway-confirms-start: 1\r\n", &line, body).await;
    response.expect(200).json()["messages"][0].take()
}

/// The nodes that do not lead each lose one delivery.
async fn lose_and_start(nodes: [&Broker; 3], queue: &str, mut settings: Value) {
    let [first, ..] = nodes;
    settings["name"] = queue.into();
    settings["redrive"] = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(first, settings).await;
    let sent = send(first, queue, json!([{"body": "a", "keep": "1h"}])).await;
    let mut receipts = vec![json!("malformed")];
    for (node, seconds) in nodes.into_iter().rev().zip([1, 1, 3_600]) {
        let mut message = next_confirming(node, queue, seconds).await;
        assert_eq!(message["receiveCount"], 1);
        assert_eq!(message["job"]["confirmStart"], true);
        receipts.push(message["receipt"].take());
    }
    for node in nodes {
        let results = settle(node, &format!("{queue}/start"), json!(receipts)).await;
        assert_eq!(column(&results, "/ok"), json!([false, false, false, true]));
    }
    let shorten = json!([{"receipt": receipts.last(), "visibilityTimeout": 1}]);
    settle(first, &format!("{queue}/visibility"), shorten).await;
    let job = read(first, &(path("jobs", &sent[0]["jobId"]) + "?waitTime=30")).await;
    assert_eq!(job["reason"], "deadLettered");
    assert_eq!(column(&job["timeline"], "/outcome"), json!(["leaseExpired"]));
}

#[tokio::test(start_paused = true)]
async fn lost_last_attempt_returns_until_it_is_started() {
    let (first, others) = Broker::start_three().await;
    let nodes = [&first, &others[0], &others[1]];
    create(&first, json!({"name": "dead"})).await;
    for node in nodes {
        // This fails until the node knows the cluster's feature level.
        let start = || call(node, "POST /dead/start", json!({"receipts": ["r"]}));
        until(async || start().await.status == 200).await;
    }
    tokio::join!(
        Box::pin(lose_and_start(nodes, "free", json!({}))),
        Box::pin(lose_and_start(
            nodes,
            "limited",
            json!({"limits": {"maxInFlight": 1}})
        )),
    );
}

#[tokio::test(start_paused = true)]
async fn start_is_asked_only_of_a_last_attempt() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(
        broker,
        "q",
        json!([{"body": "a", "keep": "1h", "maxAttempts": 2}]),
    )
    .await;
    let first = next_confirming(broker, "q", 3_600).await;
    assert_eq!(first["job"].get("confirmStart"), None);
    settle(broker, "q/nack", json!([first["receipt"]])).await;
    let by_old_worker = next(broker, "q").await;
    assert_eq!(by_old_worker["job"].get("confirmStart"), None);
    settle(broker, "q/release", json!([by_old_worker["receipt"]])).await;
    let last = next_confirming(broker, "q", 3_600).await;
    assert_eq!(last["job"]["confirmStart"], true);
    for (count, status) in [(0, 400), (101, 400), (1, 200)] {
        let body = json!({"receipts": vec![&last["receipt"]; count]});
        call(broker, "POST /q/start", body).await.expect(status);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_attempt_returns_if_only_the_worker_declares_it_the_last() {
    for (name, counts) in [("send é", [1, 1]), ("other", [1, 2])] {
        let broker = &Broker::start().await;
        create_pair(broker, "q").await;
        send(
            broker,
            "q",
            json!([{"body": "a", "keep": "1h", "attributes": {"job": name}}]),
        )
        .await;
        let headers = "x-laneway-confirms-start: 1\r\nx-laneway-job-attempts: other=x&send+%C3%A9=1\r\n";
        for count in counts {
            let body = json!({"waitTime": 30, "visibilityTimeout": 1});
            let message = call_with(broker, headers, "POST /q/receive", body)
                .await
                .expect(200)
                .json()["messages"][0]
                .take();
            assert_eq!(message["receiveCount"], count, "{name}");
            assert_eq!(message["job"]["confirmStart"] == true, counts == [1, 1]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_tells_of_expired_leases_which_a_delayed_release_keeps() {
    let (first, others) = Broker::start_three().await;
    let nodes = [&first, &others[0], &others[1]];
    create_pair(&first, "q").await;
    for node in nodes {
        // This fails until the node knows the cluster's feature level.
        let release = || {
            call(
                node,
                "POST /q/release",
                json!({"receipts": [{"receipt": "r", "delay": 1}]}),
            )
        };
        until(async || release().await.status == 200).await;
    }
    send(
        &first,
        "q",
        json!([{"body": "a", "keep": "1h", "uniqueKey": "k"}]),
    )
    .await;
    for expiries in [Value::Null, json!(1)] {
        assert_eq!(next_confirming(&first, "q", 1).await["job"]["expiries"], expiries);
    }
    for node in nodes {
        let message = next(node, "q").await;
        let job = &message["job"];
        assert_eq!(
            json!([message["receiveCount"], job["expiries"], job["unique"]]),
            json!([3, 2, true])
        );
        let results = settle(
            node,
            "q/release",
            json!(["r", {"receipt": message["receipt"], "delay": 2}]),
        )
        .await;
        assert_eq!(column(&results, "/ok"), json!([false, true]));
        assert_eq!(read(node, &path("jobs", &job["id"])).await["state"], "waiting");
    }
    end(&first, "q", "nack", &Value::Null).await;
    assert_eq!(next(&first, "q").await["job"].get("expiries"), None);
}

#[tokio::test(start_paused = true)]
async fn unknown_job_gets_its_attempt_back() {
    let broker = &Broker::start().await;
    create_pair(broker, "q").await;
    send(
        broker,
        "q",
        json!([{"body": "a", "keep": "1h", "maxAttempts": 1}]),
    )
    .await;
    let (message, error) = (next(broker, "q").await, "unknown job \"a\"");
    settle(
        broker,
        "q/nack",
        json!([{"receipt": message["receipt"], "error": error}]),
    )
    .await;
    let job = read(broker, &path("jobs", &message["job"]["id"])).await;
    assert_eq!(json!([job["state"], job["error"]]), json!(["ready", error]));
    for (delay, status) in [(0, 200), (1, 200), (u32::MAX, 400)] {
        let body = json!({"receipts": [{"receipt": "r", "delay": delay}]});
        call(broker, "POST /q/release", body).await.expect(status);
    }
}
