//! Keeps nodes that were restored from the same backup from serving as separate clusters.
//!
//! The upper half of a restored cluster's id names its backup, so a rejected handshake reveals such a
//! duplicate. Until its first start has checked the peers, a restored node is **undecided**: it listens,
//! rejects everybody, and may discard its data to join a duplicate empty. Nodes that could not reach each
//! other then may both have taken writes, so neither discards anything later.

use std::io;
use std::path::Path;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::Peers;
use laneway_replica::IDENTITY_FILE;
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::Wal;

use super::pending_nodes;
use crate::identity::write_whole;
use crate::routing::join::join_all;

/// Exists while the node is undecided. It holds the catalog's last log index, so it is void if an older
/// release has served.
pub(crate) const FILE: &str = "restored";

/// What [`FILE`] is renamed to, until the data is deleted.
const DISCARD_FILE: &str = "restored-discard";

const BACKUP_BITS: u64 = 0xffff_ffff_0000_0000;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A new id for a cluster that is restored from the backup with this checksum.
pub(crate) fn cluster_id(checksum: u64) -> u64 {
    checksum & BACKUP_BITS | u64::from(rand::random::<u32>().max(1))
}

fn log_end(wal: &Wal) -> String {
    let index = wal.last(PartitionId::CATALOG).map_or(0, |(index, ..)| index);
    format!("{index}\n")
}

/// Blocking.
pub(crate) fn mark_undecided(vfs: &dyn Vfs, dir: &Path, wal: &Wal) -> io::Result<()> {
    write_whole(
        vfs,
        dir,
        &dir.join(FILE),
        log_end(wal).as_bytes(),
        failpoint::VOTERS,
    )
}

/// Blocking.
pub(crate) fn is_undecided(vfs: &dyn Vfs, dir: &Path, wal: &Wal) -> bool {
    vfs.read(&dir.join(FILE))
        .is_ok_and(|text| text == log_end(wal).as_bytes())
}

/// Stores the decision. Discarded data is deleted by [`finish_discard`]. Blocking.
pub(crate) fn decide(vfs: &dyn Vfs, dir: &Path, discard: bool) -> io::Result<()> {
    if discard {
        vfs.rename(&dir.join(FILE), &dir.join(DISCARD_FILE))?;
        failpoint::hit("voters-renamed");
    } else {
        vfs.remove(&dir.join(FILE))?;
    }
    sync_names(vfs, dir)
}

/// Empties the directory if its restored data was discarded. Blocking.
pub(crate) fn finish_discard(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    if !vfs.exists(&dir.join(DISCARD_FILE))? {
        return Ok(());
    }
    delete_data(vfs, dir)?;
    vfs.remove(&dir.join(DISCARD_FILE))?;
    sync_names(vfs, dir)
}

/// Deletes what a restore and an undecided start have written. Blocking.
pub(crate) fn delete_data(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    for name in [IDENTITY_FILE, FILE, pending_nodes::FILE] {
        if vfs.exists(&dir.join(name))? {
            vfs.remove(&dir.join(name))?;
        }
    }
    for name in ["wal", "rows", "partitions", "catalog"] {
        vfs.remove_dir_all(&dir.join(name))?;
    }
    sync_names(vfs, dir)
}

fn sync_names(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    vfs.sync_dir(dir)?;
    failpoint::hit("voters-dir-synced");
    Ok(())
}

/// The peer that the undecided node `us` must join instead of serving: one that serves already, or has a
/// lower number.
///
/// Each node listens before it asks, so of two that start together at least one sees the other.
pub(crate) async fn preferred_peer(peers: &Peers, us: u16, cluster_id: u64) -> Option<u16> {
    loop {
        let found = duplicates(peers, peers.nodes().collect(), cluster_id).await;
        let preferred = found
            .iter()
            .find(|(node, is_undecided)| !is_undecided || *node < us);
        if preferred.is_some() || found.is_empty() {
            return preferred.map(|(node, _)| *node);
        }
        // A higher node may have asked before this one listened, and be about to serve.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// A peer that serves a duplicate of this cluster. If most nodes belong to this one, it goes on and leaves
/// the refusal to the peer.
pub(super) async fn serving_duplicate(peers: &Peers, cluster_id: u64) -> Option<u16> {
    let (mut connected, mut rejecting) = (1, Vec::new());
    for (node, view) in peers.nodes().filter_map(|node| Some((node, peers.view(node)?))) {
        let view = view.borrow();
        connected += usize::from(view.peer.is_some());
        rejecting.extend(view.refusal.as_ref().map(|_| node));
    }
    if connected * 2 > peers.nodes().count() + 1 {
        return None;
    }
    let mut found = duplicates(peers, rejecting, cluster_id).await.into_iter();
    found
        .find(|(_, is_undecided)| !is_undecided)
        .map(|(node, _)| node)
}

/// Those of `nodes` that are in another cluster from the same backup, and whether each is undecided.
async fn duplicates(peers: &Peers, nodes: Vec<u16>, cluster_id: u64) -> Vec<(u16, bool)> {
    let ask = |node| async move {
        let theirs = peers.foreign_cluster(node).await?;
        (theirs.id & BACKUP_BITS == cluster_id & BACKUP_BITS).then_some((node, theirs.is_undecided))
    };
    join_all(nodes.into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}
