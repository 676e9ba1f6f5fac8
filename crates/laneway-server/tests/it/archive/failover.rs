//! Standbys, promotions and the fence.

use std::time::{SystemTime, UNIX_EPOCH};

use laneway_client::{Client, Cluster, Expiry, NewMessage};
use laneway_rig::Signal;
use serde_json::Value;

use super::bucket::Bucket;
use super::load::{Load, lane_payloads};
use super::site::{Node, PUSH, Site, time};
use super::state::State;

const APPLIED_METRIC: &str = "laneway_standby_applied_point_timestamp_seconds";

pub(super) async fn push(node: &Node, payload: u32) {
    let body = format!(r#"{{"items":[{{"queue":"q","transactionId":"{payload}","payload":{payload}}}]}}"#);
    node.http
        .until(201, "\"offset\"", &format!("POST /api/v1/push {body}"))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn promotion_after_losing_a_site_keeps_all_before_the_last_point() {
    let bucket = Bucket::s3_if_installed();
    let (old, new) = (Site::new(3, &bucket, ""), Site::new(3, &bucket, ""));
    let standby = new.start("standby", 1);
    let nodes = old.serve(3).await;
    // The state must arrive in points, not in the first base.
    nodes[1].archived().await;
    bucket.set_flaky(true);
    let state = State::create(&nodes[0].http).await;
    let load = Load::start(&nodes).await;
    standby.applied().await;
    standby.assert_refuses("standby").await;
    let archived = nodes[2].archived().await;
    load.progress();
    drop(nodes);
    let acknowledged = load.stop().await;

    bucket.set_flaky(false);
    let report = new.ctl(&standby, "--json --yes standby promote --force", 0, "");
    let report: Value = serde_json::from_str(&report).unwrap();
    let point = time(&report["lastPointAt"]).unwrap();
    assert!(
        point >= archived && report["fenced"] == true && report["handedOver"] == false,
        "{report}"
    );
    standby.http.expect(201, PUSH).await;

    let others = [new.start("serve", 2), new.start("serve", 3)];
    acknowledged.check(&standby.http, point).await;
    others[1].http.until(200, "", "GET /readyz").await;
    state.check(&others[1].http).await;
    others[1].archived().await;

    let stale: Vec<_> = (1..=3).map(|node| old.start("serve", node)).collect();
    for node in &stale {
        node.http.expect(503, PUSH).await;
    }
    for node in &stale {
        node.http.until(200, "superseded", "GET /admin/v1/archive").await;
        node.assert_refuses("superseded").await;
    }
    old.ctl(&stale[0], "backup create rescued", 0, "2 partitions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn hand_over_loses_nothing_and_one_of_two_promotions_wins() {
    let bucket = Bucket::new();
    let [old, first, second] = [2, 1, 1].map(|nodes| Site::new(nodes, &bucket, ""));
    let nodes = old.serve(2).await;
    let standbys = [first.start("standby", 1), second.start("standby", 1)];
    let load = Load::start(&nodes).await;
    for standby in &standbys {
        standby.applied().await;
    }
    old.ctl(&nodes[0], "standby promote --yes", 1, "not_standby");
    old.hand_over(&nodes[1]);
    nodes[1].assert_refuses("superseded").await;
    old.ctl(&nodes[0], "archive resume", 0, "serves");
    load.progress();
    old.hand_over(&nodes[0]);
    first.ctl(&standbys[0], "standby promote --dry-run", 0, "nothing is lost");
    first.ctl(&standbys[0], "standby promote", 2, "--yes");
    standbys[0].assert_refuses("standby").await;

    let [one, two] = [0, 1].map(|at| standbys[at].http.send("POST /admin/v1/standby/promote {}"));
    let (winner, loser) = match tokio::join!(one, two) {
        ((200, _), (409, _)) => (&standbys[0], &standbys[1]),
        ((409, _), (200, _)) => (&standbys[1], &standbys[0]),
        responses => panic!("{responses:?}"),
    };
    load.stop().await.check(&winner.http, SystemTime::now()).await;
    old.ctl(&nodes[0], "archive resume", 1, "409 superseded");
    loser.applied().await;

    // A client that lists both sites finds the one that serves, even for a write that it may not repeat.
    let urls = [&nodes[0], &nodes[1], loser, winner].map(|node| &node.http.url);
    let cluster = || Cluster::new(urls.map(|url| Client::new(url).unwrap())).unwrap();
    for count in 1..=3 {
        let counter = cluster().kv("sites").incr("n", 1, Expiry::Forever, ..).await;
        assert_eq!(counter.unwrap().unwrap(), count);
        let producer = cluster().lane_queue("q").producer();
        producer.send(NewMessage::json(&count).unwrap()).await.unwrap();
    }
}

#[tokio::test]
async fn promotion_fences_a_cluster_that_runs_hangs_or_restarts() {
    let bucket = Bucket::new();
    let [first, second, third] = [(); 3].map(|()| Site::new(1, &bucket, ""));
    let running = first.serve(1).await.remove(0);
    push(&running, 1).await;
    let mut hanging = second.start("standby", 1);
    hanging.applied().await;
    // A slow machine can miss three intervals, so only a dry run is safe to repeat.
    let dry_run = r#"POST /admin/v1/standby/promote {"dryRun":true}"#;
    hanging
        .http
        .retrying_after(200)
        .until(409, "source_alive", dry_run)
        .await;
    second.ctl(&hanging, "standby promote --force --yes", 0, "Promoted");
    running
        .http
        .retrying_after(201)
        .until(503, "superseded", PUSH)
        .await;
    running.assert_refuses("superseded").await;
    first.ctl(&running, "archive status", 1, "never serves again");
    assert!(
        running
            .page("/console/views/cluster")
            .await
            .contains("Superseded")
    );

    push(&hanging, 2).await;
    let last = third.start("standby", 1);
    last.applied().await;
    hanging.signal(Signal::STOP);
    last.http
        .retrying_after(409)
        .until(200, "lastPointAt", dry_run)
        .await;
    third.ctl(&last, "standby promote --yes", 0, "Promoted");
    hanging.signal(Signal::CONT);
    hanging
        .http
        .retrying_after(201)
        .until(503, "superseded", PUSH)
        .await;
    assert_eq!(lane_payloads(&last.http, "q", "Default").await, [1, 2]);

    // The fence is stored, so it holds without the archive. The promoted node restarts with its old command.
    drop((running, last));
    let restarted = first.start("serve --archive-url file:///dev/null/gone", 1);
    restarted.http.until(503, "superseded", PUSH).await;
    restarted.assert_refuses("superseded").await;
    let last = third.start("standby", 1);
    push(&last, 3).await;
    assert_eq!(lane_payloads(&last.http, "q", "Default").await, [1, 2, 3]);
}

#[tokio::test]
async fn standby_that_was_stopped_for_longer_than_retain_reloads() {
    let bucket = Bucket::new();
    let old = Site::new(1, &bucket, "archive.retain = '2s'\narchive.base_every = '2s'");
    let new = Site::new(1, &bucket, "");
    let node = old.serve(1).await.remove(0);
    push(&node, 1).await;
    let standby = new.start("standby", 1);
    standby.applied().await;
    drop(standby);
    push(&node, 2).await;
    let missed = node.archived().await;
    node.reaches("/admin/v1/archive", "ok", "oldestPointAt", missed)
        .await;

    // Until it has reloaded, the metric that the alert reads keeps the old time.
    let seconds = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    let standby = new.start("standby --archive-url file:///dev/null/gone", 1);
    standby.http.until(200, "failing", "GET /admin/v1/standby").await;
    assert!((1.0..seconds(missed)).contains(&standby.metric(APPLIED_METRIC).await));
    new.ctl(&standby, "standby status", 1, "last error");
    drop(standby);

    let standby = new.start("standby", 1);
    standby.applied().await;
    assert!(standby.metric(APPLIED_METRIC).await > seconds(missed));
    new.ctl(&standby, "standby promote --force --yes", 0, "Promoted");
    assert_eq!(lane_payloads(&standby.http, "q", "Default").await, [1, 2]);
}

#[tokio::test]
async fn cluster_serves_while_the_store_is_down_and_promotion_then_needs_without_fence() {
    let bucket = Bucket::directory();
    let [old, new] = [(); 2].map(|()| Site::new(1, &bucket, ""));
    let node = old.serve(1).await.remove(0);
    let standby = new.start("standby", 1);
    standby.applied().await;

    bucket.break_down();
    node.http.until(200, "failing", "GET /admin/v1/archive").await;
    push(&node, 1).await;
    old.ctl(&node, "archive status", 1, "last error");
    assert!(node.page("/console/views/cluster").await.contains("Last error"));
    assert!(
        node.page("/console/views/overview")
            .await
            .contains("<strong>Archive</strong>")
    );
    bucket.repair();
    standby.applied().await;
    assert_eq!(old.ranges().len(), 1, "a short outage leaves no gap");

    bucket.break_down();
    new.ctl(
        &standby,
        "standby promote --force --yes",
        1,
        "archive_unreachable",
    );
    standby.assert_refuses("standby").await;
    new.ctl(
        &standby,
        "standby promote --without-fence --force --yes",
        0,
        "not fenced",
    );
    assert_eq!(lane_payloads(&standby.http, "q", "Default").await, [1]);
    bucket.repair();
    standby.http.until(200, "foreign", "GET /admin/v1/archive").await;
    node.archived().await;
}
