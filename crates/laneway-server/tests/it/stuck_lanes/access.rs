//! Permissions and the audit trail.

use serde_json::json;

use super::{create_parking_queue, fail, push};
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
