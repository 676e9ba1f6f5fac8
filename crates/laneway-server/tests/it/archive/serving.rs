//! What the archive does to a serving cluster: the log that it holds, and what a hand-over stops.

use std::net::TcpListener;
use std::time::{Duration, SystemTime};

use laneway_node::backup::archive::Fence;
use laneway_rig::{free_port, wait_for};
use serde_json::json;

use super::bucket::{Bucket, files_under};
use super::site::{Node, Site};
use crate::broker::{eventually, occurrences, until};
use crate::tyo::socket::Socket;

const MIB: f64 = 1_048_576.0;

/// Without a hold, nodes with these settings keep only two or three segments of 1 MiB.
const SHORT_LOG: &str = "storage.wal_segments_max = 2\nstorage.checkpoint_ms_max = 100\n";

/// Pushes 8 MiB.
async fn fill(node: &Node, round: &str) {
    let payload = "x".repeat(1 << 18);
    for number in 0..32 {
        let (lane, id) = ((number % 4).to_string(), format!("{round}-{number}"));
        let items =
            json!({"items": [{"queue": "q", "partition": lane, "transactionId": id, "payload": payload}]});
        node.http
            .until(201, "\"offset\"", &format!("POST /api/v1/push {items}"))
            .await;
    }
}

fn wait_for_short_log(site: &Site, node: u16) {
    eventually(|| (files_under(&site.path(&format!("{node}/wal"))).len() < 8).then_some(()));
}

async fn assert_has_lane_of(node: &Node, messages: u64) {
    let body = json!({"entries": [{"queue": "q", "partition": "3", "offset": messages - 1}]});
    let fetched = node
        .http
        .until(200, "", &format!("POST /api/v1/fetch {body}"))
        .await;
    assert_eq!(fetched["entries"][0]["records"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn every_replica_holds_the_log_through_an_outage_and_a_restart() {
    let bucket = Bucket::directory();
    let site = Site::new(3, &bucket, SHORT_LOG);
    let nodes = site.serve(3).await;
    nodes[0].archived().await;
    bucket.break_down();
    fill(&nodes[0], "first").await;
    // After a restart no node knows what was shipped.
    drop(nodes);
    let mut nodes = site.serve(3).await;
    fill(&nodes[1], "second").await;
    for node in &nodes {
        node.http.until(200, "failing", "GET /admin/v1/archive").await;
        // A follower may still be catching up.
        until(async || node.metric("laneway_archive_held_bytes").await > 12.0 * MIB).await;
    }
    site.ctl(&nodes[0], "archive hand-over", 1, "no_archive");

    nodes.remove(0);
    bucket.repair();
    let point = nodes[0].archived().await;
    assert_eq!(site.ranges().len(), 1, "the archive has a gap");
    wait_for_short_log(&site, 2);
    wait_for_short_log(&site, 3);
    let (_site, copy, _) = Site::restored(&bucket, point).await;
    assert_has_lane_of(&copy, 16).await;
}

#[tokio::test]
async fn outage_beyond_the_hold_leaves_a_gap_and_then_a_new_base() {
    let bucket = Bucket::directory();
    let site = Site::new(1, &bucket, &format!("{SHORT_LOG}archive.hold_bytes_max = '2MiB'"));
    let node = site.serve(1).await.remove(0);
    node.archived().await;
    bucket.break_down();
    fill(&node, "first").await;
    wait_for_short_log(&site, 1);
    assert!(node.metric("laneway_archive_held_bytes").await <= 2.0 * MIB);
    let repaired = SystemTime::now();
    bucket.repair();
    let point = node.archived().await;
    let ranges = site.ranges();
    assert!(ranges.len() == 2 && ranges[1].0 > repaired, "{ranges:?}");
    let (_site, copy, _) = Site::restored(&bucket, point).await;
    assert_has_lane_of(&copy, 8).await;
}

#[tokio::test]
async fn only_replica_that_moves_during_an_outage_leaves_no_gap() {
    let bucket = Bucket::directory();
    let site = Site::new(2, &bucket, SHORT_LOG);
    let nodes = site.serve(2).await;
    let change = |line| site.ctl(&nodes[0], &format!("--yes cluster {line}"), 0, "");
    change("configure --replicas 1");
    change("remove-node 2");
    // Once the start of each log is purged, a new replica begins with a snapshot.
    fill(&nodes[0], "first").await;
    nodes[0].archived().await;
    wait_for_short_log(&site, 1);
    bucket.break_down();
    fill(&nodes[0], "second").await;
    let deletions = || occurrences(&site.path("1.log"), "deleted a replica");
    let deleted_before = deletions();
    change("add-node 2");
    let placement = "GET /api/v1/cluster/placement";
    nodes[0].http.until(200, "\"voters\":[2]", placement).await;
    // The old replica would be deleted within a second or two.
    let is_deleted = || deletions() > deleted_before;
    assert!(wait_for(Duration::from_secs(3), || is_deleted().then_some(())).is_none());

    bucket.repair();
    let point = nodes[0].archived().await;
    assert_eq!(site.ranges().len(), 1, "the archive has a gap");
    eventually(|| is_deleted().then_some(()));
    let (_site, copy, _) = Site::restored(&bucket, point).await;
    assert_has_lane_of(&copy, 16).await;
}

#[tokio::test]
async fn hand_over_ends_polls_sockets_and_deliveries_until_a_resume() {
    let (bucket, tyo) = (Bucket::new(), format!("127.0.0.1:{}", free_port().unwrap()));
    let settings = format!("webhooks.allow = '127.0.0.1'\ntyo.listen = '{tyo}'");
    let site = Site::new(1, &bucket, &settings);
    let node = site.serve(1).await.remove(0);
    let (http, receiver) = (&node.http, TcpListener::bind("127.0.0.1:0").unwrap());
    receiver.set_nonblocking(true).unwrap();
    let calls = || receiver.incoming().map_while(Result::ok).count();
    let poller = http.clone();
    let poll = tokio::spawn(async move {
        poller
            .send("GET /api/v1/pop/queue/idle?wait=true&timeout=600000")
            .await
    });
    http.until(200, "\"parked_pops\":1", "GET /admin/v1/status").await;
    let url = json!({"url": format!("http://{}/", receiver.local_addr().unwrap())});
    http.expect(201, r#"POST /v1/queues {"name":"hooks"}"#).await;
    http.expect(201, &format!("POST /v1/queues/hooks/subscriptions {url}"))
        .await;
    let schedule = r#"PUT /v1/schedules/s {"every":"1s","queue":"hooks","message":{"body":"run"}}"#;
    http.until(201, "", schedule).await;
    eventually(|| (calls() > 0).then_some(()));
    let mut socket = eventually(|| Socket::try_connect(&tyo).ok());
    node.archived().await;

    http.expect(400, r#"POST /admin/v1/archive/hand-over {"dryRun":true}"#)
        .await;
    let status = http.expect(200, "POST /admin/v1/archive/hand-over").await;
    let (polled, _) = poll.await.unwrap();
    assert!(
        matches!(polled, 204 | 503) && status["handedOver"] == true,
        "{polled} {status}"
    );
    socket.expect_close();
    node.assert_refuses("superseded").await;
    let sqs = node.page("/?Action=ListQueues").await;
    assert!(
        sqs.contains("ServiceUnavailable") && sqs.contains("superseded"),
        "{sqs}"
    );

    // A restart ends the deliveries that had begun, so any further call is a new one.
    drop(node);
    calls();
    let node = site.start("serve", 1);
    let http = &node.http;
    http.until(200, "\"handedOver\":true", "GET /admin/v1/archive")
        .await;
    assert!(wait_for(Duration::from_secs(3), || (calls() > 0).then_some(())).is_none());
    assert!(Socket::try_connect(&tyo).is_err());

    http.expect(200, "POST /admin/v1/archive/resume").await;
    eventually(|| (calls() > 0).then_some(()));
    eventually(|| Socket::try_connect(&tyo).ok());
    node.archived().await;
    assert_eq!(site.ranges().len(), 1, "the archive has a gap");
}

#[test]
fn stored_values_of_the_fence_never_change() {
    use Fence::{HandedOver, HandingOver, Resuming, Superseded};
    for (fence, byte) in [(HandingOver, 1), (HandedOver, 2), (Resuming, 3), (Superseded, 4)] {
        assert_eq!((fence.encode(), Fence::decode(&[byte])), ([byte], fence));
    }
    assert_eq!(Fence::decode(&[5]), Superseded);
}
