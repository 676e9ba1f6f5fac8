//! Decides when a replica sends heartbeats, starts an election, or steps down.
//!
//! openraft also uses its heartbeat interval and election timeout as RPC timeouts, so quick failure detection
//! would rule out slow links. It therefore gets long timeouts with its timers off, and this module runs them
//! at the configured pace.
//!
//! The *lease* is the time after it last heard its leader in which a follower rejects other candidates. Only
//! availability depends on it, because a quorum confirms every read. The *core* is openraft's task.

mod floor;
mod leader;
mod quiet;
mod status;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::leader::CommitWatch;
use self::quiet::Keepalives;
use self::status::Status;
use crate::group::{GroupOptions, Raft};
use crate::log_store::{HardState, Unsynced};
use crate::network::{Cadence, Pacing};
use crate::peer::Peers;
use crate::runtime;
use crate::types::{LogId, NO_NODE, Types, Vote};

/// The timers of one replica, and what the peer transport reports to them.
pub(crate) struct Timers {
    pub(crate) options: GroupOptions,
    /// See [`Peers::set_vote_floor`].
    floor: Option<LogId>,
    state: Mutex<State>,
    pub(crate) hard_state: Arc<HardState>,
    /// This field and the next two are for `network/pacing.rs`, which delays appends that may wait.
    pub(crate) pacing: Pacing,
    /// The index of the entry that was last appended to the log, if known.
    pub(crate) appended: runtime::watch::Sender<Option<u64>>,
    pub(crate) cadence: Arc<Cadence>,
    /// Whether keepalives have paused the timers; see [`quiet`].
    quiet: watch::Sender<bool>,
    /// See [`Group::set_yielding`](crate::Group::set_yielding).
    yielding: AtomicBool,
}

struct State {
    /// The election timeout starts no earlier than this.
    deferred_until: Instant,
    /// Peers whose last append failed.
    failing: BTreeSet<u64>,
    keepalives: Keepalives,
    /// The vote under which this replica last began to transfer its leadership.
    handed_over: Option<Vote>,
}

impl Timers {
    pub(crate) fn new(options: GroupOptions, peers: Option<&Peers>) -> Arc<Self> {
        let floor = peers
            .and_then(|peers| peers.vote_floor(options.partition))
            .map(crate::format::log_id);
        let state = Mutex::new(State {
            deferred_until: Instant::now(),
            failing: BTreeSet::new(),
            keepalives: Keepalives::default(),
            handed_over: None,
        });
        Arc::new(Self {
            options,
            floor,
            state,
            hard_state: Arc::default(),
            pacing: Pacing::default(),
            appended: runtime::watch::Sender::default(),
            cadence: peers.map(Peers::cadence).unwrap_or_default(),
            quiet: watch::Sender::new(false),
            yielding: AtomicBool::new(false),
        })
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.options.heartbeat_ms)
    }

    /// All groups of a node wake at the same time, so that their heartbeats share one write per peer.
    pub(crate) fn next_heartbeat(&self) -> Instant {
        self.cadence.next_tick(Instant::now(), self.heartbeat())
    }

    /// The leader's lease: how long a follower rejects other candidates after it heard from the leader.
    fn lease(&self) -> Duration {
        Duration::from_millis(self.options.election_ms_max)
    }

    fn random_timeout(&self) -> Duration {
        let range = self.options.election_ms_min..self.options.election_ms_max;
        Duration::from_millis(rand::rng().random_range(range))
    }

    fn defer_election(&self, by: Duration) {
        let mut state = self.state.lock();
        state.deferred_until = state.deferred_until.max(Instant::now() + by);
    }

    /// Another replica is about to win an election, and needs a round trip to say so.
    pub(crate) fn expect_leader(&self) {
        self.defer_election(self.lease());
    }

    /// Records whether replication to `peer` works.
    pub(crate) fn record_replication(&self, peer: u64, works: bool) {
        let failing = &mut self.state.lock().failing;
        if works {
            failing.remove(&peer);
        } else {
            failing.insert(peer);
        }
    }

    /// Unlike openraft, this gives a restarted follower no lease until it hears its leader. No read relies on
    /// one, and it would delay the first election.
    fn lease_end(&self, status: &Status) -> Instant {
        let keepalive = self.last_keepalive(status.vote);
        let contact = keepalive.map_or(status.contact, |at| at.max(status.contact));
        if status.has_lease || keepalive.is_some() {
            contact + self.lease()
        } else {
            contact
        }
    }

    /// Applies our lease to a vote or pre-vote, in place of openraft's. `None` lets openraft decide, on
    /// `request` as this leaves it.
    pub(crate) async fn apply_lease(
        &self,
        raft: &Raft,
        request: &mut VoteRequest<Types>,
        is_pre_vote: bool,
    ) -> Result<Option<VoteResponse<Types>>, Fatal<Types>> {
        if let Some(rejection) = self.reject_below_floor(raft, request).await? {
            return Ok(Some(rejection));
        }
        let status = Status::of(raft).await?;
        // A transfer overrides the lease only if it comes from the current term. The wire does not name its
        // leader, and openraft compares whole votes, so pass ours.
        if let Some(from) = &mut request.leadership_transfer_from
            && from.leader_id.term == status.vote.leader_id.term
        {
            *from = status.vote;
            return Ok(None);
        }
        if Instant::now() < self.lease_end(&status) {
            return Ok(Some(VoteResponse::new(status.vote, status.last_log_id, false)));
        }
        // On a leader, openraft's lease never ends. Only a transfer overrides it, and a pre-vote is none.
        if self.is_cut_off(raft) {
            if is_pre_vote {
                let would_grant = request.vote >= status.vote && request.last_log_id >= status.last_log_id;
                return Ok(Some(VoteResponse::new(
                    status.vote,
                    status.last_log_id,
                    would_grant,
                )));
            }
            request.leadership_transfer_from = Some(status.vote);
        }
        end_openraft_lease(raft, status.vote).await?;
        Ok(None)
    }

    /// Sends heartbeats while this replica leads, and otherwise campaigns whenever the lease and a random
    /// timeout have passed. Runs until the core ends.
    pub(crate) async fn run(self: Arc<Self>, raft: Raft, log: Weak<Unsynced>) -> Result<(), Fatal<Types>> {
        self.defer_election(Duration::ZERO);
        let mut timeout = self.random_timeout();
        let mut commits = CommitWatch::new();
        if Status::of(&raft).await?.is_only_voter && self.may_campaign(&raft).await {
            raft.trigger().elect(false).await?;
        }
        let (mut quiet, mut metrics) = (self.quiet.subscribe(), raft.server_metrics());
        let mut status = Status::of(&raft).await?;
        loop {
            if *quiet.borrow() {
                // The sender is in `self`.
                drop(quiet.wait_for(|quiet| !quiet).await);
                commits = CommitWatch::new();
            }
            // The metrics are enough to go on waiting. Only the core can say that an election is due.
            let is_current = status.update(&metrics.borrow_and_update());
            let (now, mut due) = (Instant::now(), self.election_due(&status, timeout));
            if !is_current || !status.is_leader && due <= now {
                status = Status::of(&raft).await?;
                due = self.election_due(&status, timeout);
            }
            if status.is_leader && status.is_only_member {
                metrics.changed().await.map_err(|_| Fatal::Stopped)?;
                commits = CommitWatch::new();
            } else if status.is_leader {
                raft.trigger().heartbeat().await?;
                // Stepping down writes a vote, which would block the core until the disk has space.
                let disk_full = log.upgrade().is_some_and(|log| log.waits_for_room());
                if !status.is_only_voter && !disk_full && commits.is_stuck(&self, &raft, &status) {
                    self.step_down(&raft, status.vote).await?;
                }
                sleep_until(self.next_heartbeat()).await;
            } else if due > now {
                sleep_until(due.min(self.next_heartbeat())).await;
            } else {
                end_openraft_lease(&raft, status.vote).await?;
                if self.may_campaign(&raft).await {
                    raft.trigger().elect(true).await?;
                }
                // The core may be syncing a vote, which must not count against the next timeout.
                status = Status::of(&raft).await?;
                self.defer_election(Duration::ZERO);
                timeout = self.random_timeout();
            }
        }
    }

    fn election_due(&self, status: &Status, timeout: Duration) -> Instant {
        let lease_end = self.lease_end(status);
        lease_end.max(self.state.lock().deferred_until) + timeout
    }
}

/// Turns off openraft's longer lease for as long as `vote` is current, so that only ours counts. openraft has
/// no call for that, but does it for any transfer, so this announces one to no node.
async fn end_openraft_lease(raft: &Raft, vote: Vote) -> Result<(), Fatal<Types>> {
    let request = TransferLeaderRequest::new(vote, NO_NODE, None);
    raft.handle_transfer_leader(request).await.map(drop)
}
