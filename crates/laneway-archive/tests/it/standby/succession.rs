//! A change of the catalog's leader, during which two archivers run.

use std::time::Duration;

use laneway_archive::{ArchiveSettings, Archiver, Fault, MemoryStore};
use laneway_core::ids::PartitionId;
use laneway_node::test_util::until;
use laneway_storage::vfs::SimVfs;
use tokio::time::Instant;

use super::site::{Source, chain, process, target};

#[test]
fn last_point_of_a_deposed_leader_leaves_no_gap() {
    const STALL: Duration = Duration::from_secs(10);
    process(async {
        let store = MemoryStore::default();
        let mut source = Source::start(&store, target(&SimVfs::new())).await;
        source.push(0..1).await;
        let head = chain(&store).head().await.unwrap();
        let next = head.point().unwrap().1.to[0] + 1;

        // The successor reads the head, and then stalls in its probe of the store.
        store.set_faults(|_, name| name.contains("probe").then_some(Fault::Slow(STALL)));
        let (settings, started) = (ArchiveSettings::new("file:///unused"), Instant::now());
        let successor = Archiver::start(source.node.clone(), chain(&store), &settings, false).await;
        source.push(1..2).await;
        let read_next = || source.node.archive().entries(PartitionId(0), next..next + 1);
        until(async || read_next().await.unwrap().is_none()).await;
        assert!(started.elapsed() < STALL, "the log was purged too late");

        source.archiver = successor;
        source.archived().await;
        assert_eq!(chain(&store).index().await.unwrap().ranges().len(), 1);
    });
}
