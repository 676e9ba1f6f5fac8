//! Files that are gone or damaged.

#[cfg(test)]
mod payloads;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use laneway_node::{Node, PopRequest, PopSource, PushReply, StartError};
use laneway_storage::vfs::{RealVfs, SimVfs, Vfs};
use laneway_storage::wal::{Wal, WalOpenError, WalOptions};
use tokio::time::timeout;

use crate::support::{
    FILL_MESSAGES, SOON, backlog_file, files, filled, item, options, payloads, pop, pop_request, push,
    refusal_without, start,
};
use crate::test_util::{TestCluster, advance};
use crate::three::push_much;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_files_are_removed_does_not_go_on() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let node = start(&dir).await;
    push(&node, vec![item("q", "a", "t", "1")]).await;
    assert_eq!(node.failure(), None);
    // Not removed in place: the node may be writing a file.
    fs::rename(&dir, parent.path().join("gone")).unwrap();
    let failure = timeout(SOON, async {
        loop {
            if let Some(failure) = node.failure() {
                return failure;
            }
            advance(10).await;
        }
    });
    let failure = failure.await.unwrap();
    assert!(failure.contains("removed while the node ran"), "{failure}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_that_is_gone_is_missed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    push(&node, vec![item("q", "a", "t", "1")]).await;
    node.shutdown().await;
    drop(node);
    let (options, wal) = (options(dir.path()), dir.path().join("wal"));

    let segments = files(&RealVfs, &wal, ".wal");
    let newest = vec![wal.join("newest")];
    let refusal = refusal_without(&segments[segments.len() - 1..], &options).await;
    assert!(
        matches!(
            &refusal,
            StartError::Wal(WalOpenError::NewestSegmentMissing { .. })
        ),
        "{refusal}"
    );
    let refusal = refusal_without(&newest, &options).await;
    assert!(
        matches!(&refusal, StartError::Wal(WalOpenError::NewestMissing { .. })),
        "{refusal}"
    );
    // All of it, before there was ever a checkpoint and after.
    let all: Vec<_> = segments.iter().chain(&newest).cloned().collect();
    for _ in 0..2 {
        let refusal = refusal_without(&all, &options).await;
        assert!(matches!(&refusal, StartError::NoLog { .. }), "{refusal}");
        let text = refusal.to_string();
        assert!(text.contains("wal") && text.contains("backup"), "{text}");
        let node = start(dir.path()).await;
        node.shutdown().await;
    }
    let node = start(dir.path()).await;
    assert_eq!(payloads(&pop(&node, "q").await), ["1"]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_without_identity_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    push(&node, vec![item("q", "a", "t", "1")]).await;
    node.shutdown().await;
    drop(node);
    for folder in ["partitions", "catalog"] {
        fs::remove_dir_all(dir.path().join(folder)).unwrap();
    }
    let identity = dir.path().join("identity");
    let refusal = refusal_without(std::slice::from_ref(&identity), &options(dir.path())).await;
    assert!(matches!(&refusal, StartError::NoIdentity { .. }), "{refusal}");
    assert!(
        refusal.to_string().contains(identity.to_str().unwrap()),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_start_that_was_cut_short_is_done_again() {
    let dir = tempfile::tempdir().unwrap();
    // So far it came: a log in which nothing was written.
    let (wal, _) = Wal::open(
        Arc::new(RealVfs),
        dir.path().join("wal"),
        WalOptions {
            segment_bytes: 1024 * 1024,
            ..WalOptions::default()
        },
    )
    .unwrap();
    wal.close();
    let node = start(dir.path()).await;
    push(&node, vec![item("q", "a", "t", "1")]).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_manifest_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let small = filled(dir.path()).await;
    let file =
        backlog_file(&RealVfs, &dir.path().join("partitions")).expect("the node has made a backlog file");
    let manifest = file.with_file_name("manifest");
    let refusal = refusal_without(std::slice::from_ref(&manifest), &small).await;
    let text = refusal.to_string();
    for part in [
        manifest.to_str().unwrap(),
        "is missing",
        "lacks entries up to",
        "backup",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("Some("), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_backlog_file_is_found_without_a_request_and_the_rest_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let small = filled(dir.path()).await;
    let file =
        backlog_file(&RealVfs, &dir.path().join("partitions")).expect("the node has made a backlog file");
    let mut bytes = fs::read(&file).unwrap();
    // In a payload of the first block.
    bytes[2000] ^= 1;
    fs::write(&file, bytes).unwrap();

    let (node, _) = Node::start(small).await.unwrap();
    let deadline = tokio::time::Instant::now() + SOON;
    while node.status().await.storage.damaged_files == 0 {
        assert!(tokio::time::Instant::now() < deadline, "the scrub finds it");
        advance(10).await;
    }
    let readiness = node.readiness();
    assert!(readiness.ready, "nearly everything is served");
    assert_eq!(readiness.reasons.len(), 1);
    for part in [
        file.to_str().unwrap(),
        "partition ",
        "is corrupt at byte",
        "restore the data directory",
    ] {
        assert!(readiness.reasons[0].contains(part), "{:?}", readiness.reasons);
    }
    assert_eq!(node.status().await.storage.damaged_files, 1);
    let replies = push(&node, vec![item("q", "other", "t", "1")]).await;
    assert_eq!(replies.len(), 1);
    let (mut served, mut failed) = (0, 0);
    for lane in 0..20 {
        let request = PopRequest {
            source: PopSource::Lane("q".into(), format!("lane{lane}").into()),
            ..pop_request("q")
        };
        match node.pop(request).await {
            Ok(mut reply) => {
                reply.delivered();
                served += payloads(&reply).len();
            }
            Err(_) => failed += 1,
        }
    }
    assert!(failed > 0, "what is damaged is never served");
    assert_eq!(served, FILL_MESSAGES - failed * (FILL_MESSAGES / 20));
    assert!(failed < 20);
    node.shutdown().await;
}

/// A backlog file of that node, once it has one.
async fn backlog_of(cluster: &TestCluster, at: usize) -> PathBuf {
    let deadline = tokio::time::Instant::now() + SOON;
    loop {
        if let Some(file) = backlog_file(&*cluster.vfs(at), &cluster.dir(at).join("partitions")) {
            return file;
        }
        assert!(tokio::time::Instant::now() < deadline, "it has a backlog file");
        advance(10).await;
    }
}

/// Flips a bit in a payload of that node, which is stopped.
async fn damage_backlog(cluster: &TestCluster, at: usize) {
    let file = backlog_of(cluster, at).await;
    let byte = cluster.disks[at].peek(&file, 2000).expect("the file is read");
    cluster.disks[at].corrupt(&file, 2000, &[byte ^ 1]);
}

#[tokio::test(start_paused = true)]
async fn damage_found_while_one_of_three_runs_is_mended_from_the_others() {
    let mut cluster = TestCluster::start().await;
    push_much(&cluster, "first").await;
    backlog_of(&cluster, 2).await;
    cluster.stop_node(2).await;
    damage_backlog(&cluster, 2).await;
    cluster.start_node(2).await;
    cluster.condemned_node_is_replaced(2, "is corrupt at byte").await;
    assert_eq!(cluster.node(2).status().await.storage.damaged_files, 0);
    cluster.stop().await;
}

/// Flips a bit in the middle of what is in a file.
fn flip(disk: &SimVfs, file: &Path) {
    let bytes = disk.read(file).expect("the file is read");
    let written = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("it is not empty");
    disk.corrupt(file, written / 2, &[bytes[written / 2] ^ 1]);
}

#[tokio::test(start_paused = true)]
async fn queues_outlive_damage_on_two_of_five_nodes() {
    let mut cluster = TestCluster::start_of(5, |_| ()).await;
    push_much(&cluster, "first").await;
    let manifest = backlog_of(&cluster, 0).await.with_file_name("manifest");
    for at in 0..2 {
        cluster.voters_noted(at).await;
        cluster.stop_node(at).await;
    }
    flip(&cluster.disks[0], &manifest);
    let segments = files(&cluster.disks[1], &cluster.dir(1).join("wal"), ".wal");
    flip(&cluster.disks[1], &segments[0]);
    for at in 0..2 {
        cluster.start_node(at).await;
    }
    push_much(&cluster, "second").await;
    cluster.ready().await;
    cluster.agree().await;
    assert_eq!([0, 1].map(|at| cluster.moved_aside(at)), [1, 1]);
    for (at, lane) in (0..5).zip(["lane3", "lane8", "lane0", "lane19", "lane11"]) {
        let id = format!("first/7/{}", &lane[4..]);
        let again = push(cluster.node(at), vec![item("q", lane, &id, "1")]).await;
        assert!(matches!(&again[0], PushReply::Duplicate(_)), "{again:?}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn damage_of_one_node_does_not_reach_another_in_a_snapshot() {
    let mut cluster = TestCluster::start().await;
    push_much(&cluster, "first").await;
    backlog_of(&cluster, 0).await;
    cluster.stop_node(2).await;
    // The log does not reach back to what the third has.
    push_much(&cluster, "second").await;
    cluster.stop_node(0).await;
    damage_backlog(&cluster, 0).await;
    cluster.start_node(0).await;
    cluster.stop_node(1).await;
    // Only the damaged one has all that was acknowledged.
    cluster.start_node(2).await;
    // Else the third would have its snapshot by now.
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.start_node(1).await;
    cluster.condemned_node_is_replaced(0, "is corrupt at byte").await;
    for at in 0..3 {
        assert_eq!(cluster.node(at).status().await.storage.damaged_files, 0);
    }
    cluster.stop().await;
}
