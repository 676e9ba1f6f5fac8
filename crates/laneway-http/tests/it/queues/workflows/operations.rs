//! Purging what waits, finding a job by its key, turns between groups, and large results.

use super::*;

#[tokio::test(start_paused = true)]
async fn purge_of_waiting_messages_spares_running_and_delayed_ones() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    let job = json!({"body": "a", "keep": "1h", "groupId": "g"});
    let sent = send(broker, "q", json!([job, job, job])).await;
    let running = next(broker, "q").await;
    sleep::sleep(broker, &next(broker, "q").await).await;
    // One partition gets more than one step of the purge.
    for _ in 0..42 {
        send(
            broker,
            "q",
            vec![json!({"body": "b", "groupId": "g"}); 100].into(),
        )
        .await;
    }
    let purge = async |query: &str, key: u8| {
        let line = format!("POST /q/purge?{query}");
        call_with(broker, &format!("Idempotency-Key: {key}\r\n"), &line, json!({})).await
    };
    for query in ["onlyWaiting", "onlyWaiting=ture", "includeDelayed=false"] {
        purge(query, 0).await.expect(400);
    }
    assert_eq!(purge("onlyWaiting=true", 1).await.json()["purged"], 4_201);
    assert_eq!(
        read(broker, &path("jobs", &sent[2]["jobId"])).await["reason"],
        "purged"
    );
    send(broker, "q", json!([job])).await;
    assert_eq!(purge("onlyWaiting=true", 1).await.json()["purged"], 4_201);
    assert_eq!(
        purge("onlyWaiting=true&includeDelayed=true", 2).await.json()["purged"],
        2
    );
    assert_eq!(ack(broker, "q", &running, Value::Null).await["ok"], true);
}

#[tokio::test(start_paused = true)]
async fn unique_key_finds_its_job_while_it_is_held() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    for (group, query) in [(None, ""), (Some("g"), "&groupId=g")] {
        let target = &format!("/v1/queues/q/unique-job?uniqueKey=a%2Fb{query}");
        let job = json!({"body": "a", "keep": "1h", "uniqueKey": "a/b", "groupId": group});
        let sent = send(broker, "q", json!([job])).await;
        let running = next(broker, "q").await;
        assert_eq!(read(broker, target).await["id"], sent[0]["jobId"]);
        ack(broker, "q", &running, Value::Null).await;
        assert_error(&broker.get(target).await, 404, "job_not_found");
    }
}

#[tokio::test(start_paused = true)]
async fn fair_groups_do_not_wait_for_the_backlog_of_another() {
    let broker = &Broker::start().await;
    call(
        broker,
        "POST",
        json!({"name": "f", "type": "fifo", "fairGroups": true}),
    )
    .await
    .expect(400);
    assert_eq!(
        create(broker, json!({"name": "q", "fairGroups": true})).await["fairGroups"],
        true
    );
    let of_group = |group: u8| json!({"body": "a", "groupId": group.to_string()});
    send(broker, "q", vec![of_group(0); 100].into()).await;
    send(broker, "q", (1..=8).map(of_group).collect()).await;
    let mut served = [0, 0];
    while served[1] < 8 {
        served[usize::from(next(broker, "q").await["groupId"] != "0")] += 1;
    }
    assert!(served[0] < 100, "{served:?}");
}

#[tokio::test(start_paused = true)]
async fn result_may_have_a_mebibyte() {
    let bytes_max = 1 << 20;
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([{"body": "a", "keep": "1h"}])).await;
    let message = next(broker, "q").await;
    let refused = ack(broker, "q", &message, "x".repeat(bytes_max - 1).into()).await;
    assert_eq!(refused["error"]["code"], "payload_too_large");
    let result = json!("x".repeat(bytes_max - 2));
    assert_eq!(ack(broker, "q", &message, result.clone()).await["ok"], true);
    assert!(read(broker, &path("jobs", &message["job"]["id"])).await["result"] == result);
    assert_eq!(
        column(&read(broker, "/v1/jobs").await["jobs"], "/result"),
        json!([null])
    );
}
