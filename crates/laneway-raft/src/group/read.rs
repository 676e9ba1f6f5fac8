//! Linearizable reads (Raft's ReadIndex).
//!
//! A quorum confirms that this replica still leads, and the read then waits until all that was committed
//! before is applied here. A steady leader does that in the caller's task, and shares the confirmation with
//! the node's other groups (`peer/confirm.rs`). In every other case the [`Reader`] task asks openraft.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::{Linearizer, LinearizerOption};
use tokio::sync::{mpsc, oneshot, watch};

use super::error::ReadIndexError;
use super::{Group, Inner, Raft};
use crate::fsm::Leadership;
use crate::polling::timeout_unless_ready;
use crate::types::Types;

type Reply = oneshot::Sender<Result<u64, ReadIndexError>>;

impl Group {
    /// Returns the applied index, or `None` if openraft must decide. Boxed, to keep callers' futures small.
    pub(super) fn shared_read(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async {
            let mut leadership = self.inner.leadership.clone();
            let limit = self.inner.timers.quorum_timeout() / 2;
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| !now.is_self) => None,
                applied = timeout_unless_ready(limit, self.read_as_steady_leader()) => applied.ok().flatten(),
            }
        })
    }

    async fn read_as_steady_leader(&self) -> Option<u64> {
        let Inner {
            raft,
            timers,
            peers,
            partition,
            ..
        } = &*self.inner;
        let mut metrics = raft.metrics();
        let (committed, membership, followers) = {
            let now = metrics.borrow_watched();
            let steady = timers.steady_leader(&now)?;
            let followers: Vec<u64> = steady.voters.iter().copied().filter(|id| *id != now.id).collect();
            (steady.committed, *now.membership_config.log_id(), followers)
        };
        let index = timers.hard_state.commit_index().max(committed.index);
        let leader = committed.leader_id;
        if followers.is_empty() {
            // Nothing else here may have to wait, and a loop of reads must not starve other tasks.
            tokio::task::coop::consume_budget().await;
        } else if !peers
            .as_ref()?
            .confirm_leader(*partition, leader, &followers)
            .await
        {
            return None;
        }
        loop {
            {
                let now = metrics.borrow_and_update();
                if let Some(applied) = now.last_applied.filter(|applied| applied.index >= index) {
                    // The voters came from metrics that may have trailed `index`. These do not.
                    return (*now.membership_config.log_id() == membership).then_some(applied.index);
                }
            }
            metrics.changed().await.ok()?;
        }
    }
}

/// Reads through openraft. Concurrent reads of the group share one confirmation.
pub(super) struct Reader {
    raft: Raft,
    leadership: watch::Receiver<Leadership>,
    quorum_timeout: Duration,
}

impl Reader {
    pub(super) fn new(raft: Raft, leadership: watch::Receiver<Leadership>, quorum_timeout: Duration) -> Self {
        Self {
            raft,
            leadership,
            quorum_timeout,
        }
    }

    /// Runs until the last handle of the group is dropped.
    pub(super) async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Reply>) {
        let mut waiting = Vec::new();
        while let Some(first) = requests.recv().await {
            // Only requests that arrived before the quorum check starts may share its result.
            waiting.push(first);
            while let Ok(next) = requests.try_recv() {
                waiting.push(next);
            }
            let result = self.read_index().await;
            for reply in waiting.drain(..) {
                let _ = reply.send(result); // the caller may have gone
            }
        }
    }

    async fn read_index(&mut self) -> Result<u64, ReadIndexError> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.quorum_timeout);
        let linearizer = match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => linearizer,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(ReadIndexError::NotLeader {
                    leader: forward.leader_id,
                });
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                return Err(ReadIndexError::NoQuorum);
            }
            Err(RaftError::Fatal(_)) => return Err(ReadIndexError::Stopped),
        };
        let term = linearizer.read_log_id().committed_leader_id().term;
        let raft = self.raft.clone();
        tokio::select! {
            applied = applied(linearizer, &raft) => applied,
            // A leader that is deposed before its first entry is committed would wait for ever.
            error = self.until_deposed(term) => Err(error),
        }
    }

    async fn until_deposed(&mut self, term: u64) -> ReadIndexError {
        // The watch may not have seen the beginning of the term yet.
        let ended =
            |now: &Leadership| now.term > term || (now.term == term && !now.is_self && now.leader.is_some());
        match self.leadership.wait_for(ended).await {
            Ok(now) => ReadIndexError::NotLeader { leader: now.leader },
            Err(_) => ReadIndexError::Stopped,
        }
    }
}

/// Waits until the read's entry is applied, and returns the applied index.
async fn applied(linearizer: Linearizer<Types>, raft: &Raft) -> Result<u64, ReadIndexError> {
    let state = linearizer
        .await_ready(raft)
        .await
        .map_err(|_| ReadIndexError::Stopped)?;
    let known = state.applied().map(|applied| applied.index);
    Ok(known.unwrap_or_else(|| state.read_log_id().index()))
}
