//! Lets a standby or a restore *feed* a replica with archived entries that another cluster committed.
//!
//! The entries reach openraft as appends from the leader that once wrote them, so they are stored and applied
//! as on any follower. The replica has no peers. It must not be a member of its group, so that it never
//! starts an election.

use std::io;

use futures_util::future::BoxFuture;
use laneway_storage::wal::{LogPosition, WalEntry};
use openraft::raft::AppendEntriesRequest;

use super::Group;
use crate::format;
use crate::types::{Types, Vote};

impl Group {
    /// Durably appends `entries` after `previous` (index, term and leader), without committing them.
    pub fn feed(&self, previous: LogPosition, entries: Vec<WalEntry>) -> BoxFuture<'_, io::Result<()>> {
        let (term, leader) = entries
            .last()
            .map_or((previous.1, previous.2), |last| (last.term, last.leader));
        Box::pin(async move {
            self.append_fed(AppendEntriesRequest {
                vote: Vote::new_committed(term, leader),
                prev_log_id: Some(format::log_id(previous)),
                entries: entries.into_iter().map(format::entry).collect::<Result<_, _>>()?,
                leader_commit: None,
            })
            .await
        })
    }

    /// Commits the log, which ends at `last`. The entries are applied afterwards.
    pub fn commit_fed(&self, last: LogPosition) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.append_fed(AppendEntriesRequest {
            vote: Vote::new_committed(last.1, last.2),
            prev_log_id: Some(format::log_id(last)),
            entries: Vec::new(),
            leader_commit: Some(format::log_id(last)),
        }))
    }

    async fn append_fed(&self, request: AppendEntriesRequest<Types>) -> io::Result<()> {
        match self.inner.raft.append_entries(request).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(rejection)) => Err(io::Error::other(format!(
                "the entries do not follow the log: {rejection}"
            ))),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    }
}
