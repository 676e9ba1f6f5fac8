//! What is stuck shows in the metrics, the overview and `ctl`.

use std::net::TcpListener;
use std::path::Path;

use laneway_rig::write_cluster;
use serde_json::{Value, json};

use crate::broker::{Broker, output, temp_dir};
use crate::http::{Http, items};
use crate::tyo::{connect, message, subscription};

async fn start(dir: &Path, settings: &str) -> (Broker, Http) {
    let settings = format!("listen = '127.0.0.1:0'\nwebhooks.allow = '127.0.0.1'\n{settings}");
    write_cluster(dir, &[1], "partitions = 2", &settings).unwrap();
    restart(dir).await
}

async fn restart(dir: &Path) -> (Broker, Http) {
    let broker = Broker::node(dir, 1);
    let http = Http::ready(&broker.url, "").await;
    (broker, http)
}

async fn metric(http: &Http, series: &str) -> Option<u64> {
    http.metric("detailed", series).await
}

/// Waits until the overview has this one queue under attention, with a message that has been unsettled for a
/// second.
async fn attention(http: &Http, reasons: &[&str]) -> Value {
    let mut overview = http
        .get_until("/v1/overview", |overview| {
            let queue = &overview["attention"]["queues"][0];
            queue["reasons"] == json!(reasons) && queue["oldestUnsettledAgeMs"].as_u64() > Some(1_000)
        })
        .await;
    assert_eq!(overview["attention"]["total"], 1);
    overview["attention"]["queues"][0].take()
}

/// Fails the message of the lane `bad` for the group `g`. The lane `busy` is leased, and the lane `idle`
/// waits.
async fn fail_one_lane(http: &Http) {
    let item = |lane| json!({"queue": "q", "partition": lane, "payload": 1});
    let push = json!({"items": (["bad", "busy", "idle"].map(item))});
    http.expect(201, &format!("POST /api/v1/push {push}")).await;
    http.expect(
        200,
        r#"PATCH /api/v1/resources/queues/q/controls {"retryBackoffMs":3600000,"retryBackoffMaxMs":3600000}"#,
    )
    .await;
    let pop = |lane| {
        format!(
            "GET /api/v1/pop/queue/q/partition/{lane}?consumerGroup=g&subscriptionMode=all&leaseSeconds=3600"
        )
    };
    http.expect(200, &pop("busy")).await;
    let mut ack = http.expect(200, &pop("bad")).await["messages"][0].take();
    (ack["status"], ack["consumerGroup"]) = (json!("failed"), json!("g"));
    http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
}

#[tokio::test]
async fn lane_in_backoff_is_stuck_until_its_group_moves_on() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path(), "").await;
    fail_one_lane(&http).await;
    assert_eq!(attention(&http, &["stuck"]).await["stuckLanes"], 1);
    let lanes = http
        .expect(200, "GET /api/v1/resources/queues/q/lanes?state=stuck")
        .await;
    assert_eq!(
        (&lanes["total"], &lanes["lanes"][0]["partition"]),
        (&json!(1), &json!("bad"))
    );
    let groups = http.expect(200, "GET /v1/overview/groups?queue=q").await;
    assert_eq!(groups["groups"][0]["stuckLanes"], 1);
    let stuck = r#"laneway_group_stuck_lanes{queue="q",group="g"}"#;
    assert_eq!(metric(&http, stuck).await, Some(1));

    // With the other lanes settled, nothing is ready, which is all that the older age covers.
    for lane in ["busy", "idle"] {
        let seek =
            format!(r#"POST /api/v1/consumer-groups/g/queues/q/partitions/{lane}/seek {{"toEnd":true}}"#);
        http.expect(200, &seek).await;
    }
    assert_eq!(metric(&http, "laneway_group_oldest_ready_seconds").await, Some(0));
    assert!(metric(&http, "laneway_group_oldest_unsettled_seconds").await >= Some(1));
    let ctl = |line: &[&str]| {
        String::from_utf8(output(&[&["ctl", "--url", &http.url], line].concat()).stdout).unwrap()
    };
    let row = |text: String| {
        text.lines()
            .last()
            .unwrap()
            .split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let listed = row(ctl(&["overview"]));
    assert_eq!(
        [&listed[..4], &listed[5..]].concat(),
        ["q", "lane", "1", "1", "0", "stuck"]
    );
    assert_eq!(row(ctl(&["overview", "history", "q"]))[1..4], ["1", "0", "1"]);

    http.expect(
        200,
        r#"POST /api/v1/consumer-groups/g/queues/q/seek {"toEnd":true}"#,
    )
    .await;
    assert_eq!(metric(&http, stuck).await, Some(0));
    assert_eq!(
        metric(&http, "laneway_group_oldest_unsettled_seconds").await,
        Some(0)
    );
    assert_eq!(
        http.expect(200, "GET /v1/overview/queues?attention=true").await["total"],
        0
    );
    http.expect(404, "GET /v1/overview/history?queue=other").await;
    http.expect(400, "GET /v1/overview/history").await;
}

#[tokio::test]
async fn blocked_fifo_group_is_stuck_and_a_dead_letter_queue_is_marked() {
    let dir = temp_dir();
    let (_broker, http) = start(dir.path(), "").await;
    http.expect(201, r#"POST /v1/queues {"name":"dead","type":"fifo"}"#)
        .await;
    let queue = json!({"name": "q", "type": "fifo", "retry": {"delay": 600}, "redrive": {"deadLetterQueue": "dead", "maxReceiveCount": 5}});
    http.expect(201, &format!("POST /v1/queues {queue}")).await;
    let messages = ["1", "2"].map(|id| json!({"body": id, "groupId": "g", "dedupId": id}));
    http.expect(
        201,
        &format!("POST /v1/queues/q/messages {}", json!({"messages": messages})),
    )
    .await;
    let received = http
        .expect(200, r#"POST /v1/queues/q/receive {"maxMessages":1}"#)
        .await;
    let nack = json!({"receipts": [{"receipt": received["messages"][0]["receipt"]}]});
    http.expect(200, &format!("POST /v1/queues/q/nack {nack}")).await;

    let listed = attention(&http, &["stuck"]).await;
    assert_eq!(
        (&listed["stuckLanes"], &listed["oldestAgeMs"]),
        (&json!(1), &json!(0))
    );
    let of = |name: &str, queue: &str| {
        format!(r#"laneway_message_queue_{name}{{project="default",queue="{queue}"}}"#)
    };
    assert_eq!(metric(&http, &of("stuck_lanes", "q")).await, Some(1));
    assert_eq!(metric(&http, &of("oldest_visible_seconds", "q")).await, Some(0));
    assert!(metric(&http, &of("oldest_unsettled_seconds", "q")).await >= Some(1));
    assert_eq!(metric(&http, &of("is_dead_letter_queue", "q")).await, Some(0));
    assert_eq!(metric(&http, &of("is_dead_letter_queue", "dead")).await, Some(1));

    let quota =
        |name: &str, quota: &str| format!(r#"laneway_quota_{name}{{project="default",quota="{quota}"}}"#);
    assert_eq!(metric(&http, &quota("used", "queues")).await, Some(2));
    assert_eq!(metric(&http, &quota("used", "lanes")).await, Some(1));
    assert_eq!(metric(&http, &quota("used", "storedBytes")).await, None);
    let quotas = http
        .expect(200, r#"PATCH /v1/quotas/default {"storedBytes":5000}"#)
        .await;
    assert_eq!(metric(&http, &quota("limit", "storedBytes")).await, Some(5_000));
    assert_eq!(
        metric(&http, &quota("used", "storedBytes")).await,
        quotas["storedBytes"]["used"].as_u64()
    );
}

#[tokio::test]
async fn failing_webhook_needs_attention_and_does_not_read_as_healthy_after_a_restart() {
    let dir = temp_dir();
    let (broker, http) = start(dir.path(), "").await;
    // It never responds, so each attempt times out.
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let spec = json!({"url": format!("http://{}/", receiver.local_addr().unwrap()), "timeout": 1});
    http.expect(201, r#"POST /v1/queues {"name":"q","retry":{"delay":600}}"#)
        .await;
    http.expect(201, &format!("POST /v1/queues/q/subscriptions {spec}"))
        .await;
    http.expect(201, r#"POST /v1/queues/q/messages {"messages":[{"body":"a"}]}"#)
        .await;
    let listed = attention(&http, &["webhookFailing", "stuck"]).await;
    assert_eq!(
        (&listed["failingWebhooks"], &listed["stuckLanes"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(
        metric(&http, "laneway_webhook_consecutive_failures").await,
        Some(1)
    );

    broker.kill();
    let (_broker, http) = restart(dir.path()).await;
    let webhooks = http.expect(200, "GET /v1/queues/q/subscriptions").await;
    assert_eq!(webhooks["subscriptions"][0]["state"], "untried");
    assert_eq!(metric(&http, "laneway_webhook_consecutive_failures").await, None);
    attention(&http, &["stuck"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn realm_lists_its_durable_subscriptions_with_their_backlogs() {
    let dir = temp_dir();
    let (broker, http) = start(
        dir.path(),
        "tyo.listen = '127.0.0.1:0'\ntyo.connections_max = 100",
    )
    .await;
    let (mut consumer, mut producer) = (connect(&broker), connect(&broker));
    consumer.confirm("SUBSCRIBE", &subscription());
    producer.confirm("PRODUCE", &message(0));
    consumer.take("CONSUME");

    let is_measured = |page: &Value| page["subscriptions"][0]["stuckLanes"].is_u64();
    let page = http
        .get_until("/v1/overview/subscriptions?queue=default", is_measured)
        .await;
    let [row] = items(&page["subscriptions"]) else {
        panic!("{page}")
    };
    let fields = [
        "consumer",
        "producer",
        "event",
        "maxAttempts",
        "backlog",
        "inFlight",
        "stuckLanes",
    ];
    assert_eq!(
        json!(fields.map(|field| &row[field])),
        json!(["c", "p", "e", 3, 0, 1, 0])
    );
    assert_eq!(
        http.expect(200, "GET /v1/overview/subscriptions?queue=other")
            .await["total"],
        0
    );
    let ctl = output(&["ctl", "--url", &http.url, "overview", "subscriptions", "default"]);
    let table = String::from_utf8(ctl.stdout).unwrap();
    assert_eq!(
        table.split_whitespace().skip(9).take(6).collect::<Vec<_>>(),
        ["c", "p", "e", "0", "1", "0"]
    );
}
