//! The fence of a cluster whose memory is full.

use serde_json::json;

use super::bucket::Bucket;
use super::site::{PUSH, Site};
use crate::full_node::{acks, fill, pop, post, push_lanes};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn full_cluster_is_handed_over_and_fenced() {
    let bucket = Bucket::new();
    let old = Site::new(3, &bucket, "memory_bytes_max = '8MiB'");
    let new = Site::new(1, &bucket, "");
    let mut nodes = old.serve(3).await;
    let standby = new.start("standby", 1);
    let http = &nodes[0].http;
    push_lanes(http, "doomed", 0..100).await;
    fill(http).await;
    // Dead letters are never rejected, so they take the nodes beyond their limit.
    let mut dead = 0;
    while dead < 100 {
        let acks = acks(&pop(http, "doomed").await, "dlq", "failed");
        dead += acks.len();
        let body = json!({"acknowledgments": acks});
        http.until(200, "", &post("/api/v1/ack/batch", &body)).await;
    }
    http.retrying_after(201)
        .until(429, "memory_bytes_max", PUSH)
        .await;

    nodes[0].archived().await;
    old.hand_over(&nodes[0]);
    old.ctl(&nodes[0], "archive resume", 0, "serves");
    nodes[0].http.until(200, r#""node":3"#, "GET /v1/overview").await;

    standby.applied().await;
    new.ctl(&standby, "standby promote --force --yes", 0, "Promoted");
    for node in &nodes {
        // Until a node sees the fence it is full, or has room again after packing its lanes.
        let unfenced = node.http.retrying_after(429).retrying_after(201);
        unfenced.until(503, "superseded", PUSH).await;
    }
    for number in 1..=3 {
        drop(nodes.remove(0));
        let restarted = old.start("serve --archive-url file:///dev/null/gone", number);
        restarted.http.until(503, "superseded", PUSH).await;
        restarted.assert_refuses("superseded").await;
        nodes.push(restarted);
    }
}
