//! The driver connects a state machine to its Raft group. Partitions and the catalog share it.
//!
//! [`Handle::submit`] queues a request, `proposals.rs` proposes it in an entry, and `apply.rs` applies that
//! entry and replies. Only a *serving* leader proposes: one that has applied the first entry of its term
//! (`leadership.rs`). What differs between partitions and the catalog is behind the [`Replica`] trait.

mod apply;
mod checkpoint;
mod depth;
mod handle;
mod leadership;
pub(crate) mod memory;
mod open;
mod proposals;

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ops::DerefMut;
use std::sync::Arc;

use bytes::Bytes;
use laneway_raft::{CheckpointName, CommittedEntry, FsmMsg, Group, offload};
use laneway_storage::checkpoint::Manifest;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::clock::{ClusterClock, TimeKeeper};
use crate::faults::PipelineFaults;
use crate::open_error::OpenError;
use crate::options::NodeSettings;
use crate::position::At;
use crate::replica::ReplicaContext;
use crate::stores::{Stores, StoresCut};

pub use apply::LogPosition;
pub(crate) use apply::apply_entries;
pub(crate) use checkpoint::{CheckpointMsg, CheckpointPart, Machine};
pub(crate) use depth::Depth;
pub(crate) use handle::{Common, Handle, Link};
pub(crate) use open::{Recovery, Start, recover};
pub(crate) use proposals::Proposal;

/// An actor's stop reason after a snapshot was installed. The supervisor reopens such a replica at once.
pub(crate) const SNAPSHOT_INSTALLED: &str = "a snapshot was put in place";

/// Waits for the reply to one request.
pub(crate) type Caller<R> = crate::caller::Caller<At<<R as Replica>::Reply>>;

/// The actor state of a partition or of the catalog. It holds a [`Driver`], which calls these methods.
pub(crate) trait Replica: Sized + Send + 'static {
    type Handle: Handle<Replica = Self>;
    type Machine: Machine;
    type Request: Send;
    type Reply: Send;
    /// Actor messages that only this kind of replica has.
    type Msg: Send;

    /// How many entries may be proposed and not yet applied. Raft may reject one and accept the next.
    fn depth(settings: &NodeSettings) -> Depth;

    /// Loads the checkpoint by calling [`Recovery::load`] and then [`Recovery::finish`]. Blocking.
    fn recover(driver: Driver<Self>, recovery: Recovery<'_>) -> Result<Self, OpenError>;

    fn driver(&mut self) -> &mut Driver<Self>;

    fn machine(&mut self) -> impl DerefMut<Target = Self::Machine>;

    /// Passes a request on to [`Driver::enqueue_within_memory`], or rejects it.
    fn on_request(&mut self, request: Self::Request, caller: Caller<Self>);

    /// Returns true if the flush should wait behind the mailbox, so that more requests join the next entry.
    fn postpone_flush(&mut self) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Builds and proposes entries for as long as [`Driver::next_stamps`] allows.
    fn flush(&mut self);

    /// Applies a batch by calling [`apply_entries`] and then [`Driver::finish_batch`].
    fn apply_batch(&mut self, entries: Vec<CommittedEntry>, done: oneshot::Sender<()>);

    /// Decodes one entry, calls [`Driver::commit`], applies the commands and replies to their callers.
    fn apply_commands(&mut self, position: LogPosition, body: &Bytes);

    /// The stores that request tasks may read. The catalog has none.
    fn stores(&self) -> Option<Arc<Stores>> {
        None
    }

    /// Captures the stores for the checkpoint that begins now.
    fn cut_stores(&self) -> Option<StoresCut> {
        None
    }

    fn on_event(&mut self, event: Event<'_>);

    fn on_message(&mut self, message: Self::Msg);
}

/// What the driver reports to its [`Replica`].
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    ActorStarted,
    /// The log is replayed.
    GroupOpened,
    /// An entry of any kind was applied, also one without commands.
    Applied(LogPosition),
    StartedServing {
        term: u64,
    },
    StoppedServing,
    /// Another node is known to lead.
    Following,
    /// Proposed entries may never be applied, so nothing may be planned on top of them.
    ProposalsFailed,
    /// The Raft group failed, and the actor is about to stop.
    GroupStopped {
        reason: &'a str,
    },
}

/// A message to a replica's actor.
pub(crate) enum Msg<R: Replica> {
    /// Boxed, because every message is copied several times at the size of the largest.
    Request(Box<(R::Request, Caller<R>)>),
    Requests(Vec<(R::Request, Caller<R>)>),
    /// Propose the queued requests.
    Flush,
    /// The minimum delay after the newest entry in flight may have passed (see `depth.rs`).
    GapPassed,
    Raft(FsmMsg),
    GroupOpened(Group),
    Checkpoint(CheckpointMsg<R::Machine>),
    Custom(R::Msg),
}

/// The replication state of one replica.
pub(crate) struct Driver<R: Replica> {
    pub(crate) handle: Arc<R::Handle>,
    /// `None` until the actor starts.
    myself: Option<ActorRef<Msg<R>>>,
    raft_id: u64,
    /// `None` until the log is replayed.
    group: Option<Group>,
    clock: Arc<ClusterClock>,
    time: TimeKeeper,
    memory: memory::ReplicaMemory,

    /// The term in which this node leads, whether or not it serves yet.
    leader_term: Option<u64>,
    /// The same term, once its first entry is applied.
    serving_term: Option<u64>,

    /// Requests that are not proposed yet. Those that the leader makes itself have no caller.
    queue: VecDeque<(R::Request, Option<Caller<R>>)>,
    /// How many queued requests have no caller.
    internal_queued: usize,
    /// An entry may be proposed, at the end of this message or at the next [`Msg::Flush`].
    flush_due: bool,
    /// A [`Msg::Flush`] is in the mailbox.
    flush_mailed: bool,
    /// A timer will send [`Msg::GapPassed`].
    gap_timer_armed: bool,
    /// Oldest first.
    in_flight: Vec<Proposal<R>>,
    depth: Depth,
    faults: Option<Arc<dyn PipelineFaults>>,
    /// Nothing more is proposed until all entries in flight are resolved.
    draining: bool,
    next_proposal: u64,

    /// The last applied entry; `None` before the group's first.
    applied: Option<LogPosition>,
    /// Raft's membership as of `applied`, opaque to this crate.
    membership: Bytes,
    /// The index of the last entry that was in the log when the replica was loaded.
    replay_end: Option<u64>,

    /// The newest checkpoint on disk.
    checkpoint: Option<CheckpointName>,
    /// Receives the rows of the checkpoint in progress.
    checkpoint_writer: Option<UnboundedSender<CheckpointPart<R::Machine>>>,
}

impl<R: Replica> Driver<R> {
    fn new(handle: Arc<R::Handle>, context: &ReplicaContext, manifest: Option<&Manifest>) -> Self {
        let applied = manifest.map(|manifest| manifest.applied);
        let membership = manifest.map_or_else(Bytes::new, |manifest| manifest.membership.clone());
        Self {
            memory: memory::ReplicaMemory::new(&context.memory, handle.common().id),
            handle,
            myself: None,
            raft_id: context.raft_id,
            group: None,
            clock: Arc::clone(&context.clock),
            time: TimeKeeper::default(),
            leader_term: None,
            serving_term: None,
            queue: VecDeque::new(),
            internal_queued: 0,
            flush_due: false,
            flush_mailed: false,
            gap_timer_armed: false,
            in_flight: Vec::new(),
            depth: R::depth(&context.settings),
            faults: context.settings.pipeline_faults.clone(),
            draining: false,
            // Random, so that an entry from an earlier process is not mistaken for a new proposal.
            next_proposal: rand::random::<u64>() >> 1,
            applied: applied.map(|(index, term, leader)| LogPosition { index, term, leader }),
            membership: membership.clone(),
            replay_end: None,
            checkpoint: applied.map(|(index, term, leader)| CheckpointName {
                index,
                term,
                leader,
                membership,
            }),
            checkpoint_writer: None,
        }
    }

    fn record_busy(&self, since: Instant) {
        let elapsed = since.elapsed();
        self.handle.common().link.meter.lock().work.actor_time += elapsed;
    }

    pub(crate) fn myself(&self) -> &ActorRef<Msg<R>> {
        self.myself.as_ref().expect("the actor has started")
    }

    pub(crate) fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }
}

/// The actor of a partition or of the catalog.
struct ReplicaActor<R>(PhantomData<fn() -> R>);

impl<R: Replica> Actor for ReplicaActor<R> {
    type Msg = Msg<R>;
    type State = R;
    type Arguments = Box<R>;

    async fn pre_start(
        &self,
        myself: ActorRef<Msg<R>>,
        mut replica: Box<R>,
    ) -> Result<R, ActorProcessingErr> {
        replica.driver().myself = Some(myself);
        replica.on_event(Event::ActorStarted);
        Ok(*replica)
    }

    async fn handle(
        &self,
        _myself: ActorRef<Msg<R>>,
        message: Msg<R>,
        replica: &mut R,
    ) -> Result<(), ActorProcessingErr> {
        let is_flush = matches!(message, Msg::Flush);
        let started = Instant::now();
        match message {
            Msg::Request(boxed) => proposals::receive(replica, boxed.0, boxed.1),
            Msg::Requests(requests) => {
                for (request, caller) in requests {
                    proposals::receive(replica, request, caller);
                }
            }
            Msg::Flush => {
                replica.driver().flush_mailed = false;
                replica.driver().schedule_flush();
            }
            Msg::GapPassed => {
                replica.driver().gap_timer_armed = false;
                replica.driver().schedule_flush();
            }
            Msg::Raft(message) => offload(message.bytes(), || on_raft(replica, message)),
            Msg::GroupOpened(group) => open::group_opened(replica, group),
            Msg::Checkpoint(message) => checkpoint::handle(replica, message),
            Msg::Custom(message) => replica.on_message(message),
        }
        replica.driver().record_busy(started);
        proposals::flush_if_due(replica, is_flush).await;
        Ok(())
    }
}

fn on_raft<R: Replica>(replica: &mut R, message: FsmMsg) {
    match message {
        FsmMsg::Apply { entries, done } => replica.apply_batch(entries, done),
        FsmMsg::ProposalFailed { proposal, definite } => proposals::failed(replica, proposal, definite),
        FsmMsg::LeadershipChanged(leadership) => leadership::changed(replica, leadership),
        FsmMsg::Checkpoint { reply } => drop(reply.send(replica.driver().checkpoint.clone())),
        FsmMsg::SnapshotPlaced => leadership::stop(replica, SNAPSHOT_INSTALLED.to_owned()),
        FsmMsg::Stopped { reason } => {
            replica.on_event(Event::GroupStopped { reason: &reason });
            leadership::stop(replica, format!("raft group stopped: {reason}"));
        }
    }
}
