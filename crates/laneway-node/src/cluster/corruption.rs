//! Detects that this node lacks messages or acknowledged log entries, and marks its data as corrupt.
//!
//! A gap that the start finds is damage only if the whole log leaves it open. A single node waits for that
//! before it serves. A member of a cluster cannot, because the others may not be up yet. Only a leader can
//! tell that entries are missing. In both cases the node writes a marker file and stops, and the next start
//! moves the data aside.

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
use crate::background::report_request_error;
use crate::routing::{AtNode, Body, Confirm, Connection, Done};

/// The marker file.
pub(crate) const FILE: &str = "condemned";

/// A longer reason is truncated.
const REASON_BYTES_MAX: usize = 4_096;

/// The timeout of one report to a peer.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Covers a start of at least a minute.
const REPORT_ATTEMPTS_MAX: u32 = 300;

/// The pause between two checks of the applied index.
const POLL: Duration = Duration::from_millis(200);

/// Why the data in `dir` was marked as corrupt, if it was.
pub(crate) fn reason(vfs: &dyn Vfs, dir: &Path) -> std::io::Result<Option<String>> {
    let file = dir.join(FILE);
    if !vfs.exists(&file)? {
        return Ok(None);
    }
    let bytes = vfs.read(&file)?;
    let shown = &bytes[..bytes.len().min(REASON_BYTES_MAX)];
    Ok(Some(String::from_utf8_lossy(shown).into_owned()))
}

/// Checks every gap that the start found, and then ends.
pub(super) async fn check_gaps(cluster: Arc<Cluster>) {
    for partition in cluster.replicas.partitions() {
        if let Some(reason) = missing_messages(&cluster, &partition).await {
            return cluster.mark_corrupt(reason).await;
        }
    }
}

/// Tells a node that its data lacks entries it had acknowledged.
#[derive(Debug)]
pub(crate) struct MarkCorrupt {
    raft_id: u64,
    reason: String,
}

impl Body for MarkCorrupt {
    fn to_bytes(&self) -> Bytes {
        [&self.raft_id.to_le_bytes(), self.reason.as_bytes()]
            .concat()
            .into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let (raft_id, reason) = bytes.split_first_chunk().ok_or("the message is truncated")?;
        let shown = &reason[..reason.len().min(REASON_BYTES_MAX)];
        Ok(Self {
            raft_id: u64::from_le_bytes(*raft_id),
            reason: String::from_utf8_lossy(shown).into_owned(),
        })
    }
}

impl Cluster {
    /// Durably marks the data as corrupt, which stops the process.
    pub(crate) async fn mark_corrupt(&self, reason: String) {
        if self.corruption.get().is_some() {
            return;
        }
        let (local, text) = (Arc::clone(&self.router.local), reason.clone());
        let vfs = Arc::clone(local.vfs());
        let written = run_blocking(&*vfs, move || {
            local.write_beside(FILE, text.as_bytes(), failpoint::CONDEMNED)
        })
        .await;
        match written.map_err(std::io::Error::other).and_then(|written| written) {
            Ok(()) => {
                tracing::error!(
                    reason,
                    "the data of this node is corrupt: it stops, and the next start moves it aside"
                );
                // Only the first counts.
                let _ = self.corruption.set(reason);
            }
            Err(error) => tracing::error!(%error, reason, "cannot mark the data as corrupt"),
        }
    }

    /// Tells a node that its data was rolled back.
    pub(crate) async fn report_rollback(self: Arc<Self>, raft_id: u64, reason: String) {
        let (node, request) = (node_number(raft_id), MarkCorrupt { raft_id, reason });
        // A starting node replicates before it accepts calls, and once it has caught up the rollback cannot
        // be seen again.
        for _ in 0..REPORT_ATTEMPTS_MAX {
            if self.router.ask_node(node, REPORT_TIMEOUT, &request).await.is_ok() {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
        tracing::warn!(node, "cannot tell a node that its data was rolled back");
    }
}

async fn missing_messages(cluster: &Cluster, partition: &Arc<PartitionHandle>) -> Option<String> {
    let mut gaps = partition.take_gaps();
    if gaps.is_empty() {
        return None;
    }
    loop {
        let committed = loop {
            match cluster.router.at_group(partition.id, Confirm).await {
                Ok(index) => break index,
                Err(error) => report_request_error(error.class, error),
            }
            tokio::time::sleep(POLL).await;
        };
        while partition.applied_index.load(Ordering::Acquire) < committed {
            tokio::time::sleep(POLL).await;
        }
        // A snapshot that was installed meanwhile has gaps of its own, which the log after it closes.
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

impl AtNode for MarkCorrupt {
    const CONNECTION: Connection = Connection::Control;
    type Host = Cluster;
    type Answer = Done;

    async fn run(self, cluster: &Cluster, from: u16) -> Result<Done, String> {
        if self.raft_id != cluster.router.local.identity().raft_id() {
            return Err("that is not the data of this node".to_owned());
        }
        cluster
            .mark_corrupt(format!("{} (says node {from})", self.reason))
            .await;
        Ok(Done)
    }
}
