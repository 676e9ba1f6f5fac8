//! The warnings before and after retention deletes unsettled messages.

use laneway_rig::DevCluster;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker::{eventually, laneway, temp_dir};
use crate::http::{Http, ctl};
use crate::tyo::socket::Socket;
use crate::tyo::{message, subscription};

const BEFORE: &str = "retention will delete unsettled messages";
const AFTER: &str = "retention deleted unsettled messages";

struct Dev {
    cluster: DevCluster,
    http: Http,
    _dir: TempDir,
}

impl Dev {
    fn start(nodes: u64) -> Self {
        let dir = temp_dir();
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        let mut dev = laneway();
        dev.args(["dev", "--log-format=json", "--tyo-listen=127.0.0.1:0"]);
        let mut cluster = DevCluster::start(&mut dev, nodes, &data, &log).unwrap();
        cluster.wait_until_ready().unwrap();
        let http = Http::new(&cluster.nodes[&1].url, "");
        Self {
            cluster,
            http,
            _dir: dir,
        }
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let (status, response) = self.http.send(&format!("POST {path} {body}")).await;
        assert!(status < 300, "{path}: {response}");
        response
    }

    async fn queue(&self, settings: Value, messages: Value) {
        let path = format!("/v1/queues/{}/messages", settings["name"].as_str().unwrap());
        self.post("/v1/queues", settings).await;
        self.post(&path, json!({"messages": messages})).await;
    }

    fn advance(&self, time: &str) {
        ctl(&self.http, &format!("dev advance {time}"), 0, "ahead");
    }

    /// Each warning is its kind, its name, whether a deletion is near, and the number of deleted messages.
    async fn await_warnings(&self, expected: Value) {
        let brief = |it: &Value| {
            json!([
                it["kind"],
                it["name"],
                it["deletesInMs"].is_u64(),
                it["deletedMessages"]
            ])
        };
        let matches = |overview: &Value| {
            let warnings = overview["retentionWarnings"].as_array().into_iter().flatten();
            let mut found: Vec<_> = warnings.map(brief).collect();
            found.sort_by_key(Value::to_string);
            json!(found) == expected
        };
        self.http.get_until("/v1/overview", matches).await;
    }

    fn await_log(&self, message: &str, queue: &str) -> Value {
        let lines = || self.cluster.parent.log.logged(message);
        eventually(|| lines().into_iter().find(|line| line["queue"] == queue))
    }
}

#[tokio::test]
async fn queues_warn_before_and_after_a_deletion() {
    let dev = Dev::start(1);
    let (http, one) = (&dev.http, json!([{"body": "a"}]));
    let mixed = json!([{"body": "a", "ttl": "90h"}, {"body": "b"}, {"body": "c", "ttl": "10d"}]);
    dev.queue(json!({"name": "plain"}), mixed).await;
    dev.queue(json!({"name": "ttl"}), json!([{"body": "a", "ttl": "90h"}]))
        .await;
    let grouped = json!([{"body": "a", "groupId": "g", "dedupId": "1"}]);
    dev.queue(json!({"name": "fifo", "type": "fifo"}), grouped).await;
    dev.post("/v1/queues", json!({"name": "dead"})).await;
    let policy = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    let source = json!({"name": "source", "redrive": policy, "deadLetterOnExpiry": true});
    dev.queue(source, json!([{"body": "a"}, {"body": "b"}])).await;
    dev.queue(json!({"name": "raised"}), one).await;
    for queue in ["lanes", "settled"] {
        let options = json!({"retentionEnabled": true, "retentionSeconds": 4 * 86_400});
        dev.post("/api/v1/configure", json!({"queue": queue, "options": options}))
            .await;
        let item = json!({"queue": queue, "payload": 1});
        dev.post("/api/v1/push", json!({"items": [item, item, item]}))
            .await;
    }
    http.expect(200, "GET /api/v1/pop/queue/lanes?autoAck=true&batch=1")
        .await;
    http.expect(200, "GET /api/v1/pop/queue/settled?autoAck=true&batch=3")
        .await;

    dev.advance("71h");
    dev.await_warnings(json!([])).await;
    // The dead letter is new in its queue, but keeps its age.
    let received = dev
        .post(
            "/v1/queues/source/receive",
            json!({"maxMessages": 1, "waitTime": 20}),
        )
        .await;
    let receipts = json!({"receipts": [received["messages"][0]["receipt"]]});
    dev.post("/v1/queues/source/nack", receipts).await;
    dev.advance("2h");
    ctl(
        http,
        "overview",
        0,
        r#"messages of message queue "raised" in 22h"#,
    );
    http.expect(200, r#"PATCH /v1/queues/raised {"retention":"14d"}"#)
        .await;
    let soon = |kind, name| json!([kind, name, true, 0]);
    let [dead, fifo, plain] = ["dead", "fifo", "plain"].map(|name| soon("message", name));
    dev.await_warnings(json!([soon("lane", "lanes"), dead, fifo, plain]))
        .await;
    let metric = async |name: &str| http.metric("detailed", name).await;
    assert_eq!(metric("laneway_retention_deletes_soon").await, Some(4));
    let page = http.page("/console/views/overview").await;
    assert!(
        page.contains("Retention deletes unsettled messages in 2"),
        "{page}"
    );
    assert_eq!(dev.await_log(BEFORE, "lanes")["kind"], "lane");

    dev.advance("2d");
    let lost = |kind, (name, count)| json!([kind, name, false, count]);
    let [dead, fifo, plain] = [("dead", 1), ("fifo", 1), ("plain", 2)].map(|it| lost("message", it));
    dev.await_warnings(json!([lost("lane", ("lanes", 2)), dead, fifo, plain]))
        .await;
    assert_eq!(metric("laneway_retention_deleted_messages").await, Some(6));
    let page = http.page("/console/views/overview").await;
    assert!(page.contains("Retention deleted 2 unsettled messages"), "{page}");
}

#[tokio::test]
async fn deletion_after_a_jump_is_reported_for_a_week() {
    let dev = Dev::start(1);
    dev.queue(json!({"name": "q"}), json!([{"body": "a"}])).await;
    ctl(&dev.http, "queue pause q", 0, "");
    dev.advance("5d");
    assert_eq!(dev.await_log(AFTER, "q")["count"], 1);
    let text = ctl(
        &dev.http,
        "overview",
        0,
        r#"deleted 1 unsettled message(s) of message queue "q""#,
    );
    assert!(!text.contains("no queue needs attention"), "{text}");
    dev.advance("7d");
    dev.await_warnings(json!([])).await;
}

#[tokio::test]
async fn topic_warns_of_its_backlog() {
    let dev = Dev::start(1);
    let messages = json!([{"body": "a", "groupId": "g", "dedupId": "1"}]);
    dev.post("/v1/queues", json!({"name": "full.fifo", "type": "fifo"}))
        .await;
    dev.post("/v1/topics", json!({"name": "t.fifo"})).await;
    // Only a subscription that SNS has made drops its copies.
    let params = [
        ("TopicArn", "arn:aws:sns:us-east-1:000000000000:t.fifo"),
        ("Protocol", "sqs"),
        ("Endpoint", "arn:aws:sqs:us-east-1:000000000000:full.fifo"),
    ];
    crate::ctl_apply::aws(&dev.http, "Subscribe", &params).await;
    // This takes the project's only lane, so the subscriber can take nothing.
    dev.post(
        "/api/v1/push",
        json!({"items": [{"queue": "other", "payload": 1}]}),
    )
    .await;
    dev.http
        .expect(200, r#"PATCH /v1/quotas/default {"lanes":1}"#)
        .await;
    dev.post("/v1/topics/t.fifo/messages", json!({"messages": messages}))
        .await;
    dev.http
        .until(200, r#""backlog":1"#, "GET /v1/topics/t.fifo/subscriptions")
        .await;
    dev.advance("11d");
    dev.await_warnings(json!([["topic", "t.fifo", true, 0]])).await;
    let page = dev.http.page("/console/views/overview").await;
    assert!(page.contains("topic?topic=t.fifo"), "{page}");
    dev.advance("4d");
    dev.await_warnings(json!([["topic", "t.fifo", false, 1]])).await;
}

#[tokio::test]
async fn realm_warns_only_of_messages_without_a_ttl() {
    let dev = Dev::start(1);
    let opened = eventually(|| dev.cluster.parent.log.logged("tyo-mq port opened").pop());
    let connect = || eventually(|| Socket::try_connect(opened["address"].as_str().unwrap()).ok());
    let mut durable = subscription();
    durable["durable"] = json!(true);
    connect().confirm("SUBSCRIBE", &durable);
    for (ttl, before, after) in [
        (3_600, json!([]), json!([])),
        (
            -1,
            json!([["realm", "default", true, 0]]),
            json!([["realm", "default", false, 1]]),
        ),
    ] {
        let mut message = message(1);
        message["ttl"] = json!(ttl);
        connect().confirm("PRODUCE", &message);
        dev.advance("11d");
        dev.await_warnings(before).await;
        dev.advance("4d");
        dev.await_warnings(after).await;
    }
}

#[tokio::test]
async fn every_node_warns_of_a_message_in_one_partition() {
    let mut dev = Dev::start(2);
    dev.http.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    let send = r#"POST /v1/queues/q/messages {"messages":[{"body":"a"}]}"#;
    dev.http.until(201, "", send).await;
    dev.advance("80h");
    for node in [1, 2] {
        dev.http = Http::new(&dev.cluster.nodes[&node].url, "");
        dev.await_warnings(json!([["message", "q", true, 0]])).await;
    }
}

#[tokio::test]
async fn advance_past_retention_does_not_wait_for_a_running_job() {
    let dev = Dev::start(1);
    for (kind, dead_letters) in [("standard", 1), ("fifo", 0)] {
        let dead = format!("{kind}-dead");
        dev.post(
            "/v1/queues",
            json!({"name": dead, "type": kind, "retention": "14d"}),
        )
        .await;
        let policy = json!({"deadLetterQueue": dead, "maxReceiveCount": 5});
        let settings = json!({"name": kind, "type": kind, "redrive": policy, "deadLetterOnRetention": true});
        let jobs = ["a", "b"].map(|body| match kind {
            "fifo" => json!({"body": body, "keep": "1d", "groupId": "g", "dedupId": body}),
            _ => json!({"body": body, "keep": "1d"}),
        });
        dev.queue(settings, json!(jobs)).await;
        let receive = json!({"maxMessages": 1, "waitTime": 20, "visibilityTimeout": 3600});
        let running = dev.post(&format!("/v1/queues/{kind}/receive"), receive).await;

        dev.advance("15d");
        let info = dev.http.expect(200, &format!("GET /v1/queues/{dead}")).await;
        assert_eq!(info["approximate"]["visible"], dead_letters, "{kind}");
        let ack = json!({"receipts": [running["messages"][0]["receipt"]]});
        let acked = dev.post(&format!("/v1/queues/{kind}/ack"), ack).await;
        assert!(acked["results"][0]["error"].is_null(), "{acked}");
    }
}
