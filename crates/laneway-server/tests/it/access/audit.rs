//! Data events, which are reads of payloads, and the events of changes.

use serde_json::json;

use super::{Cluster, column};
use crate::http::Http;

#[tokio::test(start_paused = true)]
async fn fetches_pops_and_receives_are_data_events_once_per_caller_and_queue() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    let push = r#"POST /api/v1/push {"items":[{"queue":"a","payload":1},{"queue":"b","payload":1}]}"#;
    admin.expect(201, push).await;
    let queue = admin.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    let fetch = r#"POST /api/v1/fetch {"entries":[{"queue":"a","offset":0},{"queue":"b","offset":1}]}"#;
    let reader = cluster.key("read-only", json!({})).await;
    let consumer = cluster.key("consumer", json!({})).await;
    let receive = format!("POST /v1/queues/{}/receive {{}}", queue["id"].as_str().unwrap());
    for round in 0..3 {
        reader.expect(200, fetch).await;
        consumer.expect(200, &receive).await;
        let pop = format!("GET /api/v1/pop/queue/b?consumerGroup=g{round}&subscriptionMode=all");
        consumer.expect(200, &pop).await;
    }
    cluster.jwt("read-only").expect(200, fetch).await;
    for target in ["q", "b"] {
        admin
            .until(200, "receive", &format!("GET /v1/audit?target={target}"))
            .await;
    }
    reader.expect(200, "GET /v1/queues/name:q/messages").await;
    admin.expect(200, "POST /v1/queues/name:q/purge").await;

    let data = &admin.expect(200, "GET /v1/audit?category=Data").await["events"];
    let mut reads: Vec<_> = column(data, "action")
        .into_iter()
        .zip(column(data, "target"))
        .collect();
    reads.sort_unstable();
    let expected = [
        ("fetch", "a"),
        ("fetch", "a"),
        ("peek", "q"),
        ("receive", "b"),
        ("receive", "q"),
    ];
    assert_eq!(reads, expected);
    assert_eq!(column(data, "category"), ["data"; 5]);
    let first = admin
        .expect(200, "GET /v1/audit?category=management&limit=2")
        .await;
    assert_eq!(column(&first["events"], "action"), ["purge", "key.create"]);
    let cursor = first["nextCursor"].as_str().unwrap();
    let last = admin
        .expect(200, &format!("GET /v1/audit?category=management&cursor={cursor}"))
        .await;
    assert_eq!(column(&last["events"], "category"), ["management"]);
    let none = admin
        .expect(200, "GET /v1/audit?category=data&action=purge")
        .await;
    assert_eq!(none["events"], json!([]));
    admin.expect(400, "GET /v1/audit?category=x").await;
}

#[tokio::test]
async fn listing_a_realms_dead_letters_is_a_data_event() {
    let cluster = Cluster::start_with(1, "", "tyo.listen = '127.0.0.1:0'").await;
    let opened = cluster.brokers[0].wait_for_log("tyo-mq port opened");
    let tyo = Http::new(&format!("http://{}", opened["address"].as_str().unwrap()), "");
    tyo.until(200, "", "GET /api/realms/acme/dlq").await;
    let trail = cluster
        .admin
        .expect(200, "GET /v1/audit?category=data&target=acme")
        .await;
    assert_eq!(column(&trail["events"], "actor"), ["tyo-mq"]);
}

#[tokio::test]
async fn each_change_leaves_one_event_and_everyday_traffic_none() {
    let cluster = Cluster::start(1).await;
    let admin = &cluster.admin;
    admin.expect(201, r#"POST /v1/queues {"name":"q"}"#).await;
    admin.expect(201, r#"POST /v1/topics {"name":"t"}"#).await;
    let subscription = admin
        .expect(201, r#"POST /v1/topics/t/subscriptions {"queue":"q"}"#)
        .await;
    let id = subscription["id"].as_str().unwrap();
    let register =
        r#"POST /streams/v1/queries {"name":"s","source_queue":"a","config_hash":"1","reset":true}"#;
    let acquire = r#"POST /api/v1/locks [{"op":"acquire","name":"l","ttlSeconds":60}]"#;
    let token = &admin.expect(200, acquire).await["results"][0]["token"];
    for line in [
        &format!(r#"POST /api/v1/locks [{{"op":"release","name":"l","token":{token}}}]"#),
        "DELETE /api/v1/kv/queen-locks/l%230",
        r#"PUT /api/v1/kv/other/k {"value":1,"forever":true}"#,
        register,
        register,
        &register.replace('1', "2").replace("v2", "v1"),
        &format!(r#"PATCH /v1/topics/t/subscriptions/{id} {{"filter":{{"k":["v"]}}}}"#),
        r#"PATCH /v1/topics/t {"maxMessageBytes":2048}"#,
        r#"PATCH /v1/queues/q {"paused":true}"#,
        acquire,
        "DELETE /api/v1/kv/queen-locks/l%230",
        acquire,
    ] {
        admin.expect(200, line).await;
    }
    let login = ["ctl", "--url", &admin.url, "--token", &admin.token];
    let released = crate::broker::output(&[&login[..], &["lock", "release", "l"]].concat());
    assert!(released.status.success(), "{released:?}");

    let events = &admin.expect(200, "GET /v1/audit?category=management").await["events"];
    assert_eq!(
        column(events, "action").join(" "),
        "lock.free lock.free configure configure subscription.change stream.reset subscribe"
    );
    assert_eq!(column(events, "target").join(" "), "l l q t t a t");
    assert!(
        column(events, "detail")[4].ends_with(r#"{"filter":{"k":["v"]}}"#),
        "{events}"
    );
}

#[tokio::test(start_paused = true)]
async fn repeated_setting_writes_nothing() {
    let cluster = Cluster::simulate(3).await;
    let admin = &cluster.admin;
    admin.until(201, "", r#"POST /v1/queues {"name":"q"}"#).await;
    admin.expect(201, r#"POST /v1/topics {"name":"t"}"#).await;
    let subscribe = async |path: &str, body: &str| {
        let created = admin.expect(201, &format!("POST {path} {body}")).await;
        format!("{path}/{}", created["id"].as_str().unwrap())
    };
    let copies = subscribe("/v1/topics/t/subscriptions", r#"{"queue":"q"}"#).await;
    let hook = subscribe("/v1/queues/q/subscriptions", r#"{"url":"http://127.0.0.1:9/"}"#).await;
    let events = async || {
        let trail = admin.expect(200, "GET /v1/audit?category=management&limit=100");
        column(&trail.await["events"], "action").len()
    };
    for line in [
        r#"POST /api/v1/configure {"queue":"a","options":{"leaseTime":7}}"#,
        r#"PATCH /api/v1/resources/queues/a/controls {"retryBackoffMs":5}"#,
        r#"PATCH /api/v1/resources/queues/a/controls {"onExhausted":"park"}"#,
        "POST /api/v1/resources/queues/a/pause",
        r#"PUT /api/v1/consumer-groups/g/queues/a/rate {"count":5,"per":1}"#,
        r#"PATCH /v1/queues/q {"visibilityTimeout":9}"#,
        r#"PATCH /v1/topics/t {"maxMessageBytes":2048}"#,
        &format!(r#"PATCH {copies} {{"raw":true}}"#),
        &format!(r#"PATCH {hook} {{"paused":true}}"#),
    ] {
        let before = events().await;
        for _ in 0..3 {
            admin.expect(200, line).await;
        }
        assert_eq!(events().await, before + 1, "{line}");
    }
}
