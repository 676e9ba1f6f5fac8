//! Lane queues.

use serde_json::json;

use super::{CONTROLS, ack, column, create_parking_queue, ctl, fail, pick, pop, push, start};
use crate::broker::{Broker, occurrences, output, temp_dir};
use crate::cluster::Cluster;
use crate::http::Http;

#[tokio::test(start_paused = true)]
async fn stuck_lane_is_retried_released_skipped_and_dead_lettered() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    push(http, &["a"], 0..4).await;
    http.expect(200, &format!(r#"PATCH {CONTROLS} {{"retryBackoffMs":"1h"}}"#))
        .await;
    fail(http, "a", "g", "Card declined").await;
    http.expect(204, &pop("a", "g", 1)).await;
    let listed = http.expect(200, "GET /v1/lanes/stuck").await;
    assert_eq!(
        pick(
            &listed["lanes"][0],
            "/kind /queue /lane /consumerGroup /state /offset /messageId /backlog /attempts /error"
        ),
        json!(["lane", "q", "a", "g", "backoff", 0, "t0", 4, 1, "Card declined"])
    );
    http.run_ctl("lane list q", 0, "Card declined").await;

    http.run_ctl("lane retry q a", 0, "ended the backoff of message t0")
        .await;
    http.expect(200, &pop("a", "g", 1)).await;
    let head = http.expect(200, "GET /v1/lanes/head?queue=q&lane=a").await;
    assert_eq!(pick(&head, "/head/state /payload"), json!(["leased", "0"]));
    assert!(head["head"]["leaseExpiresAt"].is_string());
    http.run_ctl("lane release q a", 0, "released message t0").await;
    http.run_ctl("lane release q a", 0, "nothing to do").await;

    let skip = "POST /v1/lanes/skip?queue=q&lane=a&offset=0";
    assert_eq!(
        http.expect(200, &format!("{skip}&dryRun=true")).await["done"],
        false
    );
    assert_eq!(http.expect(200, skip).await["done"], true);
    http.expect(409, skip).await;
    http.expect(409, "POST /v1/lanes/dead-letter?queue=q&lane=a&messageId=t0")
        .await;
    http.expect(400, "POST /v1/lanes/skip?queue=q&lane=a&offset=")
        .await;
    http.run_ctl("lane dead-letter q a --group g --offset 1", 0, "message t1")
        .await;
    let dead = http.until(200, "t1", "GET /api/v1/dlq").await;
    assert_eq!(pick(&dead, "/total /messages/0/data"), json!([1, 1]));

    for (group, expected) in [("g", json!([2, 3])), ("other", json!([0, 1, 2, 3]))] {
        let popped = http.until(200, "", &pop("a", group, 10)).await;
        assert_eq!(column(&popped["messages"], "data"), expected);
    }
    http.run_ctl("lane skip q a", 1, "several consumer groups").await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_lane_message_takes_earlier_ones_only_on_request() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    push(http, &["a"], 0..5).await;
    http.run_ctl("message delete q t0 --lane a", 0, "deleted 1 message")
        .await;
    let delete = "POST /v1/messages/delete?queue=q&lane=a";
    http.expect(404, &format!("{delete}&messageId=t0")).await;
    http.expect(409, &format!("{delete}&messageId=t2")).await;
    let counted = http.expect(200, &format!("{delete}&offset=3&dryRun=true")).await;
    assert_eq!(counted["deleted"], 3);
    http.run_ctl("message delete q t2 --lane a --with-earlier", 0, "1 earlier")
        .await;
    let popped = http.until(200, "", &pop("a", "g", 10)).await;
    assert_eq!(column(&popped["messages"], "data"), json!([3, 4]));
}

#[tokio::test]
async fn parked_lane_outlasts_configure_and_a_kill_and_resumes_with_an_encrypted_correction() {
    let dir = temp_dir();
    let key = "07".repeat(32);
    let environment = [("LANEWAY_ENCRYPTION_KEYS", key.as_str())];
    let (broker, http) = start(&dir, &environment).await;
    create_parking_queue(&http).await;
    let configure =
        r#"POST /api/v1/configure {"queue":"q","options":{"retryLimit":0,"encryptionEnabled":true}}"#;
    http.expect(200, configure).await;
    push(&http, &["a"], 0..2).await;
    fail(&http, "a", "g", "Bad total").await;
    broker.kill();

    let (broker, http) = start(&dir, &environment).await;
    http.expect(204, &pop("a", "g", 10)).await;
    assert_eq!(http.expect(200, "GET /api/v1/dlq").await["total"], 0);
    ctl(&http, "lane parked", 0, "Bad total");
    ctl(&http, "lane resume q a --payload {", 1, "must be JSON");
    let poll = format!("{}&wait=true&timeout=50000", pop("a", "g", 10));
    let resume = r#"POST /v1/lanes/resume-corrected?queue=q&lane=a&offset=0 {"payload":"\"classified\""}"#;
    let (popped, _) = tokio::join!(http.expect(200, &poll), http.expect(200, resume));
    assert_eq!(column(&popped["messages"], "data"), json!(["classified", 1]));
    assert_eq!(column(&popped["messages"], "transactionId"), json!(["t0", "t1"]));
    assert_eq!(occurrences(&broker.data, "classified"), 0);
    ctl(&http, "lane show q a", 0, "classified");
    let popped = http.until(200, "", &pop("a", "other", 10)).await;
    assert_eq!(column(&popped["messages"], "data"), json!([0, 1]));
}

#[tokio::test(start_paused = true)]
async fn lease_expiries_park_a_lane_and_switching_off_resumes_it() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    push(http, &["a"], 0..2).await;
    http.run_ctl(
        "queue update q --on-exhausted park --lease-expiry-limit 1",
        0,
        "park",
    )
    .await;
    for _ in 0..2 {
        let pop = "GET /api/v1/pop/queue/q?leaseSeconds=1&batch=1";
        http.until(200, "t0", pop).await;
    }
    http.until(200, "Lease expired", "GET /v1/lanes/parked").await;
    http.expect(204, "GET /api/v1/pop/queue/q").await;
    assert_eq!(http.expect(200, "GET /api/v1/dlq").await["total"], 0);
    http.run_ctl("queue update q --on-exhausted dead-letter", 0, "deadLetter")
        .await;
    http.until(200, "t0", "GET /api/v1/pop/queue/q?batch=1").await;
}

#[tokio::test]
async fn backup_keeps_the_option_parked_lanes_and_corrections() {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (broker, http) = start(&dir, &[]).await;
    create_parking_queue(&http).await;
    push(&http, &["a", "b", "c"], 0..1).await;
    for (lane, error) in [("a", "Timeout"), ("b", "Bad total"), ("c", "Bad total")] {
        fail(&http, lane, "g", error).await;
    }
    ctl(&http, "lane resume q c --payload 12", 0, "resumed at message t0");
    ctl(&http, &format!("backup create {}", path("backup")), 0, "");
    broker.kill();
    std::fs::remove_dir_all(path("data")).unwrap();
    let restored = output(&["restore", &path("backup"), "--config", &path("node.toml")]);
    assert!(restored.status.success(), "{restored:?}");

    let broker = Broker::serve(path("node.toml").as_ref(), path("data").as_ref(), &[]);
    let http = Http::ready(&broker.url, "").await;
    http.until(200, "park", &format!("GET {CONTROLS}")).await;
    http.until(200, r#""parkedLanes":2"#, "GET /v1/lanes/parked")
        .await;
    assert_eq!(
        http.until(200, "", &pop("c", "g", 1)).await["messages"][0]["data"],
        12
    );
    ctl(&http, "lane resume --all --dry-run", 0, "would resume 2");
    ctl(&http, "lane resume q --all --search timeout", 0, "resumed 1");
    http.expect(200, &pop("a", "g", 1)).await;
    http.expect(204, &pop("b", "g", 1)).await;
}

#[tokio::test(start_paused = true)]
async fn healthy_head_is_not_removed_for_the_failure_of_a_later_message() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    push(http, &["a"], 0..3).await;
    http.run_ctl("queue update q --retry-delay 1h", 0, "").await;
    let popped = http.until(200, "", &pop("a", "g", 3)).await;
    let settle = async |message, status| {
        let mut ack = ack(message, status, "second");
        ack["consumerGroup"] = json!("g");
        http.expect(200, &format!("POST /api/v1/ack {ack}")).await;
    };
    settle(&popped["messages"][1], "failed").await;
    http.run_ctl("lane list q", 0, "offset 1, later in the batch")
        .await;
    http.run_ctl("lane skip q a", 1, "the failed message is at offset 1")
        .await;
    http.run_ctl("lane dead-letter q a", 1, "retry the lane").await;

    http.run_ctl("lane retry q a", 0, "ended the backoff").await;
    let popped = http.expect(200, &pop("a", "g", 3)).await;
    assert_eq!(column(&popped["messages"], "transactionId"), json!(["t0"]));
    settle(&popped["messages"][0], "completed").await;
    http.run_ctl("lane skip q a", 0, "skipped message t1").await;
}

#[tokio::test(start_paused = true)]
async fn mistakes_are_rejected_and_change_nothing() {
    let cluster = Cluster::simulate(1).await;
    let http = &cluster.admin;
    http.run_ctl("queue create q --kind lane --retry-delay 9d", 2, "1 day")
        .await;
    http.run_ctl("lane list q", 1, "there is no queue").await;
    http.run_ctl("lane resume --all q --yes", 1, "there is no queue")
        .await;
    http.run_ctl("queue create s", 0, "").await;
    http.run_ctl("lane list s", 1, "standard queue").await;
}
