//! The archive while nodes do not respond.

use laneway_core::ids::PartitionId;
use laneway_node::NodeSettings;
use laneway_node::internal::test_util::{TestCluster, advance, until};
use tokio::time::Instant;

use super::site::{process, push};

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
