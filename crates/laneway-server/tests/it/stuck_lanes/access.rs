//! Permissions, the audit trail and the feature level.

use laneway_node::FeatureLevel;
use serde_json::json;

use super::{CONTROLS, create_parking_queue, fail, push};
use crate::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn actions_need_their_permissions_and_are_audited() {
    let cluster = Cluster::simulate(1).await;
    let admin = &cluster.admin;
    create_parking_queue(admin).await;
    push(admin, &["a"], 0..3).await;
    fail(admin, "a", "g", "Bad total").await;
    let requests = [
        "GET /v1/lanes/stuck",
        "GET /v1/lanes/head?queue=q&lane=a",
        "POST /v1/lanes/resume?queue=q&lane=a",
        "POST /v1/lanes/skip?queue=q&lane=a&offset=0",
        "POST /v1/messages/delete?queue=q&lane=a&offset=0",
    ];
    for (role, allowed) in [
        ("consumer", 0),
        ("read-only", 2),
        ("read-write", 3),
        ("operator", 5),
    ] {
        let caller = cluster.key(role, json!({})).await;
        for (index, request) in requests.into_iter().enumerate() {
            caller
                .expect(if index < allowed { 200 } else { 403 }, request)
                .await;
        }
    }
    for request in &requests[2..] {
        let uri = request.trim_start_matches("POST ");
        admin.until(200, uri, "GET /v1/audit").await;
    }
}

#[tokio::test(start_paused = true)]
async fn parking_and_actions_wait_for_feature_level_3() {
    let cluster = Cluster::simulate_at(1, FeatureLevel(2)).await;
    let http = &cluster.admin;
    push(http, &["a"], 0..1).await;
    http.until(201, "", r#"POST /v1/queues {"name":"dead","type":"fifo"}"#)
        .await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    let fifo = json!({"name": "f", "type": "fifo", "redrive": redrive, "onExhausted": "park"});
    for request in [
        &format!(r#"PATCH {CONTROLS} {{"onExhausted":"park"}}"#),
        &format!("POST /v1/queues {fifo}"),
        "GET /v1/lanes/stuck",
        "POST /v1/lanes/skip?queue=q&lane=a",
        "POST /v1/lanes/parked/resume",
        "POST /v1/messages/delete?queue=q&lane=a&offset=0",
    ] {
        http.expect(409, request).await;
    }
    http.expect(
        200,
        &format!(r#"PATCH {CONTROLS} {{"onExhausted":"deadLetter"}}"#),
    )
    .await;
}
