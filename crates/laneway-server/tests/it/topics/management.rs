//! Settings, bad input, rights and quotas.

use serde_json::json;

use super::{Cluster, column};
use crate::http::Http;

/// Each line is a status, a text that the response contains, and a request.
async fn check(caller: &Http, table: &str) {
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let [status, text, request] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let body = caller.expect(status.parse().unwrap(), request).await;
        assert!(body.to_string().contains(text), "{line}: {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn topics_and_subscriptions_are_managed_and_bad_input_changes_nothing() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t", &["q", "q.fifo"]).await;
    let path = cluster
        .subscribe("t", json!({"queue": "q", "filter": {"a": ["b"]}}))
        .await;
    let table = r#"
        200 "type":"standard" POST /v1/topics {"name":"t","maxMessageBytes":262144}
        409 topic_exists POST /v1/topics {"name":"t","maxMessageBytes":2048}
        400 .fifo POST /v1/topics {"name":"u","type":"fifo"}
        400 name POST /v1/topics {"name":"a.b"}
        400 fifo POST /v1/topics {"name":"u","contentBasedDeduplication":true}
        201 "dedupScope":"group" POST /v1/topics {"name":"u.fifo","dedupScope":"group"}
        400 1024 PATCH /v1/topics/t {"maxMessageBytes":1}
        200 "team":"a" PATCH /v1/topics/t {"tags":{"team":"a"}}
        200 "subscriptions":1 GET /v1/topics/t
        200 "nextCursor":"after.t" GET /v1/topics?limit=1
        200 u.fifo GET /v1/topics?cursor=after.t
        400 cursor GET /v1/topics?cursor=x
        404 topic_not_found POST /v1/topics/u/messages {"messages":[{"body":"a"}]}
        400 100 POST /v1/topics/t/messages {"messages":[]}
        201 empty POST /v1/topics/t/messages {"messages":[{"body":""}]}
        201 reserved POST /v1/topics/t/messages {"messages":[{"body":"a","attributes":{"laneway.x":"1"}}]}
        201 "duplicate":false POST /v1/topics/t/messages {"messages":[{"body":"a","dedupId":"1"}]}
        201 group POST /v1/topics/u.fifo/messages {"messages":[{"body":"a","dedupId":"1"}]}
        200 "raw":false POST /v1/topics/t/subscriptions {"queue":"q","filter":{"a":["b"]}}
        409 subscription_exists POST /v1/topics/t/subscriptions {"queue":"q","raw":true}
        400 fifo POST /v1/topics/t/subscriptions {"queue":"q.fifo"}
        400 typo POST /v1/topics/t/subscriptions {"queue":"typo"}
        400 deadLetterQueue PATCH $S {"deadLetterQueue":"typo"}
        400 laneQueue POST /v1/topics/t/subscriptions {"laneQueue":"q"}
        400 combined POST /v1/topics/t/subscriptions {"laneQueue":"l","queue":"q"}
        400 url POST /v1/topics/t/subscriptions {"laneQueue":"l","retry":{}}
        400 changed PATCH $S {"laneQueue":"q"}
        400 both POST /v1/topics/t/subscriptions {"queue":"r","url":"http://127.0.0.1:1/"}
        400 blocked POST /v1/topics/t/subscriptions {"url":"http://127.0.0.2:1/"}
        400 queues POST /v1/topics/u.fifo/subscriptions {"url":"http://127.0.0.1:1/"}
        400 invalid_request PATCH $S {"filter":{"a":"b"},"raw":true}
        400 differ PATCH $S {"deadLetterQueue":"q"}
        400 changed PATCH $S {"queue":"r"}
        200 "filter":{"a":["b"]} GET $S
        200 "raw":false GET /v1/topics/t/subscriptions
        200 "filter":null PATCH $S {"filter":null}
        404 subscription_not_found GET /v1/topics/t/subscriptions/x
        204 null DELETE /v1/topics/t
        404 topic_not_found GET $S
        201 "subscriptions":0 POST /v1/topics {"name":"t"}
        404 subscription_not_found DELETE $S
    "#;
    check(&cluster.admin, &table.replace("$S", &path)).await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_held_to_their_role_patterns_and_project() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("mine", &["mine-q"]).await;
    let admin = &cluster.admin;
    admin.expect(201, r#"POST /v1/topics {"name":"theirs"}"#).await;
    let hook = json!({"url": "http://127.0.0.1:1/token", "filter": {"never": [1]}});
    let hook = cluster.subscribe("mine", hook).await;

    let table = r#"
        201 messageId POST /v1/topics/mine/messages {"messages":[{"body":"a"}]}
        403 error POST /v1/topics/mine/subscriptions {"queue":"mine-q"}
        403 error GET /v1/topics
    "#;
    check(&cluster.key("producer", json!({})).await, table).await;

    let table = r#"
        201 mine-q POST /v1/topics/mine/subscriptions {"queue":"mine-q"}
        403 error POST /v1/topics/mine/subscriptions {"queue":"other"}
        403 error POST /v1/topics/mine/subscriptions {"laneQueue":"other"}
        403 error POST /v1/topics/mine/subscriptions {"queue":"mine-r","deadLetterQueue":"other"}
        403 error POST /v1/topics/theirs/subscriptions {"queue":"mine-q"}
        403 error POST /v1/topics/theirs/messages {"messages":[{"body":"a"}]}
        403 error POST /v1/topics/mine/subscriptions {"url":"http://127.0.0.1:1/"}
        403 error DELETE $S
        403 error DELETE /v1/topics/mine
        200 127.0.0.1:1/*** GET $S
    "#;
    let writer = cluster.key("read-write", json!({"queues": ["mine*"]})).await;
    check(&writer, &table.replace("$S", &hook)).await;
    let listed = writer.expect(200, "GET /v1/topics").await;
    assert_eq!(column(listed["topics"].as_array().unwrap(), "name"), ["mine"]);

    let table = r#"
        404 topic_not_found GET /v1/topics/mine
        201 "subscriptions":0 POST /v1/topics {"name":"mine"}
        403 error POST /v1/topics/mine/subscriptions {"laneQueue":"mine-l"}
        404 subscription_not_found DELETE $S
    "#;
    let tenant = cluster.key("operator", json!({"project": "acme"})).await;
    check(&tenant, &table.replace("$S", &hook)).await;

    admin.expect(204, "DELETE /v1/topics/mine").await;
    let trail = admin.expect(200, "GET /v1/audit?target=mine").await;
    let actions = column(trail["events"].as_array().unwrap(), "action");
    assert_eq!(actions, ["delete", "subscribe", "subscribe"]);
}

#[tokio::test(start_paused = true)]
async fn backlogs_count_against_the_quota_and_go_with_their_subscription() {
    let cluster = Cluster::simulate(1).await;
    cluster.create_topic("t", &["q", "r"]).await;
    let admin = &cluster.admin;
    let path = cluster.subscribe("t", json!({"queue": "q"})).await;
    let quotas = json!({"storedBytes": 10_000, "subscriptions": 1});
    admin
        .expect(200, &format!("PATCH /v1/quotas/default {quotas}"))
        .await;
    admin
        .expect(429, r#"POST /v1/topics/t/subscriptions {"queue":"r"}"#)
        .await;

    let messages = json!({"messages": [{"body": "x".repeat(3_000)}]});
    let publish = format!("POST /v1/topics/t/messages {messages}");
    admin.until(201, "", &publish).await;
    admin.until(200, r#""visible":1"#, "GET /v1/queues/q").await;
    admin
        .retrying_after(201)
        .until(429, "storedBytes", &publish)
        .await;
    admin
        .until(200, "storedBytes quota", &format!("GET {path}"))
        .await;
    assert!(cluster.metrics(0, "detailed").await.contains("to-queue-"));

    admin.expect(204, &format!("DELETE {path}")).await;
    crate::broker::until(async || !cluster.metrics(0, "detailed").await.contains("to-queue-")).await;
}
