//! [`Group`], the handle of one Raft replica. It opens openraft on the WAL, and starts four tasks around it:
//! the proposer, the reader, the leadership watcher and the election timer.
//!
//! `fsm` is the mailbox of the replica's state machine. Checkpoints and held snapshots are described in
//! `docs/internals/snapshots.md`.

mod error;
mod follow;
mod fork;
mod members;
mod options;
mod propose;
mod read;
mod transfer;
mod watch;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use laneway_storage::wal::{RecoveredPartition, Wal};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch as latest};

pub use self::error::{
    ChangeError, InitializeError, NameCheckpointError, OpenError, PurgeError, ReadIndexError, TransferError,
};
pub use self::members::Members;
pub use self::options::{ELECTION_MS_MAX, ELECTION_MS_MIN, GroupOptions, HEARTBEAT_MS};
use self::propose::{Proposal, Proposer, ProposerMsg};
use self::read::Reader;
pub use self::transfer::TRANSFER_LAG_MAX;
use self::watch::LeadershipWatcher;
use crate::format;
use crate::fsm::{AppliedState, CheckpointName, Fsm, FsmMsg, Leadership};
use crate::log_store::{self, LogStore, Unsynced};
use crate::machine::{KnownCheckpoint, Machine};
use crate::network::PeerNetwork;
use crate::peer::{Peers, Registration};
use crate::snapshot::{Receiver, SnapshotStore};
use crate::supervise;
use crate::timers::Timers;
use crate::types::Types;

/// Longest wait of [`Group::purge`] for the log to be purged on disk.
pub const PURGE_WAIT_MS_MAX: u64 = 1_000;

/// How long [`Group::name_checkpoint`] waits for the state machine's reply before it asks again.
const CHECKPOINT_RETRY: Duration = Duration::from_millis(10);

/// openraft's handle. Its calls go to one task, which the comments in this crate call the *core*.
pub(crate) type Raft = openraft::Raft<Types, Machine>;

/// Whether the log reaches the saved committed position. It may not: other nodes can commit entries while
/// this disk is full, and the position is saved with other partitions' writes. The leader resends the rest.
fn is_in_log(committed: u64, recovered: &RecoveredPartition) -> bool {
    recovered.last.is_some_and(|(last, ..)| committed <= last)
}

/// Handle of one Raft group. Cheap to clone. The group stops on [`Group::shutdown`] or with its last handle.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    partition: laneway_core::ids::PartitionId,
    fsm: Fsm,
    proposals: mpsc::UnboundedSender<ProposerMsg>,
    reads: mpsc::UnboundedSender<oneshot::Sender<Result<u64, ReadIndexError>>>,
    leadership: latest::Receiver<Leadership>,
    /// The term that a transfer is ending right now.
    ending_term: Mutex<Option<u64>>,
    watches: Watches,
    /// Set by a shutdown or the first failure. [`FsmMsg::Stopped`] is not sent after that.
    closing: Arc<AtomicBool>,
    /// The log after a snapshot that is held here is not purged.
    snapshots: Option<Arc<dyn SnapshotStore>>,
    /// Dropped at shutdown, after which peers' calls to this group fail.
    registration: Mutex<Option<Registration>>,
    /// The timer task holds the Raft core, so it must end with the last handle.
    timer_task: tokio::task::AbortHandle,
    timers: Arc<Timers>,
    peers: Option<Peers>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.timer_task.abort();
    }
}

/// What the handle can observe of the log and the state machine, which openraft owns.
struct Watches {
    known: latest::Receiver<KnownCheckpoint>,
    /// Up to which index the log is purged on disk.
    purged: latest::Receiver<Option<u64>>,
    unsynced: Weak<Unsynced>,
}

impl Watches {
    /// Saving a vote may be waiting for disk space, which must not keep the group from stopping.
    fn close_log(&self) {
        if let Some(unsynced) = self.unsynced.upgrade() {
            unsynced.close();
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.close_log();
    }
}

/// A replica's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// Not a voter, or the group was never initialized.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    Candidate,
    Leader,
    Stopped,
}

/// A replica's metrics. They are read without waiting, and may be slightly stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupMetrics {
    pub term: u64,
    /// Raft id of the leader, if known.
    pub leader: Option<u64>,
    /// Index of the last entry in this replica's log.
    pub last_index: Option<u64>,
    /// Index up to which this replica knows entries to be committed.
    pub committed: Option<u64>,
    /// Index up to which its state machine has applied them.
    pub applied: Option<u64>,
    /// Index up to which its log is purged.
    pub purged: Option<u64>,
    /// Time since a quorum last acknowledged this leader. `None` on other replicas, and before the first.
    pub since_quorum: Option<Duration>,
    /// Whether entries are waiting for disk space. Nothing is lost, but all proposals wait with them.
    pub waits_for_room: bool,
    pub state: GroupState,
}

impl Group {
    /// Opens the group on its part of the WAL, replays the committed entries after `applied`, and starts it.
    ///
    /// Without `peers`, only a group of one voter can elect and commit. Without `snapshots`, a replica that
    /// needs purged entries never catches up. `recovered` is what the WAL found for this partition, and
    /// `applied` is what the state machine behind `fsm` already holds.
    ///
    /// Replayed entries are sent as [`FsmMsg::Apply`] *before* this returns, so call it from another task
    /// than the state machine's. Entries that are not known to be committed follow once there is a leader.
    ///
    /// Errors: [`OpenError`]; the group is not running, and the log is unchanged. Cancel safety: dropping the
    /// future ends the replay; open again with what the state machine holds then.
    pub async fn open(
        options: GroupOptions,
        wal: Wal,
        recovered: RecoveredPartition,
        applied: AppliedState,
        fsm: mpsc::UnboundedSender<FsmMsg>,
        peers: Option<Peers>,
        snapshots: Option<Arc<dyn SnapshotStore>>,
    ) -> Result<Self, OpenError> {
        Self::open_with(
            options,
            wal,
            recovered,
            applied,
            Fsm::from(fsm).0,
            peers,
            snapshots,
        )
        .await
    }

    /// As [`Self::open`], with a function that puts a message into the state machine's mailbox. It must not
    /// block, and drops the message if the state machine has stopped.
    ///
    /// A plain function, because the body of an `async fn` is compiled in each crate that awaits it, and this
    /// one holds openraft's core.
    pub fn open_with(
        options: GroupOptions,
        wal: Wal,
        recovered: RecoveredPartition,
        applied: AppliedState,
        fsm: Arc<dyn Fn(FsmMsg) + Send + Sync>,
        peers: Option<Peers>,
        snapshots: Option<Arc<dyn SnapshotStore>>,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        let fsm = Fsm(fsm);
        Box::pin(async move {
            let config = Arc::new(options.config()?);
            // An earlier instance of this group may have left unsynced entries or a vote in the WAL. This one
            // acknowledges whatever it finds there, so that must be durable first.
            log_store::sync_wal(&wal)
                .await
                .map_err(|error| OpenError::LogFailed {
                    reason: error.to_string(),
                })?;
            let vote = recovered.vote.as_deref().map(format::decode_vote).transpose()?;
            let committed = recovered
                .committed
                .as_deref()
                .map(format::decode_committed)
                .transpose()?
                .filter(|committed| is_in_log(committed.index, &recovered));
            let membership = format::decode_stored_membership(&applied.membership)?;
            let newest = applied.applied.map(|(index, term, leader)| CheckpointName {
                index,
                term,
                leader,
                membership: applied.membership.clone(),
            });
            let purged = recovered.purged.map(|(index, ..)| index);
            let applied_index = applied.applied.map(|(index, ..)| index);
            if purged > applied_index {
                return Err(OpenError::CheckpointBehindLog {
                    purged,
                    applied: applied_index,
                });
            }

            let (mut log, purged) = LogStore::new(wal, options.partition, vote, committed);
            let unsynced = Arc::downgrade(&log.unsynced());
            let (machine, known) = Machine::new(fsm.clone(), membership, newest, &log, snapshots.clone());
            log.checkpoint = known.clone();
            let timers = Timers::new(options, peers.as_ref());
            log.appended = timers.appended.clone();
            log.hard_state = Arc::clone(&timers.hard_state);
            log.hard_state.record_vote(vote);
            let network = PeerNetwork {
                partition: options.partition,
                peers: peers.clone(),
                snapshots: snapshots.clone(),
                timers: Arc::clone(&timers),
            };
            let build = Raft::build(options.node_id, config, network, log, machine);
            let raft = Box::pin(build).await.map_err(|fatal| OpenError::Replay {
                reason: fatal.to_string(),
            })?;

            let term = vote.map_or(0, |vote| vote.leader_id.term);
            let watches = Watches {
                known,
                purged,
                unsynced,
            };
            Ok(Self::start(raft, fsm, term, watches, peers, snapshots, timers))
        })
    }

    /// Starts the core and the tasks around it. If one fails, the state machine is told, and its owner
    /// reopens the replica.
    fn start(
        raft: Raft,
        fsm: Fsm,
        term: u64,
        watches: Watches,
        peers: Option<Peers>,
        snapshots: Option<Arc<dyn SnapshotStore>>,
        timers: Arc<Timers>,
    ) -> Self {
        let GroupOptions {
            partition, node_id, ..
        } = timers.options;
        let registration = peers.as_ref().map(|peers| {
            let receiver = |store| Receiver::new(partition, store, peers.clone(), fsm.clone());
            let receiver = snapshots.clone().map(receiver);
            peers.register(partition, raft.clone(), receiver, Arc::clone(&timers))
        });
        let closing = Arc::new(AtomicBool::new(false));
        let (watcher, leadership) = LeadershipWatcher::new(node_id, term, &raft, fsm.clone());
        let (proposals, inbox) = mpsc::unbounded_channel();
        let proposer = Proposer::new(raft.clone(), fsm.clone(), leadership.clone());
        let (reads, read_requests) = mpsc::unbounded_channel();
        let reader = Reader::new(raft.clone(), leadership.clone(), timers.quorum_timeout());

        // Only the first failure is reported, and none after a shutdown.
        let report = || {
            let (closing, fsm) = (Arc::clone(&closing), fsm.clone());
            move |reason| {
                if !closing.swap(true, Ordering::AcqRel) {
                    fsm.send(FsmMsg::Stopped { reason });
                }
            }
        };
        let (core, log) = (raft.clone(), Weak::clone(&watches.unsynced));
        // The timers fail only if the core has. The watcher reports that, once the core has surely stopped.
        let timing = Arc::clone(&timers).run(raft.clone(), log);
        let timing = timing.then(|_| async move { core.shutdown().await.map_err(|error| error.to_string()) });

        raft.run();
        supervise::spawn("leadership watcher", watcher.run().map(Err), report());
        // These two end only with the last handle.
        supervise::spawn(
            "proposer",
            proposer.run(inbox, Arc::clone(&timers)).map(Ok),
            report(),
        );
        supervise::spawn("reader", reader.run(read_requests).map(Ok), report());
        let timer_task = supervise::spawn("election timer", timing, report());
        let inner = Inner {
            raft,
            partition,
            fsm,
            proposals,
            reads,
            leadership,
            ending_term: Mutex::new(None),
            watches,
            closing,
            snapshots,
            registration: Mutex::new(registration),
            timer_task,
            timers,
            peers,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Gives a new group its first membership. Does nothing if it has a membership, an entry or a vote.
    ///
    /// This node must be among `voters`, and all voters must be given the same set. Durability: after `Ok`
    /// the membership is in this node's log and survives power loss.
    pub async fn initialize(&self, voters: BTreeSet<u64>) -> Result<(), InitializeError> {
        self.initialize_boxed(voters).await
    }

    fn initialize_boxed(&self, voters: BTreeSet<u64>) -> BoxFuture<'_, Result<(), InitializeError>> {
        Box::pin(async move {
            match self.inner.raft.initialize(voters).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::APIError(openraft::errors::InitializeError::NotInMembers(error))) => {
                    Err(InitializeError::NotAVoter {
                        node_id: error.node_id,
                    })
                }
                Err(error) => Err(InitializeError::Stopped {
                    reason: error.to_string(),
                }),
            }
        })
    }

    /// Whether this replica is a member according to its own log. True if there is no membership yet.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut members = metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(id, ())| *id)
            .peekable();
        members.peek().is_none() || members.any(|id| id == *self.inner.raft.node_id())
    }

    /// Proposes `body` in `term`, the term of a [`Leadership`] in which this node leads. Returns at once.
    ///
    /// One caller's proposals are appended in order. Success arrives as an [`FsmMsg::Apply`] with this body,
    /// so the body must contain `proposal` for its owner to recognize it. Failure arrives as
    /// [`FsmMsg::ProposalFailed`]. The caller must bound the number of proposals in flight.
    pub fn propose(&self, term: u64, proposal: u64, body: Bytes) {
        let msg = ProposerMsg::Proposal(Proposal { term, proposal, body });
        let sent = self.inner.proposals.send(msg);
        if sent.is_err() {
            // The runtime is shutting down.
            self.inner.fsm.send(FsmMsg::ProposalFailed {
                proposal,
                definite: true,
            });
        }
    }

    /// Like [`Self::propose`], but returns `false` if it rejects the proposal because `term` is ending. Its
    /// [`FsmMsg::ProposalFailed`] may come after the change of leadership, too late to be of use.
    pub fn try_propose(&self, term: u64, proposal: u64, body: Bytes) -> bool {
        // A transfer clears its term after the change of leadership, so this is read first.
        let is_ending = *self.inner.ending_term.lock() == Some(term);
        let now = *self.inner.leadership.borrow();
        if is_ending || !now.is_self || now.term != term {
            self.inner.fsm.send(FsmMsg::ProposalFailed {
                proposal,
                definite: true,
            });
            return false;
        }
        self.propose(term, proposal, body);
        true
    }

    /// Raft's ReadIndex: confirms leadership with a quorum, and waits until everything committed before the
    /// call is applied here. Returns the applied index. A read of the state machine is then linearizable.
    ///
    /// Concurrent calls share their requests to the followers, also across groups. Cancel safe.
    pub async fn read_index(&self) -> Result<u64, ReadIndexError> {
        if let Some(applied) = self.shared_read().await {
            return Ok(applied);
        }
        let (reply, response) = oneshot::channel();
        self.inner
            .reads
            .send(reply)
            .map_err(|_| ReadIndexError::Stopped)?;
        response.await.unwrap_or(Err(ReadIndexError::Stopped))
    }

    /// Tells the followers within 5 ms that `index` is committed. A busy node otherwise takes up to 50 ms.
    pub fn announce_commit(&self, index: u64) {
        self.inner.timers.pacing.announce(index);
    }

    /// The current leader, as this node sees it.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        *self.inner.leadership.borrow()
    }

    /// This replica's snapshot store.
    #[must_use]
    pub fn snapshots(&self) -> Option<&dyn SnapshotStore> {
        self.inner.snapshots.as_deref()
    }

    /// Whether this replica leads, needs other voters, and yields or has heard no quorum for `limit`.
    #[must_use]
    pub fn has_lost_quorum(&self, limit: Duration) -> bool {
        self.inner.timers.has_lost_quorum(&self.inner.raft, limit)
    }

    /// Whether this replica has heard from its leader, but not within `limit`. It still names that leader
    /// until another campaigns with a quorum's support.
    #[must_use]
    pub fn has_lost_leader(&self, limit: Duration) -> bool {
        let metrics = self.inner.raft.metrics();
        let silence = self.inner.timers.since_leader(&metrics.borrow_watched());
        silence.is_some_and(|silence| silence > limit)
    }

    /// A leader that *yields* sends no heartbeats and rejects proposals, so the other voters elect a
    /// successor if they can. Unlike stepping down, this needs no disk, and can be undone within the term.
    pub fn set_yielding(&self, is_yielding: bool) {
        self.inner.timers.set_yielding(is_yielding);
    }

    #[must_use]
    pub fn metrics(&self) -> GroupMetrics {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        GroupMetrics {
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_index: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            since_quorum: metrics
                .last_quorum_acked
                .map(|at| self.inner.timers.since_quorum(metrics.vote, at.elapsed())),
            waits_for_room: self
                .inner
                .watches
                .unsynced
                .upgrade()
                .is_some_and(|unsynced| unsynced.waits_for_room()),
            state: match metrics.state {
                _ if metrics.running_state.is_err() => GroupState::Stopped,
                ServerState::Learner => GroupState::Learner,
                ServerState::Follower => GroupState::Follower,
                ServerState::Candidate => GroupState::Candidate,
                ServerState::Leader => GroupState::Leader,
                ServerState::Shutdown => GroupState::Stopped,
            },
        }
    }

    /// Asks the state machine for its newest complete checkpoint ([`FsmMsg::Checkpoint`]), if any, and tells
    /// openraft that the log may be purged up to it. Cancel safety: the query may still run.
    pub async fn name_checkpoint(&self) -> Result<Option<CheckpointName>, NameCheckpointError> {
        let mut known = self.inner.watches.known.clone();
        let before = known.borrow_and_update().replies;
        let newest = loop {
            self.inner
                .raft
                .trigger()
                .snapshot()
                .await
                .map_err(|_| NameCheckpointError::Stopped)?;
            // openraft ignores a trigger while it is still finishing the previous one, so retry.
            let response =
                tokio::time::timeout(CHECKPOINT_RETRY, known.wait_for(|known| known.replies > before)).await;
            if let Ok(known) = response {
                break known.map_err(|_| NameCheckpointError::Stopped)?.newest.clone();
            }
        };
        if let Some(name) = &newest {
            let log_id = Some(format::log_id((name.index, name.term, name.leader)));
            let mut progress = self.inner.raft.watch_snapshot_progress();
            progress
                .wait_until_ge(&log_id)
                .await
                .map_err(|_| NameCheckpointError::Stopped)?;
        }
        Ok(newest)
    }

    /// Purges the log up to `index`, inclusive, but not beyond the newest checkpoint or a held snapshot.
    ///
    /// Returns the index up to which the log is now purged on disk. It is lower than requested if followers
    /// still need entries, which are purged later, or if the disk took longer than [`PURGE_WAIT_MS_MAX`].
    pub async fn purge(&self, index: u64) -> Result<Option<u64>, PurgeError> {
        let newest = self
            .name_checkpoint()
            .await
            .map_err(|NameCheckpointError::Stopped| PurgeError::Stopped)?;
        let Some(name) = newest else {
            return Err(PurgeError::NoCheckpoint);
        };
        let held = self
            .inner
            .snapshots
            .as_ref()
            .and_then(|snapshots| snapshots.held());
        let upto = held
            .map_or(name.index, |held| held.index.min(name.index))
            .min(index);
        let mut purged = self.inner.watches.purged.clone();
        if *purged.borrow_and_update() < Some(upto) {
            self.inner
                .raft
                .trigger()
                .purge_log(upto)
                .await
                .map_err(|_| PurgeError::Stopped)?;
            let wait = Duration::from_millis(PURGE_WAIT_MS_MAX);
            let done = tokio::time::timeout(wait, purged.wait_for(|purged| *purged >= Some(upto))).await;
            if let Ok(Err(_)) = done {
                return Err(PurgeError::Stopped);
            }
        }
        Ok(*self.inner.watches.purged.borrow())
    }

    /// Stops the group and waits until it has stopped; so does a second call. Proposals in flight fail with
    /// an unknown outcome, and later ones fail definitely.
    pub async fn shutdown(&self) {
        self.inner.closing.store(true, Ordering::Release);
        self.inner.watches.close_log();
        drop(self.inner.registration.lock().take());
        if let Err(error) = Box::pin(self.inner.raft.try_shutdown()).await {
            tracing::warn!(partition = %self.inner.partition, %error, "raft group ended with an error");
        }
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("partition", &self.inner.partition)
            .finish_non_exhaustive()
    }
}
