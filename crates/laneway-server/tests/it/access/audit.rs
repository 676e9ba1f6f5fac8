//! Data events: reads of payloads.

use serde_json::json;

use super::{Cluster, column};
use crate::http::Http;

#[tokio::test]
async fn fetches_pops_and_receives_are_data_events_once_per_caller_and_queue() {
    let cluster = Cluster::start(1).await;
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
