//! The archive while nodes do not respond.

use laneway_archive::{ArchiveSettings, Archiver, MemoryStore};
use laneway_core::ids::PartitionId;
use laneway_node::NodeSettings;
use laneway_node::backup::archive::ArchiveState;
use laneway_node::test_util::{TestCluster, advance, until};
use laneway_storage::vfs::SimVfs;
use tokio::time::Instant;

use super::site::{Source, chain, process, push, target};

/// Three nodes, of which `holders` keep their unshipped log.
async fn start(holders: &[usize]) -> TestCluster {
    let mut cluster = TestCluster::new(3, |options| {
        options.partitions = 1;
        options.storage.wal_segment_bytes = 64 << 10;
    });
    for at in 0..3 {
        let mut settings = NodeSettings::default();
        settings.archive_hold_bytes_max = holders.contains(&at).then_some(1 << 30);
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    cluster
}

#[test]
fn only_holder_of_an_entry_is_awaited_for_thirty_seconds() {
    process(async {
        let cluster = start(&[2]).await;
        push(cluster.node(0), "q", 0..40).await;
        advance(10_000).await;
        let read = |index: u64| {
            cluster
                .node(0)
                .archive()
                .entries(PartitionId(0), index..index + 1)
        };

        cluster.isolate(&[2]);
        advance(3_000).await;
        let error = read(5).await.unwrap_err();
        assert!(error.message.contains("only node 3"), "{error}");
        cluster.isolate(&[]);
        until(async || matches!(read(5).await, Ok(Some(_)))).await;

        cluster.isolate(&[2]);
        advance(3_000).await;
        let missed = Instant::now();
        until(async || matches!(read(6).await, Ok(None))).await;
        assert_eq!(missed.elapsed().as_secs(), 30);
    });
}

#[test]
fn archive_is_failing_while_its_newest_point_is_overdue() {
    process(async {
        let cluster = start(&[0, 1, 2]).await;
        let (store, settings) = (MemoryStore::default(), ArchiveSettings::new("file:///unused"));
        let mut archivers = Vec::new();
        for node in cluster.nodes.iter().flatten() {
            archivers.push(Archiver::start(node.clone(), chain(&store), &settings, false).await);
        }
        let states = || [0, 1, 2].map(|at| cluster.node(at).archive().checked_report().state);
        until(async || states() == [ArchiveState::Ok; 3]).await;
        cluster.isolate(&[1, 2]);
        advance(31_000).await;
        assert_eq!(states(), [ArchiveState::Failing; 3]);
        cluster.isolate(&[]);
        until(async || states() == [ArchiveState::Ok; 3]).await;
    });
}

#[test]
fn no_point_is_due_during_a_hand_over() {
    process(async {
        let source = Source::start(&MemoryStore::default(), target(&SimVfs::new())).await;
        let archive = source.node.archive();
        archive.hand_over().await.unwrap();
        advance(31_000).await;
        assert_eq!(archive.checked_report().state, ArchiveState::Ok);
        archive.resume().await.unwrap();
        assert_eq!(archive.checked_report().state, ArchiveState::Ok);
    });
}
