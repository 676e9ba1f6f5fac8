//! Lets a group go *quiet*, so that heartbeats cost the same for any number of groups.
//!
//! One *keepalive* call per pair of nodes (`peer/keepalive.rs`) lists the groups that the caller leads, and
//! their timers pause on both sides. A leader resumes its heartbeats while no quorum accepts keepalives, a
//! follower keeps rejecting them, or a commit is overdue. A follower that is down changes nothing, because a
//! heartbeat would not reach it either. A follower resumes when keepalives stay away for one lease.
//!
//! Keepalives never reach openraft. They only hold off elections, and count for no commit or read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::Instant;

use super::Timers;
use crate::group::Raft;
use crate::types::{LogId, Types, Vote};

#[derive(Default)]
pub(super) struct Keepalives {
    /// The index of the log's last entry at the previous poll.
    last_index: Option<u64>,
    /// On a leader: when the last keepalive that each follower accepted was sent.
    accepted: BTreeMap<u64, Instant>,
    /// On a leader: until when it sends heartbeats for a follower that rejects keepalives.
    heartbeats_until: Option<Instant>,
    /// The last keepalive under this vote: received from the leader, or accepted by a quorum.
    contact: Option<(Vote, Instant)>,
}

impl Keepalives {
    /// The latest time since which a quorum has accepted keepalives. The leader counts as of `now`.
    fn quorum_accepted(&self, voters: &BTreeSet<u64>, now: Instant) -> Option<Instant> {
        let times = || {
            voters
                .iter()
                .filter_map(|id| self.accepted.get(id).copied())
                .chain([now])
        };
        let has_quorum = |at: &Instant| times().filter(|other| other >= at).count() * 2 > voters.len();
        times().filter(has_quorum).max()
    }
}

impl Timers {
    /// Pauses or resumes the timers. Call it once per heartbeat interval. If a keepalive is due, returns the
    /// last committed entry and the followers.
    pub(crate) fn poll_quiet(&self, raft: &Raft, now: Instant) -> Option<(LogId, Vec<u64>)> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_leader = metrics.state == ServerState::Leader;
        if is_leader {
            self.update_pacing(&metrics);
        }
        let steady = self.steady_leader(&metrics);
        let state = &mut self.state.lock().keepalives;
        // Keepalives must not protect a leader that cannot commit. Its timer checks whether it is stuck.
        let overdue = std::mem::replace(&mut state.last_index, metrics.last_log_index);
        let steady = steady.filter(|steady| Some(steady.committed.index) >= overdue);
        if let Some(steady) = &steady {
            if let Some(at) = state.quorum_accepted(steady.voters, now) {
                state.contact = Some((metrics.vote, at));
            }
        } else {
            state.accepted.clear();
        }
        let in_contact = state
            .contact
            .is_some_and(|(vote, at)| vote == metrics.vote && now < at + self.lease());
        // openraft accepts no write until a quorum has responded to it once.
        let needs_heartbeats =
            steady.is_none() || metrics.last_quorum_acked.is_none() || state.heartbeats_until > Some(now);
        let is_quiet = in_contact && !(is_leader && needs_heartbeats);
        self.quiet
            .send_if_modified(|quiet| std::mem::replace(quiet, is_quiet) != is_quiet);
        steady.map(|steady| (steady.committed, followers(&metrics)))
    }

    /// Any keepalive from its leader renews a follower's lease. The follower accepts it only if a heartbeat
    /// would tell it nothing new.
    pub(crate) fn accept_keepalive(&self, raft: &Raft, node: u16, term: u64, index: u64) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.vote.leader_id;
        let is_from_leader = metrics.running_state.is_ok()
            && metrics.vote.committed
            && (leader.term, crate::node_number(leader.node_id)) == (term, node);
        if is_from_leader {
            self.state.lock().keepalives.contact = Some((metrics.vote, Instant::now()));
        }
        is_from_leader
            && metrics.last_leader_contact.is_some()
            && metrics.local_committed.is_some_and(|id| id.index >= index)
    }

    /// Records a follower's response to the keepalive that was `sent` then.
    pub(crate) fn record_keepalive(&self, follower: u64, sent: Instant, is_accepted: bool) {
        let state = &mut self.state.lock().keepalives;
        // This spans one poll, with room for jitter.
        let interval = self.heartbeat() * 3 / 2;
        if is_accepted {
            state.accepted.insert(follower, sent);
        } else if state
            .accepted
            .get(&follower)
            .is_none_or(|at| *at + interval < sent)
        {
            // A single rejection is ignored, because a keepalive can overtake the news of a commit.
            state.heartbeats_until = Some(Instant::now() + interval);
        }
    }

    pub(super) fn last_keepalive(&self, vote: Vote) -> Option<Instant> {
        self.state
            .lock()
            .keepalives
            .contact
            .filter(|(known, _)| *known == vote)
            .map(|(_, at)| at)
    }

    /// A follower's or learner's time since it heard from its leader. `None` if it never has.
    pub(crate) fn since_leader(&self, metrics: &RaftMetrics<Types>) -> Option<Duration> {
        let since_append = metrics.last_leader_contact?.elapsed();
        let keepalive = self.last_keepalive(metrics.vote);
        Some(keepalive.map_or(since_append, |at| at.elapsed().min(since_append)))
    }

    /// A leader's time since it heard from a quorum, counting both keepalives and openraft's `since_ack`.
    pub(crate) fn since_quorum(&self, vote: Vote, since_ack: Duration) -> Duration {
        self.last_keepalive(vote)
            .map_or(since_ack, |at| at.elapsed().min(since_ack))
    }
}

/// The other voters, and the learners.
fn followers(metrics: &RaftMetrics<Types>) -> Vec<u64> {
    let members = metrics.replication.iter().flatten().map(|(id, _)| *id);
    members.filter(|id| *id != metrics.id).collect()
}
