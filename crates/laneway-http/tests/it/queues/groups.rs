//! Listing, pausing, limiting and purging the groups of a standard queue.

use laneway_core::messages::UNTIL_RESUMED;
use laneway_node::messages::{QueuePatch, QueueRef};

use super::*;

async fn act(broker: &Broker, verb: &str, body: Value) -> Value {
    let response = call(broker, &format!("POST /q/groups/{verb}"), body).await;
    response.expect(200).json()
}

async fn fill(broker: &Broker, group: &str, count: usize) {
    send(
        broker,
        "q",
        vec![json!({"body": "m", "groupId": group}); count].into(),
    )
    .await;
}

/// The name, waiting messages, messages in flight and reason of each group, read two at a time.
async fn listed(broker: &Broker) -> Value {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(broker, &format!("/q/groups?limit=2&cursor={cursor}")).await;
        for it in page["groups"].as_array().unwrap() {
            all.push(json!([
                it["groupId"],
                it["waiting"],
                it["inFlight"],
                it["waitingFor"]
            ]));
        }
        match page["nextCursor"].as_str() {
            Some(next) => next.clone_into(&mut cursor),
            None => return all.into(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_group_is_found_paused_limited_and_purged() {
    let (broker, others) = &Broker::start_spread::<4>().await;
    let settings = json!({"name": "q", "limits": {"perKey": {"maxInFlight": 1}}});
    create(broker, settings.clone()).await;
    for (group, count) in [("..", 9), ("large", 7), ("plain", 3)] {
        fill(broker, group, count).await;
    }
    send(
        broker,
        "q",
        json!([{"body": "m", "groupId": "..", "priority": 3}]),
    )
    .await;
    act(broker, "pause", json!({"groupId": ".."})).await;
    act(broker, "limit", json!({"groupId": "large", "maxInFlight": 3})).await;
    act(
        broker,
        "limit",
        json!({"groupId": "idle", "rate": {"count": 5, "per": "1m", "burst": 0}}),
    )
    .await;

    // A deploy changes none of this.
    call(broker, "POST", settings.clone()).await.expect(200);
    let patched = call(broker, "PATCH /q", settings).await.expect(200).json();
    assert_eq!(
        patched["groupLimits"],
        json!({"idle": {"rate": {"count": 5, "per": 60, "burst": 0}}, "large": {"maxInFlight": 3}})
    );
    while receive(&others[0], "q").await != json!([]) {}
    let full = "keyMaxInFlight";
    assert_eq!(
        listed(&others[1]).await,
        json!([
            ["..", 10, 0, "paused"],
            ["large", 4, 3, full],
            ["plain", 2, 1, full],
            ["idle", 0, 0, null]
        ])
    );
    let is_aged = |page: &Value| page["groups"][0]["oldestAgeMs"].as_u64() > Some(1_000);
    broker.until("/v1/queues/q/groups?groupId=plain", is_aged).await;
    let first = &get(broker, "/q/messages").await["messages"][0];
    assert_eq!(
        json!([first["waitingFor"], first["groupPaused"]]),
        json!(["paused", true])
    );
    assert_eq!(
        broker.get("/v1/overview").await.json()["pausedGroups"],
        json!([{"queue": "q", "groupId": "..", "pausedUntil": null}])
    );

    assert_eq!(
        act(broker, "purge", json!({"groupId": "large"})).await["purged"],
        4
    );
    assert_eq!(
        act(broker, "limit", json!({"groupId": "idle"})).await["limit"],
        json!(null)
    );
    assert_eq!(
        act(broker, "resume", json!({"groupId": ".."})).await["paused"],
        false
    );
    assert_eq!(column(&receive(broker, "q").await, "/groupId"), json!([".."]));
    assert_eq!(
        listed(broker).await,
        json!([["..", 9, 1, full], ["plain", 2, 1, full], ["large", 0, 3, null]])
    );
    let trail = broker.get("/v1/audit?target=q").await.expect(200).json();
    let newest = trail["events"][0]["detail"].as_str().unwrap();
    assert!(newest.ends_with(r#"/groups/resume {"groupId":".."}"#), "{trail}");
}

#[tokio::test(start_paused = true)]
async fn timed_pause_survives_a_restart_and_ends_by_itself() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "fairGroups": true})).await;
    fill(&broker, "a", 1).await;
    act(&broker, "pause", json!({"groupId": "b"})).await;
    let paused = act(&broker, "pause", json!({"groupId": "a", "seconds": "15s"})).await;
    assert!(paused["pausedUntil"].is_string());
    let broker = &broker.restart().await;
    assert_eq!(receive(broker, "q").await, json!([]));
    let received = call(broker, "POST /q/receive", json!({"waitTime": 20})).await;
    assert_eq!(column(&received.json()["messages"], "/groupId"), json!(["a"]));
    let paused = &broker.get("/v1/overview").await.json()["pausedGroups"];
    assert_eq!(column(paused, "/groupId"), json!(["b"]));
}

#[tokio::test(start_paused = true)]
async fn refusals_say_what_is_wrong() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "fairGroups": true})).await;
    create(broker, json!({"name": "plain"})).await;
    create(broker, json!({"name": "fifo", "type": "fifo"})).await;
    let named = json!({"groupId": "g"});
    for (line, body, problem) in [
        ("POST /plain/groups/pause", &named, "fairGroups"),
        ("POST /fifo/groups/purge", &named, "standard queue"),
        ("POST /q/groups/purge", &json!({}), "groupId"),
        ("POST /q/groups/purge", &json!({"groupId": ""}), "groupId"),
        (
            "POST /q/groups/pause",
            &json!({"groupId": "g", "seconds": 0}),
            "seconds",
        ),
        (
            "POST /q/groups/limit",
            &json!({"groupId": "g", "maxInFlight": 0}),
            "maxInFlight",
        ),
        ("GET /q/groups?cursor=x", &json!({}), "cursor"),
    ] {
        let response = call(broker, line, body.clone()).await.expect(400);
        assert!(response.body.contains(problem), "{line}: {response:?}");
    }

    let (queue, mut full) = (QueueRef::new("default", "q"), QueuePatch::default());
    for group in 0..1_000 {
        full.set_group_pause(&group.to_string(), Some(UNTIL_RESUMED));
    }
    let messages = broker.node.message_queues();
    messages.update_queue(&queue, full).await.unwrap();
    let refused = call(broker, "POST /q/groups/pause", named.clone()).await;
    assert!(refused.expect(400).body.contains("at most 1000 pauses"));
    act(broker, "resume", json!({"groupId": "0"})).await;
    act(broker, "pause", named).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_wait_for_a_consumer_counts_as_the_oldest_visible_age() {
    let broker = &Broker::start().await;
    create(
        broker,
        json!({"name": "q", "limits": {"perKey": {"maxInFlight": 1}}}),
    )
    .await;
    act(broker, "pause", json!({"groupId": "paused"})).await;
    let rate = json!({"count": 1, "per": "1m"});
    act(broker, "limit", json!({"groupId": "rated", "rate": rate})).await;
    for group in ["full", "paused", "rated"] {
        fill(broker, group, 5).await;
    }
    while receive(broker, "q").await != json!([]) {}
    let age = async || {
        let page = broker.get("/metrics/detailed").await.body;
        let series = r#"laneway_message_queue_oldest_visible_seconds{project="default",queue="q"} "#;
        let value = page.lines().find_map(|line| line.strip_prefix(series));
        value.unwrap().parse::<u64>().unwrap()
    };
    tokio::time::sleep(std::time::Duration::from_secs(20)).await;
    assert_eq!(age().await, 0);
    // The rate allows another message, and no consumer takes it.
    tokio::time::sleep(std::time::Duration::from_secs(40)).await;
    laneway_node::test_util::eventually(async || (age().await >= 50).then_some(())).await;
}
