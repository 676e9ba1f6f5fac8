//! Data of one node of several that turns out to lack messages when the whole log is applied, or log entries that it had confirmed.
//!
//! Whether a gap found at the start is damage is known only then. A node alone waits for it before it serves; one of several must not,
//! as the others may not be up yet. That the log lacks entries only the leader can tell, who remembers them. The node says in a file that its data is condemned and stops; the next start moves the data aside.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_raft::{node_number, run_blocking};
use laneway_replica::partition::PartitionHandle;
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;

use super::Cluster;
use crate::routing::{Confirm, Verb};

/// The file.
pub(crate) const FILE: &str = "condemned";

/// Longest reason read back.
const REASON_BYTES_MAX: usize = 4_096;

/// Longest wait for a node to hear that its data is condemned; it is told again.
const TELL_MAX: Duration = Duration::from_secs(2);

/// Covers a start of at least a minute.
const TELL_ATTEMPTS_MAX: u32 = 300;

/// Between two looks at how far the log is applied.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Why the data in `dir` was condemned, if it was.
pub(crate) fn reason(vfs: &dyn Vfs, dir: &Path) -> std::io::Result<Option<String>> {
    let file = dir.join(FILE);
    if !vfs.exists(&file)? {
        return Ok(None);
    }
    let bytes = vfs.read(&file)?;
    let shown = &bytes[..bytes.len().min(REASON_BYTES_MAX)];
    Ok(Some(String::from_utf8_lossy(shown).into_owned()))
}

/// Looks at every gap that the start found. Ends when all are judged.
pub(super) async fn judge_gaps(cluster: Arc<Cluster>) {
    for partition in cluster.replicas.partitions() {
        if let Some(reason) = judge(&cluster, &partition).await {
            return cluster.condemn(reason).await;
        }
    }
}

/// Tells a node that its data lacks entries it had acknowledged. Its Raft id and the reason follow the verb.
pub(crate) struct Condemn;

impl Cluster {
    /// The data here is not to be relied on: durably so, and the process is to stop.
    pub(crate) async fn condemn(&self, reason: String) {
        if self.condemned.get().is_some() {
            return;
        }
        let (standing, text) = (Arc::clone(&self.router.standing), reason.clone());
        let vfs = Arc::clone(standing.vfs());
        let written = run_blocking(&*vfs, move || {
            standing.write_beside(FILE, text.as_bytes(), failpoint::CONDEMNED)
        })
        .await;
        match written.map_err(std::io::Error::other).and_then(|written| written) {
            Ok(()) => {
                tracing::error!(
                    reason,
                    "the data of this node is corrupt: it stops, and the next start moves it aside"
                );
                // Only the first counts.
                let _ = self.condemned.set(reason);
            }
            Err(error) => tracing::error!(%error, reason, "cannot mark the data as corrupt"),
        }
    }

    /// Tells a node that its data is of an earlier time.
    pub(crate) async fn condemn_peer(self: Arc<Self>, raft_id: u64, reason: String) {
        let Some(peers) = &self.router.peers else { return };
        let mut body = vec![Condemn::NUMBER];
        body.extend_from_slice(&raft_id.to_le_bytes());
        body.extend_from_slice(reason.as_bytes());
        let (node, body) = (node_number(raft_id), Bytes::from(body));
        // A starting node replicates before it accepts calls, and once it has caught up the rollback cannot be seen again.
        for _ in 0..TELL_ATTEMPTS_MAX {
            if peers.call_small(node, TELL_MAX, vec![body.clone()]).await.is_ok() {
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        tracing::warn!(node, "cannot tell a node that its data was rolled back");
    }

    /// A leader says so of the data here.
    pub(crate) async fn condemned_by(&self, node: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let Some((raft_id, reason)) = body.split_first_chunk::<8>() else {
            return Err("the message is truncated".to_owned());
        };
        if u64::from_le_bytes(*raft_id) != self.router.standing.identity().raft_id() {
            return Err("that is not the data of this node".to_owned());
        }
        let shown = &reason[..reason.len().min(REASON_BYTES_MAX)];
        let reason = String::from_utf8_lossy(shown);
        self.condemn(format!("{reason} (says node {node})")).await;
        Ok(Vec::new())
    }
}

async fn judge(cluster: &Cluster, partition: &Arc<PartitionHandle>) -> Option<String> {
    let mut gaps = partition.take_gaps();
    if gaps.is_empty() {
        return None;
    }
    loop {
        let committed = loop {
            if let Ok(index) = cluster.router.at_group(partition.id, Confirm).await {
                break index;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        };
        while partition.applied_index.load(Ordering::Acquire) < committed {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // Meanwhile it may have been opened on a snapshot, whose gaps the log behind that closes.
        let of_snapshot = partition.take_gaps();
        if of_snapshot.is_empty() {
            break;
        }
        gaps = of_snapshot;
    }
    let (lane, offset) = partition.first_missing(gaps).await.ok().flatten()?;
    Some(format!(
        "messages of partition {} are missing: lane {lane} has none at offset {offset}; a backlog file or log segment was removed",
        partition.id
    ))
}
