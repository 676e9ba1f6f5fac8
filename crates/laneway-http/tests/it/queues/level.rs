//! A node whose catalog is empty, or has missed a finalize.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_node::test_util::{TestCluster, empty_disk, eventually, until};
use laneway_node::{ClusterChange, FeatureLevel, NodeSettings};

use super::*;

/// Three nodes with one partition, at this level. They support every level.
async fn cluster_at(level: FeatureLevel) -> TestCluster {
    let mut cluster = TestCluster::new(3, |options| {
        options.partitions = 1;
        // A request gives up before a broken link has moved the leaders.
        options.limits.leader_wait_ms = 500;
        options.peers.as_mut().unwrap().takeover_ms = 10_000;
    });
    for at in 0..3 {
        let mut settings = NodeSettings::default();
        settings.feature_level_max = level;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    assert_eq!(cluster.node(0).finalize_upgrade().await, Ok(level));
    for at in 0..3 {
        cluster.stop_node(at).await;
        cluster.start_node(at).await;
        cluster.ready().await;
    }
    let broker = Broker::serve(cluster.node(0)).await;
    create(&broker, json!({"name": "q", "fairGroups": true})).await;
    lead(&cluster).await;
    cluster
}

/// The first node leads the catalog, and the second one the partition.
async fn lead(cluster: &TestCluster) {
    for (group, node) in [(PartitionId::CATALOG, 1), (PartitionId(0), 2)] {
        let change = ClusterChange::TransferLeader(Some(group), node);
        eventually(async || cluster.node(0).change_cluster(change).await.ok()).await;
    }
    cluster.ready().await;
    cluster.settle().await;
}

async fn send_job(broker: &Broker) -> Answer {
    let job = json!({"body": "b", "groupId": "acme", "keep": "1h", "maxAttempts": 1});
    call(broker, "POST /q/messages", json!({"messages": [job]})).await
}

/// From level 10, a job with this id is a duplicate in every other group too.
async fn send_with_id(broker: &Broker, number: u8, group: &str) -> Answer {
    let id = format!("00000000-0000-4000-8000-{number:012}");
    let job = json!({"body": "b", "groupId": group, "keep": "1h", "jobId": id});
    call(broker, "POST /q/messages", json!({"messages": [job]})).await
}

fn is_duplicate(sent: Answer) -> bool {
    sent.expect(201).json()["messages"][0]["duplicate"] == true
}

/// The tenant in the record of a job that was just sent.
async fn tenant_of(broker: &Broker, sent: Answer) -> Value {
    let id = sent.expect(201).json()["messages"][0]["jobId"].take();
    let job = broker.get(&format!("/v1/jobs/{}", id.as_str().unwrap())).await;
    job.expect(200).json()["groupId"].take()
}

/// Replaces the third node's disk. The node rejoins only after ten seconds.
async fn replace_disk(cluster: &mut TestCluster) -> Broker {
    cluster.stop_node(2).await;
    cluster.disks[2] = empty_disk();
    cluster.start_node(2).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.node(2).known_feature_level(), None);
    Broker::serve(cluster.node(2)).await
}

#[tokio::test(start_paused = true)]
async fn node_with_an_empty_catalog_does_not_report_a_lower_level() {
    let mut cluster = cluster_at(FeatureLevel::LATEST).await;
    let broker = replace_disk(&mut cluster).await;
    let health = broker.get("/health").await.expect(503);
    assert_eq!(health.json()["featureLevel"], FeatureLevel::LATEST.0);
    let features = broker.get("/api/v1/cluster/features").await.expect(200);
    assert_eq!(features.json()["level"], FeatureLevel::LATEST.0);
    let metrics = broker.get("/metrics/prometheus").await.expect(200).body;
    assert!(!metrics.contains("laneway_feature_level "), "{metrics}");
    assert!(metrics.contains("laneway_feature_level_max "), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn node_with_an_empty_catalog_denies_no_queue() {
    let mut cluster = cluster_at(FeatureLevel::LATEST).await;
    let first = Broker::serve(cluster.node(0)).await;
    first.push_numbers("lanes", "a", 0..1).await;
    let broker = replace_disk(&mut cluster).await;
    for target in [
        "/v1/queues",
        "/v1/queues/q",
        "/v1/queues/q/messages",
        "/v1/queues/q/groups",
        "/v1/overview/queues",
        "/v1/schedules",
        "/v1/topics",
        "/metrics/detailed",
        "/api/v1/resources/queues",
        "/api/v1/resources/queues/lanes",
        "/api/v1/status/queues/lanes",
        "/api/v1/pop/queue/lanes",
        "/?Action=GetQueueUrl&QueueName=q",
        "/?Action=ListQueues",
        "/?Action=ListTopics",
    ] {
        let response = broker.get(target).await;
        assert_eq!(response.status, 503, "{target}: {}", response.body);
    }
    send_job(&broker).await.expect(503);
}

#[tokio::test(start_paused = true)]
async fn first_job_through_a_node_with_an_empty_catalog_has_its_tenant() {
    let mut cluster = cluster_at(FeatureLevel::LATEST).await;
    cluster.set_extra_latency(Duration::from_millis(20));
    let broker = replace_disk(&mut cluster).await;
    let sent = eventually(async || Some(send_job(&broker).await).filter(|it| it.status != 503)).await;
    assert_eq!(tenant_of(&broker, sent).await, "acme");
}

#[tokio::test(start_paused = true)]
async fn node_that_knows_its_level_serves_without_the_catalog() {
    let cluster = cluster_at(FeatureLevel::FLOOR).await;
    let broker = Broker::serve(cluster.node(2)).await;
    send_with_id(&broker, 1, "acme").await.expect(201);
    cluster.cut(&[[0, 2], [2, 0]]);
    let started = tokio::time::Instant::now();
    assert!(!is_duplicate(send_with_id(&broker, 2, "acme").await));
    assert_eq!(cluster.node(2).has_level(FeatureLevel::LATEST).await, Ok(false));
    assert!(
        started.elapsed() < Duration::from_millis(500),
        "it waited for the catalog"
    );
}

#[tokio::test(start_paused = true)]
async fn node_that_misses_a_finalize_accepts_no_job_id_unchecked() {
    let cluster = cluster_at(FeatureLevel::FLOOR).await;
    let broker = Broker::serve(cluster.node(2)).await;
    send_with_id(&broker, 1, "acme").await.expect(201);
    cluster.set_extra_latency(Duration::from_millis(50));
    let cut_once_pinned = async {
        let pinned = || {
            cluster
                .vfs(2)
                .read(&cluster.dir(2).join("feature-level"))
                .unwrap()
        };
        let before = pinned();
        until(async || pinned() != before).await;
        cluster.cut(&[[0, 2]]);
    };
    let (finalized, ()) = tokio::join!(cluster.node(0).finalize_upgrade(), cut_once_pinned);
    assert_eq!(finalized, Ok(FeatureLevel::LATEST));
    assert_eq!(cluster.node(2).feature_level(), FeatureLevel::FLOOR);

    // A plain message is the same at both levels.
    send(&broker, "q", json!([{"body": "b"}])).await;
    send_with_id(&broker, 1, "globex").await.expect(503);
    // Its workers go on sending their logs and output.
    let want_hints = "x-laneway-want-hints: 1\r\n";
    let received = call_with(&broker, want_hints, "POST /q/receive", json!({"waitTime": 5})).await;
    let hints = received.expect(200).json()["hints"].take();
    assert_eq!(
        json!([hints["keepsLogs"], hints["keepsOutput"]]),
        json!([true, true]),
        "{hints}"
    );
    cluster.cut(&[]);
    let repeat = async || Some(send_with_id(&broker, 1, "globex").await).filter(|it| it.status != 503);
    assert!(is_duplicate(eventually(repeat).await));
}
