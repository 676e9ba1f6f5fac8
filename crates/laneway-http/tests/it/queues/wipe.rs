//! Deleted data leaves every node's files at a wipe, and every backup, while its neighbours stay.

use std::future::poll_fn;
use std::path::PathBuf;
use std::time::Duration;

use laneway_core::state::{Key, Kind};
use laneway_node::backup::Backup;
use laneway_node::test_util::{TestCluster, advance, eventually, residue, until};
use laneway_node::{FeatureLevel, Node, NodeConfig, WipeStatus};

use super::*;

const WAIT: Duration = Duration::from_secs(600);

/// Each is in a body, a result or a value that [`Data::delete`] deletes.
const SECRETS: [&str; 5] = [
    "SECRET-body",
    "SECRET-result",
    "SECRET-hole",
    "SECRET-new",
    "SECRET-key",
];

/// The one that is deleted, among the 100 of its kind.
const CHOSEN: usize = 50;

fn tune(options: &mut NodeConfig) {
    options.partitions = 2;
    options.storage.wal_segment_bytes = 256 << 10;
    options.storage.wal_segments_max = 4;
    options.storage.checkpoint_ms_max = 60_000;
}

/// Compresses well.
fn text(at: usize, secret: &str) -> String {
    let mark = if at == CHOSEN { secret } else { "KEPT" };
    format!("SECRET {at} {mark} {}", "of a customer ".repeat(20))
}

/// 100 packed jobs, packed keys, messages in backlog files, and messages in the log.
struct Data {
    jobs: Value,
    keys: Vec<String>,
    old: Value,
    new: Value,
}

async fn kv(broker: &Broker, operations: impl Iterator<Item = Value>) -> Value {
    let body = json!({"operations": Vec::from_iter(operations)});
    broker.post("/api/v1/kv", &body).await.expect(200).json()["results"].take()
}

async fn send_texts(broker: &Broker, queue: &str, secret: &str, keep: Option<&str>) -> Value {
    create(broker, json!({"name": queue})).await;
    let message = |at| json!({"body": text(at, secret), "keep": keep});
    send_to_slot(broker, queue, 0, (0..100).map(message).collect()).await
}

impl Data {
    async fn store(broker: &Broker) -> Self {
        eventually(async || broker.node.finalize_upgrade().await.ok()).await;
        let old = send_texts(broker, "old", "SECRET-hole", None).await;
        let jobs = send_texts(broker, "jobs", "SECRET-body", Some("1d")).await;
        let received = receive(broker, "jobs").await;
        let ack =
            |at: usize| json!({"receipt": received[at]["receipt"], "result": text(at, "SECRET-result")});
        settle(broker, "jobs/ack", (0..100).map(ack).collect()).await;
        let names = (0..).map(|at: u32| format!("celery-task-meta-{at}"));
        let keys = Vec::from_iter(
            names
                .filter(|key| Key::new(Kind::Kv, "celery", key).slot().0 < 2)
                .take(100),
        );
        let put = |at: usize| json!({"op": "put", "ns": "celery", "key": keys[at], "value": text(at, "SECRET-key"), "ttlSeconds": 86_400});
        kv(broker, (0..100).map(put)).await;
        // Records and keys are packed within this time.
        advance(40_000).await;
        create(broker, json!({"name": "filler"})).await;
        for _ in 0..20 {
            send(broker, "filler", json!([{"body": "x".repeat(100_000)}])).await;
            advance(250).await;
        }
        let new = send_texts(broker, "new", "SECRET-new", None).await;
        Self { jobs, keys, old, new }
    }

    fn job(&self, at: usize) -> String {
        format!("/v1/jobs/{}", self.jobs[at]["jobId"].as_str().unwrap())
    }

    async fn delete(&self, broker: &Broker) {
        assert!(broker.request("DELETE", &self.job(CHOSEN), "").await.status < 300);
        for (queue, sent) in [("old", &self.old), ("new", &self.new)] {
            let line = format!(
                "DELETE /{queue}/messages/{}",
                sent[CHOSEN]["messageId"].as_str().unwrap()
            );
            call(broker, &line, json!({})).await.expect(204);
        }
        let delete = json!({"op": "delete", "ns": "celery", "key": self.keys[CHOSEN]});
        kv(broker, [delete].into_iter()).await;
    }

    async fn assert_others_are_intact(&self, broker: &Broker) {
        let others = || (0..100).filter(|at| *at != CHOSEN);
        let texts = Value::from_iter(others().map(|at| text(at, "")));
        for queue in ["old", "new"] {
            assert_eq!(column(&receive(broker, queue).await, "/body"), texts);
        }
        for at in others() {
            assert_eq!(broker.get(&self.job(at)).await.json()["result"], text(at, ""));
        }
        broker.get(&self.job(CHOSEN)).await.expect(404);
        let read = |at: usize| json!({"op": "get", "ns": "celery", "key": self.keys[at]});
        assert_eq!(column(&kv(broker, others().map(read)).await, "/value"), texts);
    }
}

fn files_with(cluster: &TestCluster, at: usize, marker: &str) -> Vec<PathBuf> {
    residue::find_on(&*cluster.vfs(at), cluster.dir(at), marker)
}

#[track_caller]
fn assert_wiped(cluster: &TestCluster, at: usize) {
    let left = files_with(cluster, at, "SECRET-");
    assert_eq!(left, [] as [PathBuf; 0], "node {}", at + 1);
    assert!(!files_with(cluster, at, "KEPT").is_empty());
}

async fn start(nodes: usize) -> (TestCluster, Broker, Data) {
    let cluster = TestCluster::start_of(nodes, tune).await;
    let broker = Broker::serve(cluster.node(0)).await;
    let data = Box::pin(Data::store(&broker)).await;
    data.delete(&broker).await;
    for secret in ["SECRET-result", "SECRET-hole", "SECRET-new", "SECRET-key"] {
        assert!(!files_with(&cluster, 0, secret).is_empty(), "{secret}");
    }
    (cluster, broker, data)
}

async fn download(mut backup: Backup) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(chunk) = poll_fn(|context| backup.poll_chunk(context)).await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    bytes
}

async fn status(node: &Node) -> WipeStatus {
    eventually(async || node.wipe_status(WAIT).await.ok()).await
}

#[tokio::test(start_paused = true)]
async fn wipe_names_a_node_that_is_down_which_finishes_when_it_returns() {
    let (mut cluster, broker, data) = start(3).await;
    cluster.crash(2).await;
    eventually(async || broker.node.wipe_deleted(Duration::ZERO).await.ok()).await;
    let (pending, down) = (Vec::new(), vec![3]);
    assert_eq!(status(&broker.node).await, WipeStatus { pending, down });
    assert_wiped(&cluster, 0);
    assert_wiped(&cluster, 1);
    assert!(!files_with(&cluster, 2, "SECRET-").is_empty());

    cluster.start_node(2).await;
    until(async || status(&broker.node).await == WipeStatus::default()).await;
    (0..3).for_each(|at| assert_wiped(&cluster, at));
    cluster.crash(1).await;
    cluster.ready().await;
    data.assert_others_are_intact(&broker).await;
}

#[tokio::test(start_paused = true)]
async fn wipe_survives_power_losses_at_any_point() {
    let (mut cluster, broker, data) = start(1).await;
    broker.node.wipe_deleted(Duration::ZERO).await.unwrap();
    let mut losses = 0;
    // Each attempt gets further, until one finishes.
    loop {
        let (disk, node) = (cluster.disks[0].clone(), cluster.node(0).clone());
        disk.power_off_at(disk.operations() + 1 + losses * 3);
        let is_done = async || {
            node.wipe_status(Duration::ZERO)
                .await
                .is_ok_and(|it| it.is_done())
        };
        until(async || disk.is_off() || is_done().await).await;
        let was_cut = disk.is_off();
        cluster.crash(0).await;
        cluster.start_node(0).await;
        if !was_cut {
            break;
        }
        losses += 1;
    }
    assert!(losses > 10, "{losses}");
    assert_wiped(&cluster, 0);
    cluster.ready().await;
    data.assert_others_are_intact(&Broker::serve(cluster.node(0)).await)
        .await;
}

#[tokio::test(start_paused = true)]
async fn wipe_waits_on_a_full_disk_and_loses_nothing() {
    let cluster = TestCluster::start_of(1, |options| {
        tune(options);
        options.limits.disk_free_bytes_min = 4 << 20;
    })
    .await;
    let (broker, disk) = (Broker::serve(cluster.node(0)).await, &cluster.disks[0]);
    let data = Box::pin(Data::store(&broker)).await;
    data.delete(&broker).await;
    disk.set_disk_bytes(Some(disk.used_bytes() + (64 << 10)));
    advance(2_000).await;
    let waiting = broker.node.wipe_deleted(Duration::from_secs(20)).await.unwrap();
    assert_eq!(waiting.pending, [1]);

    // Still too little for new messages.
    disk.set_disk_bytes(Some(disk.used_bytes() + (2 << 20)));
    assert!(status(&broker.node).await.is_done());
    assert_wiped(&cluster, 0);
    data.assert_others_are_intact(&broker).await;
}

#[tokio::test(start_paused = true)]
async fn wipe_is_unfinished_while_an_old_checkpoint_or_snapshot_cannot_be_deleted() {
    for name in [".checkpoint", "outgoing-"] {
        let cluster = TestCluster::start_of(1, tune).await;
        let (broker, disk) = (Broker::serve(cluster.node(0)).await, &cluster.disks[0]);
        let data = Box::pin(Data::store(&broker)).await;
        download(broker.node.backup().await.unwrap()).await;
        data.delete(&broker).await;
        disk.set_undeletable(Some(name));
        // Long enough for the backup's snapshots to expire.
        let waiting = broker.node.wipe_deleted(Duration::from_secs(150)).await.unwrap();
        assert_eq!(waiting.pending, [1], "{name}");

        disk.set_undeletable(None);
        assert!(status(&broker.node).await.is_done(), "{name}");
        assert_wiped(&cluster, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn backup_holds_nothing_that_was_deleted_before_it_began() {
    let cluster = TestCluster::start_of(3, tune).await;
    let broker = Broker::serve(cluster.node(0)).await;
    let data = Box::pin(Data::store(&broker)).await;
    // Its snapshots are still held when the second begins.
    let earlier = broker.node.backup().await.unwrap();
    data.delete(&broker).await;
    let later = download(cluster.node(1).backup().await.unwrap()).await;
    let earlier = download(earlier).await;
    for secret in SECRETS {
        assert!(!residue::holds(&later, secret), "{secret}");
        assert!(
            residue::holds(&earlier, secret) || secret == "SECRET-body",
            "{secret}"
        );
    }
    data.assert_others_are_intact(&broker).await;

    let mut restored = TestCluster::new(1, tune);
    laneway_node::backup::restore_on(restored.vfs(0), &later[..], &restored.options(0), || Ok(())).unwrap();
    restored.start_node(0).await;
    restored.ready().await;
    data.assert_others_are_intact(&Broker::serve(restored.node(0)).await)
        .await;
}

#[tokio::test(start_paused = true)]
async fn wipe_removes_an_expired_job_from_a_pack_that_lives_on() {
    let cluster = TestCluster::start_of(1, tune).await;
    let broker = Broker::serve(cluster.node(0)).await;
    assert_eq!(broker.node.finalize_upgrade().await, Ok(FeatureLevel::LATEST));
    create(&broker, json!({"name": "q", "fairGroups": true})).await;
    for result in ["SECRET-expired", "KEPT"] {
        send(
            &broker,
            "q",
            json!([{"body": "b", "groupId": "t", "keep": "200s"}]),
        )
        .await;
        let receipt = receive(&broker, "q").await[0]["receipt"].take();
        settle(&broker, "q/ack", json!([{"receipt": receipt, "result": result}])).await;
        advance(110_000).await;
    }
    assert!(broker.node.wipe_deleted(WAIT).await.unwrap().is_done());
    assert_wiped(&cluster, 0);
}

#[tokio::test(start_paused = true)]
async fn wipe_is_refused_before_the_upgrade_is_finalized() {
    let broker = Broker::start_at(FeatureLevel::FLOOR).await;
    let refusal = broker.node.wipe_deleted(WAIT).await.unwrap_err();
    assert!(refusal.message.contains("feature level"), "{refusal}");
    download(broker.node.backup().await.unwrap()).await;
}
