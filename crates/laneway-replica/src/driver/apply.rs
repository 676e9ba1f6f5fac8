//! Applies the entries that Raft has committed, in log order, and tracks the applied position. The partition
//! or catalog executes each entry's commands, and calls back here to find the callers that wait for them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::journal::Position;
use laneway_core::time::Stamps;
use laneway_raft::{CommittedEntry, CommittedPayload};
use laneway_storage::codec::Origin;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Driver, Event, Handle, Proposal, Replica, leadership};

/// Position of an entry in a partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
    pub leader: u64,
}

impl LogPosition {
    /// The form that replies carry.
    pub(crate) fn in_partition(self, partition: PartitionId) -> Position {
        Position {
            partition,
            term: self.term,
            index: self.index,
        }
    }
}

/// Panics on a gap in the log or an undecodable entry: a stopped replica is better than a wrong one.
pub(crate) fn apply_entries<R: Replica>(replica: &mut R, entries: Vec<CommittedEntry>) {
    for entry in entries {
        let (index, term, leader) = (entry.index, entry.term, entry.leader);
        let position = LogPosition { index, term, leader };
        let driver = replica.driver();
        let next = driver.applied.map_or(0, |applied| applied.index + 1);
        assert_eq!(
            index, next,
            "{}: the log has a hole or comes twice",
            driver.handle
        );
        match entry.payload {
            CommittedPayload::Blank => {}
            CommittedPayload::Membership(membership) => driver.membership = membership,
            CommittedPayload::Normal(body) => replica.apply_commands(position, &body),
        }
        replica.driver().applied = Some(position);
        replica.on_event(Event::Applied(position));
        let common = replica.driver().handle.common();
        common.applied_index.store(index, Ordering::Release);
        leadership::serve_if_caught_up(replica);
    }
}

impl<R: Replica> Driver<R> {
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.applied
    }

    pub(crate) fn membership(&self) -> &Bytes {
        &self.membership
    }

    /// Records the stamps of a committed entry. Returns its proposal if callers on this node wait for it.
    pub(crate) fn commit(
        &mut self,
        position: LogPosition,
        origin: Origin,
        stamps: Stamps,
    ) -> Option<Proposal<R>> {
        if self.is_from_current_leader(position) {
            self.time.observe(&*self.clock, position.term, stamps);
        } else {
            self.time.observe_late(&*self.clock, position.term, stamps);
        }
        if origin.node != self.raft_id {
            return None;
        }
        let proposal = self.take_in_flight(origin.proposal)?;
        self.depth.record_commit(proposal.proposed_at, Instant::now());
        Some(proposal)
    }

    /// Asks Raft for the next batch, and proposes what was waiting for this one.
    pub(crate) fn finish_batch(&mut self, done: oneshot::Sender<()>) {
        // Sending fails only if the group was shut down meanwhile.
        let _ = done.send(());
        self.draining &= self.has_in_flight();
        self.schedule_flush();
    }

    /// Whether the entry just came from the current leader, so that its stamps show that leader's time now.
    fn is_from_current_leader(&self, position: LogPosition) -> bool {
        let leadership = *self.handle.common().leadership.borrow();
        let is_replayed = self.replay_end.is_some_and(|end| position.index <= end);
        !is_replayed && leadership.is_elsewhere() && leadership.term == position.term
    }
}
