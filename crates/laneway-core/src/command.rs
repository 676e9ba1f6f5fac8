//! What goes into a partition's log. Commands are plans of one leader's term; see the crate docs for who
//! decides what.

mod nack;
pub(crate) mod recovery;
pub(crate) mod redirect;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::controls::ControlCommand;
use crate::ids::{BundleId, CatalogVersion, DeadLetterId, LaneId, LeaseId, Offset, PartitionId, QueueId};
use crate::lane_offsets::LaneOffsets;
use crate::messages::MessageCommand;
use crate::settings::{GroupRow, QueueRow};
use crate::slots::Split;
use crate::time::{Stamps, WallTime};

pub use nack::{Nack, NackContext, REASON_UNACKED, WithNacks};
pub use recovery::RecoveryCommand;
pub use redirect::FinishRedirect;

/// One entry of a partition's log: stamps, commands, and one blob with the payload blocks of all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The leader's two stamps; `apply` clamps them so that neither goes back.
    pub stamps: Stamps,
    /// Applied in order.
    pub commands: Vec<Command>,
    /// Payload blocks; commands name ranges of it. Never read by the machine.
    pub blob: Bytes,
}

/// A command. Each variant has a number of its own ([`Command::tag`]) that is never reused. Its derived form
/// is that of a [`crate::journal::Record`]; the log has a form of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// 1
    Push(Push),
    /// 2
    Claim(Claim),
    /// 3
    Ack(Ack),
    /// 4
    Extend(Extend),
    /// 5
    ReleaseClaim(ReleaseClaim),
    /// 6
    ReplayDeadLetter(ReplayDeadLetter),
    /// 7
    DeleteDeadLetter(DeleteDeadLetter),
    /// 8
    PutQueue(PutQueue),
    /// 9
    DeleteQueue(DeleteQueue),
    /// 10
    RegisterGroup(RegisterGroup),
    /// 11: only the stamps matter.
    Tick,
    /// 12
    Sweep(Sweep),
    /// 15
    Trim(Trim),
    /// 13
    Seek(Seek),
    /// 14
    DeleteGroup(DeleteGroup),
    /// 20
    Bundle(Bundle),
    /// 21
    PrepareBundle(PrepareBundle),
    /// 22
    FinishBundle(FinishBundle),
    /// 23
    ForgetBundle(ForgetBundle),
    /// 40
    Nack(Nack),
    /// 41
    BundleV2(WithNacks<Bundle>),
    /// 42
    PrepareBundleV2(WithNacks<PrepareBundle>),
    /// 43
    ReclaimLanes(ReclaimLanes),
    /// 24
    Messages(MessageCommand),
    /// 80: always alone in its entry.
    Split(Split),
    /// 60
    Controls(ControlCommand),
    /// 105: as [`Self::Nack`], but a failure also counts when the lane has no live lease.
    NackV2(Nack),
    /// 130
    Recovery(recovery::RecoveryCommand),
    /// 120: as [`Self::ReplayDeadLetter`], but only the group that failed the message receives the copy.
    ReplayToGroup(ReplayDeadLetter),
    /// 121
    FinishRedirect(redirect::FinishRedirect),
    /// 140
    State(crate::state::StateCommand),
    /// 44: makes these lanes dormant, except those in use.
    MakeLanesDormant(Vec<LaneId>),
    /// 45: as [`Self::RegisterGroup`], with packed starts.
    RegisterGroupV2(RegisterGroupV2),
    /// 46: as [`Self::Seek`], to these packed offsets instead of its `to`.
    SeekV2(Seek, LaneOffsets),
}

impl Command {
    /// The persisted number of the variant. 24–59 are reserved.
    pub fn tag(&self) -> u8 {
        match self {
            Self::Push(_) => 1,
            Self::Claim(_) => 2,
            Self::Ack(_) => 3,
            Self::Extend(_) => 4,
            Self::ReleaseClaim(_) => 5,
            Self::ReplayDeadLetter(_) => 6,
            Self::ReplayToGroup(_) => 120,
            Self::FinishRedirect(_) => 121,
            Self::DeleteDeadLetter(_) => 7,
            Self::PutQueue(_) => 8,
            Self::DeleteQueue(_) => 9,
            Self::RegisterGroup(_) => 10,
            Self::Tick => 11,
            Self::Split(_) => 80,
            Self::Sweep(_) => 12,
            Self::Seek(_) => 13,
            Self::DeleteGroup(_) => 14,
            Self::Trim(_) => 15,
            Self::Bundle(_) => 20,
            Self::PrepareBundle(_) => 21,
            Self::FinishBundle(_) => 22,
            Self::ForgetBundle(_) => 23,
            Self::Messages(_) => 24,
            Self::Nack(_) => 40,
            Self::BundleV2(_) => 41,
            Self::PrepareBundleV2(_) => 42,
            Self::ReclaimLanes(_) => 43,
            Self::MakeLanesDormant(_) => 44,
            Self::RegisterGroupV2(_) => 45,
            Self::SeekV2(..) => 46,
            Self::Controls(_) => 60,
            Self::NackV2(_) => 105,
            Self::Recovery(_) => 130,
            Self::State(_) => 140,
        }
    }

    /// The id that a repeat of it would have.
    pub fn request(&self) -> Option<&RequestKey> {
        match self {
            Self::Push(push) => push.request.as_ref(),
            Self::Ack(ack) | Self::Nack(Nack { ack, .. }) | Self::NackV2(Nack { ack, .. }) => {
                ack.request.as_ref()
            }
            Self::Extend(extend) => extend.request.as_ref(),
            Self::ReplayDeadLetter(replay) | Self::ReplayToGroup(replay) => replay.request.as_ref(),
            Self::FinishRedirect(finish) => finish.request.as_ref(),
            Self::DeleteDeadLetter(delete) => delete.request.as_ref(),
            Self::Seek(seek) | Self::SeekV2(seek, _) => seek.request.as_ref(),
            Self::Claim(_)
            | Self::Messages(_)
            | Self::ReleaseClaim(_)
            | Self::PutQueue(_)
            | Self::DeleteQueue(_)
            | Self::RegisterGroup(_)
            | Self::RegisterGroupV2(_)
            | Self::Tick
            | Self::Sweep(_)
            | Self::Split(_)
            | Self::Recovery(_)
            | Self::State(_)
            | Self::Trim(_)
            | Self::Controls(_)
            | Self::ReclaimLanes(_)
            | Self::MakeLanesDormant(_)
            | Self::BundleV2(_)
            | Self::PrepareBundleV2(_)
            | Self::DeleteGroup(_)
            | Self::Bundle(_)
            | Self::PrepareBundle(_)
            | Self::FinishBundle(_)
            | Self::ForgetBundle(_) => None,
        }
    }
}

/// Identifies a request, so that a repeat gets the first response and is not applied again.
///
/// A key comes from a client, or from the gateway, which is the node that forwards the request to the leader.
/// A client's key has an id, and the state machine stores the response under it. A gateway's key normally
/// has no id, and no response is stored for it ([`RequestKey::of_gateway`]).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestKey {
    /// The client's header `x-laneway-request-id`, of 1 to 64 bytes. It is empty in a gateway's key, unless
    /// [`RequestKey::with_answer_kept`] has made one up.
    pub id: String,
    /// The position of this command among those that the request was split into.
    pub part: u32,
    /// A hash of the command's content. A repeat with the same id and another hash is refused.
    pub content: u64,
}

impl RequestKey {
    /// The prefix of an id that a gateway makes up. No client's id can match, because those have no spaces.
    const OF_GATEWAY: &str = "push ";

    /// Makes the key with which a gateway can repeat a push when the leader does not respond. `random` must
    /// differ for each push, and fills `part` and `content`.
    ///
    /// Every push has such a key, so storing their responses would cost too much. Instead, the position of
    /// each message is remembered beside its transaction id, and the command for a repeat names those
    /// positions ([`PushItem::StoredBefore`]).
    #[must_use]
    pub fn of_gateway(random: (u32, u64)) -> Self {
        Self {
            id: String::new(),
            part: random.0,
            content: random.1,
        }
    }

    /// Gives a gateway's key an id, so that the state machine stores the response as it does for a client.
    ///
    /// A push needs this if some of its items are new and others are duplicates. Once the transaction ids of
    /// the duplicates are stored again, a repeat could not work out which they were, or of which messages.
    #[must_use]
    pub fn with_answer_kept(self) -> Self {
        if self.keeps_answer() {
            return self;
        }
        Self {
            id: format!("{}{:016x}", Self::OF_GATEWAY, self.content),
            part: self.part,
            content: self.content,
        }
    }

    /// Whether a gateway made this key, and not a client.
    #[must_use]
    pub fn is_of_gateway(&self) -> bool {
        self.id.is_empty() || self.id.starts_with(Self::OF_GATEWAY)
    }

    /// Whether the state machine stores the response under this key.
    #[must_use]
    pub fn keeps_answer(&self) -> bool {
        !self.id.is_empty()
    }
}

/// A range of the entry's blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Block {
    /// First byte.
    pub at: u32,
    /// Length in bytes.
    pub bytes: u32,
}

/// Appends messages to one lane, creating it if it is new. Atomic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Push {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The incarnation pushed to; a dead one is refused.
    pub queue: QueueId,
    /// The lane's name.
    pub lane: String,
    /// The queue's row, when the leader saw that this partition may not have it.
    pub rider: Option<QueueRow>,
    /// One per item of the request, in order.
    pub items: Vec<PushItem>,
    /// Frames of the stored items, in order.
    pub block: Block,
}

/// What the leader decided for one pushed item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PushItem {
    /// Append it at the tail.
    Store,
    /// Its transaction id is that of a stored message, or of one stored by an earlier entry or command of the
    /// log.
    DuplicateOf {
        /// That message's offset.
        offset: Offset,
        /// That message's wall stamp.
        wall: WallTime,
    },
    /// Its transaction id is that of an earlier item of the same command.
    DuplicateOfItem(u32),
    /// An earlier command of the same push stored it, and nobody heard the answer.
    StoredBefore {
        /// Its offset.
        offset: Offset,
        /// Its wall stamp.
        wall: WallTime,
    },
}

/// Leases (or, with `auto_ack`, consumes) deliverable messages of one or several lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Minted by the leader; shared by every lane claimed.
    pub lease_id: LeaseId,
    /// The incarnation popped from.
    pub queue: QueueId,
    /// The consumer group.
    pub group: String,
    /// Only this lane, or any claimable one, longest-ready first.
    pub lane: Option<LaneId>,
    /// At most so many lanes; at least 1.
    pub lanes_max: u16,
    /// At most so many messages in all; at least 1.
    pub messages_max: u32,
    /// Lease length; the queue's own when `None`.
    pub lease_ms: Option<u64>,
    /// Settle at once, take no lease.
    pub auto_ack: bool,
}

/// Settles or fails messages of one (lane, group, lease). Atomic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The lane.
    pub lane: LaneId,
    /// The consumer group.
    pub group: String,
    /// The lease it is done under; `None` is a bare ack.
    pub lease_id: Option<LeaseId>,
    /// Hash of the exact item list as the client sent it, so that a repeat is known as one.
    pub items_hash: u128,
    /// At least one, in request order.
    pub items: Vec<AckItem>,
}

/// One acknowledged message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AckItem {
    /// What happened to it.
    pub status: AckStatus,
    /// Every offset known to carry its transaction id, ascending; empty when none was found.
    pub candidates: Vec<Offset>,
    /// The transaction id, present when `status` is `Failed` or `DeadLetter`: the dead letter's row keeps it.
    pub transaction_id: Option<String>,
    /// Why it failed; kept on the dead letter's row.
    pub error: Option<String>,
}

/// Status word of an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AckStatus {
    /// Done.
    Completed,
    /// Redeliver, uncharged.
    Retry,
    /// Redeliver, charged to the retry budget; dead-letter when it is spent.
    Failed,
    /// Dead-letter now.
    DeadLetter,
}

/// Lengthens every live lease with this id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extend {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The lease.
    pub lease_id: LeaseId,
    /// New length from now, in ms; never shortens.
    pub lease_ms: u64,
}

/// Gives back, uncharged, a claim that nobody received, or the part of it that its answer has no room for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseClaim {
    /// The lease.
    pub lease_id: LeaseId,
    /// Per lane: the new batch end, or `None` to give the whole lane back. Lanes not named keep their lease.
    pub lanes: Vec<(LaneId, Option<Offset>)>,
}

/// Moves a dead letter back to the tail of its lane, with a copy of its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayDeadLetter {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The row.
    pub id: DeadLetterId,
    /// One frame: the payload under its new transaction id.
    pub block: Block,
}

/// Deletes a dead letter's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteDeadLetter {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The row.
    pub id: DeadLetterId,
}

/// The catalog brings a queue's row. Ignored when the partition has a newer one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutQueue {
    /// The row.
    pub row: QueueRow,
    /// The catalog change that this is; the partition then has all up to it. `None` for a rider.
    pub version: CatalogVersion,
}

/// The catalog deletes an incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteQueue {
    /// The incarnation.
    pub queue: QueueId,
    /// The catalog change that this is.
    pub version: CatalogVersion,
}

/// The catalog registers a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterGroup {
    /// The queue's row: it may be unknown here.
    pub queue: QueueRow,
    /// The registration; its version is the catalog change that this is.
    pub group: GroupRow,
    /// For [`crate::settings::GroupStart::At`]: the first offset at or after that time, for each lane where
    /// it is not 0. Resolved by the leader; every message pushed later in the log is compared by its stamp.
    pub starts: Vec<(LaneId, Offset)>,
}

/// The fields are those of [`RegisterGroup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterGroupV2 {
    pub queue: QueueRow,
    pub group: GroupRow,
    pub starts: LaneOffsets,
}

impl RegisterGroupV2 {
    pub fn of(RegisterGroup { queue, group, starts }: RegisterGroup) -> Self {
        let starts = LaneOffsets::of(&starts);
        Self { queue, group, starts }
    }

    /// The form that releases before 0.7 can decode.
    pub fn unpacked(self) -> RegisterGroup {
        RegisterGroup {
            queue: self.queue,
            group: self.group,
            starts: self.starts.iter().collect(),
        }
    }
}

/// The catalog deletes a consumer group of a queue: its cursors, leases and counters go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteGroup {
    /// The incarnation of the queue.
    pub queue: QueueId,
    /// The group's name.
    pub group: String,
    /// The catalog change that this is.
    pub version: CatalogVersion,
}

/// Drops rows of deleted queues, a bounded number at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// At most so many.
    pub rows_max: u32,
}

/// Retention: deletes the messages of some lanes below an offset that the leader resolved from their age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trim {
    /// The incarnation.
    pub queue: QueueId,
    /// Stop at the lowest cursor of the queue's registered groups (with none, delete nothing).
    pub completed_only: bool,
    /// New first offset of each lane.
    pub lanes: Vec<(LaneId, Offset)>,
}

/// Removes empty lanes, so that they no longer count towards the lane limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReclaimLanes {
    /// Candidates. One that is in use when the command is applied stays.
    pub lanes: Vec<LaneId>,
}

/// Moves a group's cursor on purpose, either way, on one lane or on all lanes of a queue. Leases on them end,
/// uncharged, and retry budgets start anew. A seek of all lanes also ends the wait of a group whose start is
/// still to come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seek {
    /// For kept answers.
    pub request: Option<RequestKey>,
    /// The incarnation.
    pub queue: QueueId,
    /// The consumer group.
    pub group: String,
    /// Only this lane.
    pub lane: Option<LaneId>,
    /// Where to.
    pub to: SeekTo,
}

/// Where a seek moves the cursors to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeekTo {
    /// The tail of each lane, at the seek's place in the log.
    Tail,
    /// The first message pushed at or after a time, resolved by the leader: its offset, for each lane where
    /// it is not 0. Capped at the tail.
    Offsets(Vec<(LaneId, Offset)>),
}

/// Acks and pushes that take effect together or not at all, as far as they concern one partition. As a
/// command of its own it is a whole transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Bundle {
    /// Leases that must live.
    pub leases: Vec<LeaseId>,
    /// At most one per (lane, group), without request keys.
    pub acks: Vec<Ack>,
    /// At most one per lane, without request keys. None of their items may be a duplicate of a stored
    /// message.
    pub pushes: Vec<Push>,
}

/// First step of a transaction over several partitions, in each of them: checks its part and holds what that
/// rests on, so that it can be carried out whatever comes in between.
///
/// The lowest partition *decides*. It prepares before the others do and finishes before them, so a
/// transaction that it has never heard of, or no longer knows, is not committed and never will be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareBundle {
    /// Minted for each attempt.
    pub id: BundleId,
    /// The partition that decides.
    pub decider: PartitionId,
    /// This partition's part. Its blocks name ranges of `payload`.
    pub bundle: Bundle,
    /// Frames of the messages, kept until the decision.
    pub payload: Bytes,
    /// Dedup keys of the messages: reserved until the decision.
    pub keys: Vec<u128>,
}

/// Second step: carries a prepared part out or drops it. In the partition that decides, this is the decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishBundle {
    /// Which.
    pub id: BundleId,
    /// Carry it out. What is decided stays decided.
    pub commit: bool,
    /// For the decider: the other partitions, each of which must finish before the decision may be forgotten.
    pub others: Vec<PartitionId>,
    /// A copy of the prepared frames, put there by the leader; empty if it dropped them.
    pub block: Block,
}

/// Last step, in the partition that decided: all others have finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetBundle {
    /// Which.
    pub id: BundleId,
}
