//! After a restore or recovery, the first node adds the other configured nodes as they connect.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use laneway_raft::run_blocking;
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;

use super::Cluster;
use crate::api::ClusterChange;
use crate::background::{report_error, report_request_error};
use crate::identity::write_whole;

/// Lists the nodes still to add, one per line.
pub(crate) const FILE: &str = "pending-nodes";

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Blocking.
pub(crate) fn save(vfs: &dyn Vfs, dir: &Path, nodes: &[u16]) -> io::Result<()> {
    let file = dir.join(FILE);
    if !nodes.is_empty() {
        let lines: Vec<_> = nodes.iter().map(u16::to_string).collect();
        return write_whole(vfs, dir, &file, lines.join("\n").as_bytes(), failpoint::VOTERS);
    }
    if vfs.exists(&file)? {
        vfs.remove(&file)?;
    }
    vfs.sync_dir(dir)?;
    failpoint::hit("voters-dir-synced");
    Ok(())
}

/// Ends when no node is pending.
pub(super) async fn add_pending_nodes(cluster: Arc<Cluster>) {
    let (vfs, replicas) = (&*cluster.replicas.vfs, Arc::clone(&cluster.replicas));
    let Ok(Ok(text)) = run_blocking(vfs, move || replicas.vfs.read(&replicas.data_dir.join(FILE))).await
    else {
        return;
    };
    let mut pending: Vec<u16> = String::from_utf8_lossy(&text)
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect();
    wait_for_purge(&cluster).await;
    while !pending.is_empty() {
        for node in pending.clone() {
            if cluster.router.raft_id_of(node).is_none() {
                continue;
            }
            if let Err(error) = cluster.change_cluster(ClusterChange::AddNode(node)).await {
                tracing::info!(node, %error, "cannot add a node yet, will retry");
                report_request_error(error.class, error);
                continue;
            }
            pending.retain(|other| *other != node);
            tracing::info!(node, ?pending, "added a node to the new cluster");
            let (replicas, left) = (Arc::clone(&cluster.replicas), pending.clone());
            if let Ok(Err(error)) =
                run_blocking(vfs, move || save(&*replicas.vfs, &replicas.data_dir, &left)).await
            {
                tracing::warn!(%error, "cannot save the pending nodes");
                report_error(error);
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// New nodes must start from a snapshot: replaying the old log would show them the former members' addresses.
async fn wait_for_purge(cluster: &Cluster) {
    for group in cluster.replicas.groups().collect::<Vec<_>>() {
        // Only a group of one member purges its log right after a checkpoint.
        while group.metrics().purged.is_none()
            && group.members().voters.len() + group.members().learners.len() <= 1
        {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
