//! Lets an idle group go *quiet*, so that a node with many groups spends little on heartbeats.
//!
//! A group is idle if every replica has all entries and no new one comes. Its timers then pause, and one
//! *keepalive* call per pair of nodes (`peer/keepalive.rs`) replaces the heartbeats of all such groups. The
//! timers resume with a new entry, or when keepalives stay away for one lease.
//!
//! Keepalives never reach openraft. They only hold off elections, and count for no commit or read.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::Timers;
use crate::group::Raft;
use crate::types::{LogId, Vote};

/// Heartbeats without a new entry before a group goes quiet.
const IDLE_HEARTBEATS: u32 = 20;

#[derive(Default)]
pub(super) struct Keepalives {
    /// On a leader: the entry that every replica has, and since when.
    idle: Option<(LogId, Instant)>,
    /// On a leader: when the last keepalive that each follower accepted was sent.
    accepted: BTreeMap<u64, Instant>,
    /// The last keepalive under this vote: received from the leader, or accepted by all followers.
    contact: Option<(Vote, Instant)>,
}

impl Timers {
    /// Pauses or resumes the timers. Call it once per heartbeat interval, with whether groups that this node
    /// leads are `allowed` to go quiet. On an idle leader, returns its last entry and the followers to keep
    /// alive.
    pub(crate) fn poll_quiet(&self, raft: &Raft, allowed: bool, now: Instant) -> Option<(LogId, Vec<u64>)> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let state = &mut self.state.lock().keepalives;
        let replicas = || metrics.replication.iter().flatten();
        let last = metrics.local_committed.filter(|last| {
            allowed
                && metrics.state == ServerState::Leader
                && metrics.last_log_index == Some(last.index)
                && replicas().all(|(_, matched)| *matched == Some(*last))
        });
        if state.idle.map(|(id, _)| id) != last {
            state.idle = last.map(|id| (id, now));
            state.accepted.clear();
        }
        let idle = state
            .idle
            .filter(|(_, since)| now >= *since + self.heartbeat() * IDLE_HEARTBEATS);
        let followers = || replicas().map(|(id, _)| *id).filter(|id| *id != metrics.id);
        // `None` sorts first, so this matches only once every follower has accepted a keepalive.
        if let Some(Some(at)) = followers().map(|id| state.accepted.get(&id)).min() {
            state.contact = Some((metrics.vote, *at));
        }
        let in_contact = state
            .contact
            .is_some_and(|(vote, at)| vote == metrics.vote && now < at + self.lease());
        let is_quiet = in_contact && (idle.is_some() || metrics.state != ServerState::Leader);
        self.quiet
            .send_if_modified(|quiet| std::mem::replace(quiet, is_quiet) != is_quiet);
        idle.map(|(last, _)| (last, followers().collect()))
    }

    /// A follower accepts a keepalive only if a heartbeat would tell it nothing new.
    pub(crate) fn accept_keepalive(&self, raft: &Raft, node: u16, term: u64, index: u64) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.vote.leader_id;
        let accepted = metrics.running_state.is_ok()
            && metrics.vote.committed
            && (leader.term, crate::node_number(leader.node_id)) == (term, node)
            && metrics.local_committed.is_some_and(|id| id.index == index);
        if accepted {
            self.state.lock().keepalives.contact = Some((metrics.vote, Instant::now()));
        }
        accepted
    }

    pub(crate) fn keepalive_accepted(&self, follower: u64, sent: Instant) {
        self.state.lock().keepalives.accepted.insert(follower, sent);
    }

    pub(super) fn last_keepalive(&self, vote: Vote) -> Option<Instant> {
        self.state
            .lock()
            .keepalives
            .contact
            .filter(|(known, _)| *known == vote)
            .map(|(_, at)| at)
    }

    /// A leader's time since it heard from a quorum, counting both keepalives and openraft's `since_ack`.
    pub(crate) fn since_quorum(&self, vote: Vote, since_ack: Duration) -> Duration {
        self.last_keepalive(vote)
            .map_or(since_ack, |at| at.elapsed().min(since_ack))
    }

    /// Call before a write. openraft rejects writes unless a quorum has responded lately, so a quiet leader
    /// contacts one first.
    pub(crate) async fn renew_lease(&self, raft: &Raft) {
        let contact = self.state.lock().keepalives.contact;
        // openraft's lease is four of ours (`group/options.rs`). An older keepalive cannot be why it ran out.
        if contact.is_none_or(|(_, at)| at.elapsed() > self.lease() * 4) {
            return;
        }
        let acked = raft.metrics().borrow_watched().last_quorum_acked;
        if acked.is_some_and(|at| at.elapsed() > self.lease() * 2) {
            // Half of it is gone. A read makes openraft contact a quorum. If that fails, so does the write.
            let _ = Box::pin(raft.get_read_linearizer(openraft::ReadPolicy::ReadIndex)).await;
        }
    }
}
