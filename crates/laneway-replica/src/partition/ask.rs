//! How the rest of the node asks a partition.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::{Command, RequestKey};
use laneway_core::ids::{LaneId, LeaseId, OFFSET_MAX, Offset, PartitionId, QueueId};
use laneway_core::messages::{MessageCommand, Operation};
use laneway_core::reply::Reply;
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_raft::{Group, Leadership};
use laneway_storage::DamagedFile;
use laneway_storage::dedup::{DedupKey, DedupStore};
use laneway_storage::payload::PayloadStore;
use laneway_storage::vfs::Vfs;
use ractor::ActorRef;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::{BundleAsk, PartitionMsg, Running};
use crate::admission::Admission;
use crate::caller::{Waits, WhoseOutcome, caller};
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::options::NodeLimits;
use crate::position::At;
use crate::snapshot::ReplicaDisk;
use crate::span_cache::SpanCache;

/// How long a start waits for a leader when it needs the whole log applied.
const ELECTION_AT_START_MAX: Duration = Duration::from_secs(30);

/// Between two looks at whether a partition serves by now.
const SERVING_LOOK: Duration = Duration::from_millis(10);

/// Something to be planned by the leader and proposed.
#[expect(
    clippy::large_enum_variant,
    reason = "moved once; a box would be an allocation per command"
)]
#[derive(Debug)]
pub enum Ask {
    Push(PushAsk),
    Claim(ClaimAsk),
    Bundle(BundleAsk),
    /// Proposed as it is, with its blob.
    Command(Command, Bytes),
    /// Catalog changes in version order, all in one entry: none of them can be left out. The answer is that of the last.
    Changes(Vec<Command>),
}

impl Ask {
    pub(super) fn adds_messages(&self) -> bool {
        matches!(
            self,
            Self::Push(_)
                | Self::Command(
                    Command::Messages(MessageCommand::Queue {
                        operation: Operation::Send(_),
                        ..
                    }),
                    _
                )
        )
    }
}

/// Messages for one lane. The frames of all items are ready; the leader drops those of duplicates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PushAsk {
    /// `None` within a transaction.
    pub request: Option<RequestKey>,
    /// When its gateway sent it first, if it sends it again.
    pub first_sent: Option<WallTime>,
    pub queue: Arc<QueueRow>,
    pub lane: Arc<str>,
    pub items: Vec<PushAskItem>,
    /// Frames back to back.
    pub block: Bytes,
}

impl PushAsk {
    /// Where the place of its messages is remembered, as it may be sent again.
    pub(super) fn key(&self) -> Option<DedupKey> {
        push_key(self.request.as_ref(), self.queue.id, &self.lane)
    }
}

/// Stands in place of an offset for a push whose answer the machine keeps.
pub(super) const ANSWER_IS_KEPT: Offset = Offset(OFFSET_MAX);

/// The key of a push that may be sent again; one within a transaction has none.
pub(super) fn push_key(request: Option<&RequestKey>, queue: QueueId, lane: &str) -> Option<DedupKey> {
    Some(DedupStore::push_key(queue, lane, request?))
}

/// One message of a push.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PushAskItem {
    /// Of its transaction id; `None` when it has none.
    pub key: Option<DedupKey>,
    /// An earlier item with the same key.
    pub same_as: Option<u32>,
    /// Length of its frame.
    pub frame_bytes: u32,
}

/// A claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClaimAsk {
    /// Minted by the gateway, so that it can give the claim back without having heard of it.
    pub lease_id: LeaseId,
    pub queue: QueueId,
    pub group: Arc<str>,
    pub lane: Option<Arc<str>>,
    pub lanes_max: u16,
    /// Fewer lanes when few are ready, so that others find some, too.
    pub leaves_others: bool,
    pub messages_max: u32,
    pub lease_ms: Option<u64>,
}

/// The stores beside the machine, shared with request tasks.
#[derive(Debug)]
pub struct Stores {
    /// The file system that they are on.
    pub vfs: Arc<dyn Vfs>,
    pub payloads: PayloadStore,
    pub dedup: DedupStore,
    pub spans: SpanCache,
}

impl Stores {
    /// Reads every sealed file in use once; [`Self::damaged`] tells what was found. Blocking.
    pub(crate) fn scrub(&self) {
        self.payloads.scrub(&mut self.payloads.begin_scrub(), u64::MAX);
        self.dedup.scrub(&mut self.dedup.begin_scrub(), u64::MAX);
    }

    /// Files found damaged that are still needed.
    pub fn damaged(&self) -> Vec<DamagedFile> {
        let mut damaged = self.payloads.damaged();
        damaged.extend(self.dedup.damaged());
        damaged
    }
}

/// A partition as the rest of the node sees it; it outlives restarts of the actor.
#[derive(Debug)]
pub struct PartitionHandle {
    pub id: PartitionId,
    pub(crate) admission: Admission,
    pub(crate) gate: super::gate::SplitGate,
    /// This node has a replica. Otherwise only `remote` is in use.
    pub(crate) hosted: AtomicBool,
    pub remote: crate::Remote,
    /// Catalog changes up to this version are applied here.
    pub catalog_version: watch::Sender<u64>,
    /// Who leads, as this replica sees it.
    pub leadership: watch::Sender<Leadership>,
    /// It leads, has applied its term's first entry, and plans.
    pub serving: AtomicBool,
    pub applied_index: AtomicU64,
    /// Transactions over several partitions that are not finished here.
    pub open_bundles: watch::Sender<usize>,
    /// Messages that this replica stored since the start of the process.
    pub stored: watch::Sender<u64>,
    pub checkpoint_index: AtomicU64,
    /// Bytes of entries applied since the last checkpoint.
    pub(crate) bytes_since_checkpoint: AtomicU64,
    /// Held by whoever changes the partition's files: maintenance with the present stores, or a recovery that opens new ones.
    disk: Arc<ReplicaDisk>,
    live: RwLock<Live>,
    waits: Waits,
    /// The pause in force, or 0.
    pub(super) pause_id: AtomicU64,
    /// Held alone by who moves a dead letter to another lane, which takes two steps, and shared by who replays or deletes some.
    pub moving: tokio::sync::RwLock<()>,
    /// Held while exhausted messages are copied to a dead-letter queue.
    pub dead_lettering: tokio::sync::Mutex<()>,
    /// Lanes in which the checkpoint has messages without a place, until it is known why.
    gaps: Mutex<Vec<LaneId>>,
}

#[derive(Debug, Default)]
struct Live {
    actor: Option<ActorRef<PartitionMsg>>,
    group: Option<Group>,
    stores: Option<Arc<Stores>>,
    stopped: Option<String>,
}

impl PartitionHandle {
    pub(crate) fn new(id: PartitionId, limits: &NodeLimits) -> Arc<Self> {
        Arc::new(Self {
            id,
            admission: Admission::new(limits),
            gate: super::gate::SplitGate::default(),
            hosted: AtomicBool::new(false),
            remote: crate::Remote::default(),
            catalog_version: watch::Sender::new(0),
            leadership: watch::Sender::default(),
            serving: AtomicBool::new(false),
            applied_index: AtomicU64::new(0),
            open_bundles: watch::Sender::new(0),
            stored: watch::Sender::new(0),
            checkpoint_index: AtomicU64::new(0),
            bytes_since_checkpoint: AtomicU64::new(0),
            disk: Arc::default(),
            live: RwLock::default(),
            waits: Waits::new(limits),
            pause_id: AtomicU64::new(0),
            moving: tokio::sync::RwLock::default(),
            dead_lettering: tokio::sync::Mutex::default(),
            gaps: Mutex::default(),
        })
    }

    pub(super) fn set_gaps(&self, lanes: Vec<LaneId>) {
        *self.gaps.lock().unwrap_or_else(PoisonError::into_inner) = lanes;
    }

    /// The first message of those found without a place at the start that is still retained now that the whole log is
    /// applied. Files go as soon as nothing needs them, which may be before a checkpoint says so: a gap that the log
    /// closes is no damage.
    pub(crate) async fn missing_message(&self) -> Result<Option<(LaneId, Offset)>, RequestError> {
        let gaps = self.take_gaps();
        if gaps.is_empty() {
            return Ok(None);
        }
        let deadline = Instant::now() + ELECTION_AT_START_MAX;
        while let Err(error) = self.read_index().await {
            if self.stopped().is_some() || Instant::now() >= deadline {
                return Err(error);
            }
        }
        self.first_missing(gaps).await
    }

    /// Lanes that seemed to lack messages at the start.
    pub fn take_gaps(&self) -> Vec<LaneId> {
        std::mem::take(&mut *self.gaps.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The first message of `gaps` that is retained and has no place now.
    pub async fn first_missing(&self, gaps: Vec<LaneId>) -> Result<Option<(LaneId, Offset)>, RequestError> {
        let first_gap = move |running: &Running| {
            gaps.into_iter().find_map(|lane| {
                let (head, tail) = running.machine.retained_span(lane)?;
                let offset = running.payloads().first_gap(lane, head, tail)?;
                Some((lane, offset))
            })
        };
        self.look(first_gap).await
    }

    fn read<T>(&self, get: impl FnOnce(&Live) -> T) -> T {
        get(&self.live.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn write(&self, set: impl FnOnce(&mut Live)) {
        set(&mut self.live.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// The guard of its files.
    pub(crate) fn disk(&self) -> &Arc<ReplicaDisk> {
        &self.disk
    }

    /// A new actor took over.
    pub(crate) fn attach(&self, actor: ActorRef<PartitionMsg>, stores: Arc<Stores>) {
        self.write(|live| {
            live.actor = Some(actor);
            live.stores = Some(stores);
            live.group = None;
            live.stopped = None;
        });
    }

    pub(crate) fn attach_group(&self, group: Group) {
        self.write(|live| live.group = Some(group));
    }

    /// The actor is gone; `stopped` says why it stays so.
    pub(crate) fn detach(&self, stopped: Option<String>) -> Option<Group> {
        self.serving.store(false, Ordering::Release);
        self.leadership.send_replace(Leadership::default());
        let mut group = None;
        self.write(|live| {
            live.actor = None;
            // A recovery opens new ones on the same files.
            live.stores = None;
            group = live.group.take();
            live.stopped = stopped;
        });
        group
    }

    pub fn stopped(&self) -> Option<String> {
        self.read(|live| live.stopped.clone())
    }

    pub fn group(&self) -> Option<Group> {
        self.read(|live| live.group.clone())
    }

    pub(crate) fn actor(&self) -> Option<ActorRef<PartitionMsg>> {
        self.read(|live| live.actor.clone())
    }

    /// The stores of the present actor.
    pub fn stores(&self) -> Result<Arc<Stores>, RequestError> {
        self.read(|live| live.stores.clone())
            .ok_or_else(|| self.not_taken_up())
    }

    pub(crate) fn cast(&self, message: PartitionMsg) -> bool {
        self.actor().is_some_and(|actor| actor.cast(message).is_ok())
    }

    /// Has `ask` planned and proposed, and waits for its outcome; with it comes the entry that it stands in, or, when there was
    /// nothing to propose, the last entry that was applied.
    ///
    /// Errors: `Overloaded` and `Unavailable` mean that nothing was proposed. `OutcomeUnknown` means that it may have
    /// been, or may yet be, applied. Cancel safety: dropping the future does not withdraw what is proposed; a claim
    /// that nobody waits for is given back.
    pub async fn ask(&self, ask: Ask, bytes: usize) -> Result<At<Reply>, RequestError> {
        let permit = self.admission.admit(bytes)?;
        let (caller, waiting) = caller(Some(permit));
        if !self.cast(PartitionMsg::Ask(ask, caller)) {
            return Err(self.not_taken_up());
        }
        waiting.outcome(self.waits, self).await
    }

    /// Gives a claim back, uncharged, and waits for nothing. There is one for each claim at most, so it needs no permit: under
    /// overload, when most claims go unheard, their lanes would stay leased.
    pub fn release(&self, lease_id: LeaseId, lanes: Vec<LaneId>) {
        let lanes = lanes.into_iter().map(|lane| (lane, None)).collect();
        let release = laneway_core::command::ReleaseClaim { lease_id, lanes };
        let (caller, _) = caller(None);
        let ask = Ask::Command(Command::ReleaseClaim(release), Bytes::new());
        self.cast(PartitionMsg::Ask(ask, caller));
    }

    /// Looks at the machine as it is now; may miss what another leader has committed.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Running) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (reply, answer) = oneshot::channel();
        let look = Box::new(move |running: &Running| {
            // The asker may be gone; then nobody misses the answer.
            drop(reply.send(look(running)));
        });
        if !self.cast(PartitionMsg::Look(look)) {
            return Err(self.not_taken_up());
        }
        answer.await.map_err(|_| self.not_taken_up())
    }

    /// Waits until it leads and has applied all that earlier leaders have answered for.
    pub async fn until_serving(&self) -> Result<(), RequestError> {
        let deadline = Instant::now() + self.waits.leader;
        while !self.serving.load(Ordering::Acquire) {
            if !self.may_serve_by(deadline) {
                return Err(self.not_taken_up());
            }
            tokio::time::sleep(SERVING_LOOK).await;
        }
        Ok(())
    }

    /// Whether it makes sense to wait for it to serve.
    fn may_serve_by(&self, deadline: Instant) -> bool {
        let seen = *self.leadership.borrow();
        let another_leads = seen.leader.is_some() && !seen.is_self;
        !another_leads && Instant::now() < deadline && self.stopped().is_none()
    }

    /// Waits until everything committed before now is applied here, on the word of a quorum. Only the leader can.
    /// Gives the index up to which it is.
    pub async fn read_index(&self) -> Result<u64, RequestError> {
        let deadline = Instant::now() + self.waits.leader;
        loop {
            if self.serving.load(Ordering::Acquire)
                && let Some(group) = self.group()
            {
                let outcome = tokio::time::timeout_at(deadline, group.read_index()).await;
                if let Ok(Ok(index)) = outcome {
                    return Ok(index);
                }
            }
            if !self.may_serve_by(deadline) {
                return Err(self.not_taken_up());
            }
            tokio::time::sleep(SERVING_LOOK).await;
        }
    }

    /// [`Self::look`], with the last entry that is applied at that moment.
    pub async fn look_at<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Running) -> T + Send + 'static,
    ) -> Result<At<T>, RequestError> {
        let look_at = |running: &Running| At {
            position: running.position(),
            answer: look(running),
        };
        self.look(look_at).await
    }

    /// [`Self::read_index`], then [`Self::look`].
    pub async fn look_linear<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Running) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.read_index().await?;
        self.look(look).await
    }

    /// [`Self::read_index`], then [`Self::look_at`].
    pub async fn look_linear_at<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Running) -> T + Send + 'static,
    ) -> Result<At<T>, RequestError> {
        self.read_index().await?;
        self.look_at(look).await
    }
}

impl fmt::Display for PartitionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {}", self.id)
    }
}

impl WhoseOutcome for PartitionHandle {
    fn not_taken_up(&self) -> RequestError {
        let message = match self.stopped() {
            Some(why) => format!("{self} is stopped ({why}); see the node's log"),
            None => format!("{self} has no leader yet; retry after a moment"),
        };
        RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, message)
    }
}
