//! The reasons of undeliverable copies, and their replay.

use std::net::TcpListener;

use laneway_node::FeatureLevel;
use serde_json::{Value, json};

use super::delivery::{answer, numbered};
use super::lanes::{create_lane_queue, pop};
use super::{Cluster, column};
use crate::broker::occurrences;
use crate::ctl_apply::aws;
use crate::http::{Http, items};

/// Waits until the queue holds exactly `count` dead letters.
async fn letters(admin: &Http, queue: &str, count: usize) -> Vec<Value> {
    let scope = format!("kind=message&queue={queue}");
    let total = format!(r#""deadLetters":{count},"#);
    admin
        .until(200, &total, &format!("GET /v1/dead-letters?{scope}"))
        .await;
    // A listing leaves out a partition whose nodes have stalled.
    let is_listed = |page: &Value| items(&page["messages"]).len() >= count.min(1);
    let page = admin
        .get_until(&format!("/v1/dead-letters/messages?{scope}"), is_listed)
        .await;
    page["messages"].as_array().unwrap().clone()
}

async fn replay(admin: &Http, queue: &str, letter: &Value, body: Value) {
    let id = letter["id"].as_str().unwrap();
    let line = format!("POST /v1/dead-letters/messages/{id}/replay?kind=message&queue={queue} {body}");
    let (status, response) = admin.send(&line).await;
    assert!(status < 300, "{status} {response}");
}

#[tokio::test]
async fn dead_letter_has_a_reason_and_returns_only_to_its_subscription() {
    let cluster = Cluster::start(3).await;
    cluster.create_topic("t", &["ok", "dead"]).await;
    let admin = &cluster.admin;
    let small = r#"POST /v1/queues {"name":"small","maxMessageBytes":1024,"encryptionEnabled":true}"#;
    admin.until(201, "", small).await;
    cluster
        .subscribe("t", json!({"queue": "ok", "deadLetterQueue": "dead"}))
        .await;
    let path = cluster
        .subscribe("t", json!({"queue": "small", "deadLetterQueue": "dead"}))
        .await;
    let body = "a secret text".repeat(100);
    cluster
        .publish(
            "t",
            json!([{"body": body, "subject": "s", "attributes": {"a": "b"}}]),
        )
        .await;
    cluster.receive("ok", 1).await;

    let letter = letters(admin, "dead", 1).await.remove(0);
    let error = letter["error"].as_str().unwrap();
    assert!(
        error.starts_with("queue small: ") && error.contains("maxMessageBytes"),
        "{error}"
    );
    assert_eq!(
        letter["origin"],
        format!("t:{}", path.rsplit('/').next().unwrap())
    );
    assert!(!letter["failedAt"].as_str().unwrap().starts_with("1970"));

    // It fails again, and must not pass for a repeat of the first dead letter.
    replay(admin, "dead", &letter, json!({})).await;
    let again = letters(admin, "dead", 1).await.remove(0);
    assert_eq!(again["payloadBytes"], letter["payloadBytes"]);
    admin
        .until(200, "", r#"PATCH /v1/queues/small {"maxMessageBytes":4096}"#)
        .await;
    replay(admin, "dead", &again, json!({})).await;
    let received = cluster.receive("small", 1).await;
    let envelope: Value = serde_json::from_str(column(&received, "body")[0]).unwrap();
    assert_eq!(
        json!([
            envelope["Message"],
            envelope["Subject"],
            envelope["MessageAttributes"]["a"]["Value"]
        ]),
        json!([body, "s", "b"])
    );
    cluster.await_total("laneway_topic_delivered_total", 2).await;
    assert!(letters(admin, "dead", 0).await.is_empty());
    assert_eq!(occurrences(cluster.dir(), "a secret text"), 0);
}

#[tokio::test(start_paused = true)]
async fn redrive_returns_a_fifo_topic_s_dead_letters_in_order_to_both_kinds_of_queue() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t.fifo", &["q.fifo", "dead.fifo"]).await;
    let admin = &cluster.admin;
    create_lane_queue(admin, "l", json!({})).await;
    for (field, name) in [("queue", "q.fifo"), ("laneQueue", "l")] {
        let spec = json!({field: name, "raw": true, "deadLetterQueue": "dead.fifo"});
        cluster.subscribe("t.fifo", spec).await;
    }
    admin.expect(204, "DELETE /v1/queues/q.fifo").await;
    admin.expect(200, "DELETE /api/v1/resources/queues/l").await;
    cluster.publish("t.fifo", numbered(0..8)).await;
    letters(admin, "dead.fifo", 16).await;

    admin
        .expect(201, r#"POST /v1/queues {"name":"q.fifo","type":"fifo"}"#)
        .await;
    create_lane_queue(admin, "l", json!({})).await;
    let (status, started) = admin.send("POST /v1/queues/dead.fifo/redrives {}").await;
    assert!(status < 300, "{status} {started}");
    let expected = Vec::from_iter((0..8).map(|n| n.to_string()));
    assert_eq!(column(&cluster.receive("q.fifo", 8).await, "body"), expected);
    let popped = pop(admin, "l", 8).await;
    assert_eq!(
        Vec::from_iter(popped.iter().map(|one| one["data"].to_string())),
        expected
    );
    assert_eq!(popped[0]["partition"], "g");
}

#[tokio::test]
async fn edited_dead_letter_is_posted_to_its_url_with_the_first_id() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["dead"]).await;
    let admin = &cluster.admin;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let spec = json!({"url": url, "raw": true, "retry": {"retries": 0}, "deadLetterQueue": "dead"});
    cluster.subscribe("t", spec).await;
    // A dead letter needs no lane of the quota.
    admin.expect(200, r#"PATCH /v1/quotas/default {"lanes":0}"#).await;
    let results = cluster.publish("t", json!([{"body": "first!"}])).await;
    answer(&listener, 500);

    let letter = letters(admin, "dead", 1).await.remove(0);
    assert!(
        letter["error"].as_str().unwrap().contains("status 500"),
        "{letter}"
    );
    replay(admin, "dead", &letter, json!({"payload": "second!"})).await;
    let request = answer(&listener, 204);
    assert!(request.ends_with("second!"), "{request}");
    assert!(
        request.contains(results[0]["messageId"].as_str().unwrap()),
        "{request}"
    );
}

const DROPPED: &str = r#"laneway_topic_failed_total{result="dropped"}"#;

#[tokio::test]
async fn copy_without_a_dead_letter_queue_is_kept_shown_and_replayed() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["ok", "gone"]).await;
    let admin = &cluster.admin;
    for queue in ["ok", "gone"] {
        cluster.subscribe("t", json!({"queue": queue, "raw": true})).await;
    }
    admin.expect(204, "DELETE /v1/queues/gone").await;
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"queues":1}"#)
        .await;
    cluster.publish("t", json!([{"body": "a"}])).await;
    cluster.receive("ok", 1).await;

    let topic = admin.until(200, "failedCopiesQueue", "GET /v1/topics/t").await;
    assert_eq!(topic["failedCopiesQueue"], "t-dead");
    letters(admin, "t-dead", 1).await;
    let overview = admin.until(200, "t-dead", "GET /v1/overview").await;
    assert_eq!(overview["attention"]["queues"][0]["deadLetters"], 1, "{overview}");
    admin.run_ctl("dlq list", 0, "queue gone: ").await;
    admin.run_ctl("topic list", 0, "t-dead").await;
    let page = admin.page("/console/views/topic?topic=t").await;
    assert!(
        page.contains(">t-dead</a>") && !page.contains("dropped"),
        "{page}"
    );
    let file = cluster.dir().join("file.yaml");
    std::fs::write(&file, "{queues: [{name: ok}], topics: [{name: t}]}").unwrap();
    let prune = format!("apply -f {} --prune --dry-run", file.display());
    let plan = admin.run_ctl(&prune, 0, "would make 2 change(s)").await;
    assert!(!plan.contains("t-dead"), "{plan}");

    // The implicit queue has not used up the quota.
    admin
        .expect(200, r#"PATCH /v1/quotas/default {"queues":2}"#)
        .await;
    admin.until(201, "", r#"POST /v1/queues {"name":"gone"}"#).await;
    admin.run_ctl("dlq retry --all --queue t-dead --yes", 0, "").await;
    assert_eq!(column(&cluster.receive("gone", 1).await, "body"), ["a"]);
    cluster.await_total("laneway_topic_delivered_total", 2).await;
    cluster.await_total(DROPPED, 0).await;
}

#[tokio::test(start_paused = true)]
async fn topic_keeps_what_a_dead_letter_queue_rejects_until_both_are_no_longer_needed() {
    let cluster = Cluster::simulate(3).await;
    cluster.create_topic("t.fifo", &["q.fifo", "dead.fifo"]).await;
    let (admin, kept) = (&cluster.admin, "t.fifo-dead");
    let spec = json!({"queue": "q.fifo", "raw": true, "deadLetterQueue": "dead.fifo"});
    cluster.subscribe("t.fifo", spec).await;
    for queue in ["q.fifo", "dead.fifo"] {
        admin.expect(204, &format!("DELETE /v1/queues/{queue}")).await;
    }
    // The next failed copy creates the queue again.
    for numbers in [0..4, 4..8] {
        admin.send(&format!("DELETE /v1/queues/{kept}")).await;
        cluster.publish("t.fifo", numbered(numbers)).await;
        admin.until(200, kept, "GET /v1/topics/t.fifo").await;
        letters(admin, kept, 4).await;
    }
    admin
        .expect(201, r#"POST /v1/queues {"name":"q.fifo","type":"fifo"}"#)
        .await;
    admin
        .expect(201, &format!("POST /v1/queues/{kept}/redrives {{}}"))
        .await;
    assert_eq!(
        column(&cluster.receive("q.fifo", 4).await, "body"),
        ["4", "5", "6", "7"]
    );

    tokio::time::sleep(std::time::Duration::from_secs(90)).await;
    admin.expect(200, &format!("GET /v1/queues/{kept}")).await;
    admin.expect(204, "DELETE /v1/topics/t.fifo").await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    admin.until(404, "", &format!("GET /v1/queues/{kept}")).await;
}

#[tokio::test(start_paused = true)]
async fn redrive_leaves_the_copies_of_a_subscription_that_was_just_deleted() {
    for deletes_topic in [false, true] {
        let cluster = Cluster::simulate(1).await;
        cluster.create_topic("t", &["q"]).await;
        cluster.subscribe("t", json!({"queue": "q"})).await;
        let admin = &cluster.admin;
        admin.expect(204, "DELETE /v1/queues/q").await;
        cluster.publish("t", json!([{"body": "a"}])).await;
        admin.until(200, "t-dead", "GET /v1/topics/t").await;
        letters(admin, "t-dead", 1).await;

        let listed = admin.expect(200, "GET /v1/topics/t/subscriptions").await;
        let subscription = format!(
            "/subscriptions/{}",
            listed["subscriptions"][0]["id"].as_str().unwrap()
        );
        let rest = if deletes_topic { "" } else { &subscription };
        admin.expect(204, &format!("DELETE /v1/topics/t{rest}")).await;
        let started = admin.expect(201, "POST /v1/queues/t-dead/redrives {}").await;
        let read = format!(
            "GET /v1/queues/t-dead/redrives/{}",
            started["id"].as_str().unwrap()
        );
        let done = admin.until(200, r#""status":"done""#, &read).await;
        assert_eq!(json!([done["moved"], done["skipped"]]), json!([0, 1]));
    }
}

#[tokio::test]
async fn subscription_made_through_sns_drops_an_undeliverable_copy() {
    let ctl = crate::ctl_lanes::Ctl::start();
    let http = &Http::new(&ctl.broker.url, "");
    ctl.ok("topic create t");
    ctl.ok("queue create q");
    let params = [
        ("TopicArn", "arn:aws:sns:us-east-1:000000000000:t"),
        ("Protocol", "sqs"),
        ("Endpoint", "arn:aws:sqs:us-east-1:000000000000:q"),
    ];
    aws(http, "Subscribe", &params).await;
    // Subscribing again by the other protocol finds it, and does not change its rule.
    let again = http
        .expect(200, r#"POST /v1/topics/t/subscriptions {"queue":"q"}"#)
        .await;
    assert_eq!(again["dropsFailedCopies"], true);
    assert_eq!(ctl.run(0, "apply -f -", &ctl.ok("export")), "no changes\n");
    http.expect(204, "DELETE /v1/queues/q").await;
    ctl.ok("topic publish t lost");
    crate::broker::until(async || http.metric("prometheus", &format!("{DROPPED} ")).await == Some(1)).await;
    http.expect(404, "GET /v1/queues/t-dead").await;
}

#[tokio::test(start_paused = true)]
async fn below_level_10_no_queue_is_created_for_an_undeliverable_copy() {
    let cluster = Cluster::simulate_at(1, FeatureLevel::FLOOR).await;
    cluster.create_topic("t", &["q"]).await;
    cluster.subscribe("t", json!({"queue": "q"})).await;
    cluster.admin.expect(204, "DELETE /v1/queues/q").await;
    cluster.publish("t", json!([{"body": "a"}])).await;
    cluster.await_total(DROPPED, 1).await;
    cluster.admin.expect(404, "GET /v1/queues/t-dead").await;
}
