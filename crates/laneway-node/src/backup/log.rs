//! Reads committed entries for the archive, from any replica that has them.
//!
//! The leader alone would not do: one that caught up from a snapshot lacks the entries before it.

use std::ops::Range;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::{SNAPSHOT_CHUNK_BYTES_MAX, scan_blocking};
use laneway_storage::backup::StoredEntry;
use laneway_storage::wal::{WalEntry, WalError};
use serde::{Deserialize, Serialize};

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::{AtNode, Router, group_name};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a node for the first entries of a range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLog {
    group: PartitionId,
    range: Range<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Found {
    /// At least one.
    Entries(Vec<StoredEntry>),
    /// The node has no replica, or its log begins later.
    Gone,
    /// The replica has not applied the first entry yet.
    Behind,
}

#[derive(Debug)]
pub(super) enum LogRead {
    /// At least one.
    Entries(Vec<WalEntry>),
    /// The leader has purged them, and no node that responds has applied and kept them.
    Purged {
        /// A member that may still have them, because it is silent or behind.
        possible_holder: Option<u16>,
    },
}

impl Router {
    /// The first entries of a committed range.
    pub(super) async fn read_log(
        &self,
        group: PartitionId,
        range: Range<u64>,
    ) -> Result<LogRead, RequestError> {
        let (us, leader) = (self.local.identity().node, self.leader_of(group));
        let mut possible_holder = self.silent_members().first().copied();
        let mut nodes = self.responding_peers();
        nodes.sort_by_key(|node| Some(*node) != leader);
        let request = ReadLog { group, range };
        let (mut is_purged, mut failure) = (false, None);
        for node in [us].into_iter().chain(nodes) {
            match self.read_log_at(node, request.clone()).await {
                Ok(Found::Entries(entries)) => {
                    return Ok(LogRead::Entries(entries.into_iter().map(Into::into).collect()));
                }
                Ok(Found::Gone) => is_purged |= Some(node) == leader,
                Ok(Found::Behind) => possible_holder = Some(node),
                Err(error) => failure = Some(format!("node {node}: {error}")),
            }
        }
        if is_purged && failure.is_none() {
            return Ok(LogRead::Purged { possible_holder });
        }
        let reason = failure.unwrap_or_else(|| "its leader does not respond".to_owned());
        let message = format!("cannot read the log of {}: {reason}", group_name(group));
        Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            message,
        ))
    }

    async fn read_log_at(&self, node: u16, request: ReadLog) -> Result<Found, String> {
        if self.peers.is_none() || node == self.local.identity().node {
            return self.read_own_log(request).await;
        }
        let response = self.ask_node(node, CALL_TIMEOUT, &request).await;
        response.map_err(|error| error.to_string())
    }

    async fn read_own_log(&self, ReadLog { group, range }: ReadLog) -> Result<Found, String> {
        let Some(replica) = self.replicas.group(group) else {
            return Ok(Found::Gone);
        };
        // Beyond what it has applied, a replica's log may differ from the committed one.
        let applied = replica.metrics().applied;
        let range = range.start..range.end.min(applied.map_or(0, |index| index + 1));
        if range.is_empty() {
            return Ok(Found::Behind);
        }
        let wal = self.replicas.wal.clone();
        let read = move || match wal.read(group, range, SNAPSHOT_CHUNK_BYTES_MAX.into()) {
            Ok(entries) if entries.is_empty() => Ok(Found::Gone),
            Ok(entries) => Ok(Found::Entries(entries.into_iter().map(Into::into).collect())),
            // No retry would read a corrupt entry, so it breaks the chain unless another replica has it.
            Err(WalError::Purged { .. } | WalError::Corrupt { .. }) => Ok(Found::Gone),
            Err(error) => Err(error.to_string()),
        };
        scan_blocking(&*self.replicas.vfs, read)
            .await
            .map_err(|error| error.to_string())?
    }
}

impl AtNode for ReadLog {
    type Host = Router;
    type Answer = Found;

    async fn run(self, router: &Router, _: u16) -> Result<Found, String> {
        router.read_own_log(self).await
    }
}
