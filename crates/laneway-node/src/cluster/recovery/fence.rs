//! The Raft ids that recoveries have declared lost. No member ever accepts a connection from one of them
//! again.
//!
//! Each survivor stores them in a file before any group is forced, since the catalog may have no quorum then.
//! Afterwards the catalog passes them on to the nodes that join.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::PartitionId;
use laneway_core::registry::{Table, Write, tables};
use laneway_raft::{Peers, run_blocking};
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;
use xxhash_rust::xxh3::xxh3_64;

use crate::background::{Runner, Task};
use crate::cluster::Cluster;
use crate::routing::membership::lost_reason;

pub(crate) const FILE: &str = "fenced";

/// The keys are the Raft ids.
const TABLE: Table = tables::FENCED;

const ROUND: Duration = Duration::from_millis(250);

fn encode(raft_ids: &BTreeSet<u64>) -> String {
    let lines: Vec<_> = raft_ids.iter().map(|id| format!("{id:016x}\n")).collect();
    let lines = lines.concat();
    format!("{lines}sum {:016x}\n", xxh3_64(lines.as_bytes()))
}

/// Corruption is `InvalidData`. Blocking.
pub(crate) fn read(vfs: &dyn Vfs, dir: &Path) -> io::Result<BTreeSet<u64>> {
    let bytes = match vfs.read(&dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        bytes => bytes?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let raft_ids = text
        .lines()
        .filter_map(|line| u64::from_str_radix(line, 16).ok())
        .collect();
    if encode(&raft_ids) != text {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "its checksum is wrong",
        ));
    }
    Ok(raft_ids)
}

/// Marks this node's data as corrupt once a peer rejects it as lost, and then ends.
pub(in crate::cluster) async fn watch(cluster: Arc<Cluster>, peers: Peers, runner: Runner) {
    while cluster.corruption.get().is_none() {
        tokio::time::sleep(ROUND).await;
        if let Some(by) = peers.fenced_by() {
            cluster.mark_corrupt(lost_reason(by)).await;
        } else {
            let shared = Box::pin(cluster.share_fence(&peers)).await;
            runner.record(Task::Fencing, shared);
        }
    }
}

impl Cluster {
    /// Durably rejects these Raft ids. The caller holds the recovery token's lock.
    pub(super) async fn fence(&self, peers: &Peers, raft_ids: &BTreeSet<u64>) -> io::Result<()> {
        let fenced = &peers.fenced() | raft_ids;
        let (local, text) = (Arc::clone(&self.router.local), encode(&fenced));
        let write = move || local.write_beside(FILE, text.as_bytes(), failpoint::VOTERS);
        run_blocking(&*self.replicas.vfs, write)
            .await
            .map_err(io::Error::other)??;
        peers.fence(&fenced);
        // A lost leader's term may be higher than the recovered group's, so its hint would never be replaced.
        for handle in self
            .router
            .partition_ids()
            .filter_map(|id| self.replicas.handle(id))
        {
            let hint = &handle.remote.leadership;
            hint.send_if_modified(|hint| hint.leader.take_if(|leader| fenced.contains(leader)).is_some());
        }
        Ok(())
    }

    /// Adopts the ids that the catalog lists. Its leader adds one that it lacks.
    async fn share_fence(&self, peers: &Peers) -> io::Result<()> {
        let listed: BTreeSet<u64> = {
            let catalog = self.replicas.catalog.machine();
            let keys = catalog.registry_entries(TABLE).map(|(key, _)| key);
            keys.filter_map(|key| key.try_into().ok()).collect()
        };
        let fenced = peers.fenced();
        if !listed.is_subset(&fenced) {
            let _exclusive = self.recovery.lock().await;
            self.fence(peers, &listed).await?;
        }
        if let Some(raft_id) = fenced.difference(&listed).next()
            && self.router.serves(PartitionId::CATALOG)
        {
            let write = CatalogCommand::Registry(Write {
                table: TABLE,
                key: (*raft_id).into(),
                value: Some(Bytes::new()),
                if_revision: None,
                ttl_seconds: None,
            });
            let proposed = self.replicas.catalog.propose(write).await;
            proposed.map_err(|error| io::Error::other(error.message))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use laneway_storage::vfs::RealVfs;

    use super::*;

    #[test]
    fn file_is_read_back_and_corruption_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(&RealVfs, dir.path()).unwrap().is_empty());
        let (raft_ids, file) = (BTreeSet::from([0xab, 3 << 48]), dir.path().join(FILE));
        let text = encode(&raft_ids);
        assert!(
            text.starts_with("00000000000000ab\n0003000000000000\nsum "),
            "{text}"
        );
        std::fs::write(&file, &text).unwrap();
        assert_eq!(read(&RealVfs, dir.path()).unwrap(), raft_ids);
        for corrupt in ["", &text[17..], &text.replacen("ab", "ac", 1)] {
            std::fs::write(&file, corrupt).unwrap();
            assert_eq!(
                read(&RealVfs, dir.path()).unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
    }
}
