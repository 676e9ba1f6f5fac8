//! Commands and rows of job controls: due times, priorities, unique keys, expiry and limits.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::jobs::{
    Append, EditedReplay, GiveBack, JobId, Keep, NamedWake, NewLog, NewWait, Recipient, RestoredJob, Sleep,
};
use super::settlement::Settlement;
use super::{
    Delivery, DeliveryState, ExpiredPrefix, Import, LaneName, Operation, Position, Receipt, Receive,
    SendBatch, SendLane, Settle, Transfer,
};
use crate::command::Block;
use crate::ids::{CatalogVersion, LaneId, MessageId, QueueId, Slot};
use crate::time::{LeaseTime, WallTime};

pub const PRIORITY_MAX: u8 = 9;

/// Delivery records and [`Controls`] rows per queue and partition at which sends with job controls are
/// rejected. It is below the limit of records, so that such a queue still delivers.
pub const CONTROLLED_MAX: u64 = 1_500_000;

/// The last error of a message that is dead-lettered because it expired.
pub const REASON_EXPIRED: &str = "expired";

/// Begins the lane groups that are no FIFO group or tenant. A client's group cannot begin with it.
pub const GROUP_MARK: char = '\0';

/// The group of the lane in which a slot's messages wait until they are due. Retention spares that lane.
pub const SCHEDULED_GROUP: &str = "\0later";

/// Begins the group of a [`SendLane`] that holds dead letters. See [`dead_letter_group`].
const DEAD_LETTER_PREFIX: &str = "\0from";

/// The state of a scheduled message. No lease deadline ends it, because its due time is a wall time.
pub(crate) const SCHEDULED: DeliveryState = DeliveryState::Delayed(LeaseTime(u64::MAX));

/// The due time of a message that waits for its step, or for the earlier one with its unique key.
pub const NOT_DUE: WallTime = WallTime(u64::MAX);

/// The lane group of a message with this FIFO group or tenant. Moves keep the group, and thereby the
/// priority.
pub fn lane_group(priority: u8, key: &str) -> String {
    match priority {
        0 => key.to_owned(),
        _ => format!("{GROUP_MARK}{priority}{key}"),
    }
}

/// The group of a [`SendLane`] whose messages are stored in `group` as dead letters of `source`.
pub fn dead_letter_group(source: QueueId, group: &str) -> String {
    format!("{DEAD_LETTER_PREFIX}{source}:{group}")
}

impl SendLane {
    /// The lane that takes the messages.
    pub fn name(&self) -> LaneName {
        let dead_letters = || {
            let (source, group) = self.group.strip_prefix(DEAD_LETTER_PREFIX)?.split_once(':')?;
            Some((Some(QueueId(source.parse().ok()?)), group))
        };
        let (source, group) = dead_letters().unwrap_or((None, self.group.as_str()));
        LaneName {
            slot: self.slot,
            source,
            group: group.to_owned(),
        }
    }
}

/// The short form of a message id by which a partition indexes it.
pub fn id_tag(id: MessageId) -> u64 {
    xxh3_64(&id.0.to_le_bytes())
}

impl LaneName {
    pub fn is_scheduled(&self) -> bool {
        self.group == SCHEDULED_GROUP
    }

    /// The reverse of [`lane_group`].
    pub fn priority_and_key(&self) -> (u8, &str) {
        match self.group.as_bytes() {
            [0, digit @ b'1'..=b'9', ..] => (digit - b'0', &self.group[2..]),
            [0, ..] => (0, ""),
            _ => (0, &self.group),
        }
    }
}

impl Delivery {
    /// When a scheduled message is due. Its record keeps that in `first_received`, and its id tag in `nonce`.
    pub fn due(&self) -> Option<WallTime> {
        (self.state == SCHEDULED).then_some(self.first_received)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlOp {
    /// A send with one [`ControlItem`] for each item. One that has a unique key or a source is alone in its
    /// `SendLane`.
    Send(SendBatch, Vec<ControlItem>),
    Receive(Receive, Grant),
    /// Rejects grants with a lower token from now on.
    Fence(FencingToken),
    Requeue(Vec<Requeue>),
    /// Deletes a message that is not in flight.
    Cancel(Position),
    /// Expires messages whose time to live has ended, a bounded number at a time.
    Expire,
    /// Like [`Operation::Expire`], and counts the messages.
    Retention(Vec<ExpiredPrefix>),
    /// Like [`Operation::Import`], or with the flag `ImportUnexpired`. Rejects a message whose unique key is
    /// taken.
    Import(Import, bool, Vec<MovedKey>),
    /// Like [`Operation::Transfer`], but leaves a message whose unique key is taken.
    Transfer(Vec<Transfer>, Vec<MovedKey>),
    /// Forgets the last sequence number of a source.
    ForgetSource(u128),
    /// Deletes delayed messages whose replacement is due, a bounded number at a time.
    Supersede,
    /// Like `Send`, and says for each item whether it is a job.
    SendKept(SendBatch, Vec<ControlItem>, Vec<Keep>),
    /// Settles with at most one frame for each receipt: an ack's is the job's result, and any other's is its
    /// progress.
    Report(Settle, Vec<Option<Block>>),
    /// Settles messages that a reader found to be too old, so an ack fails their jobs.
    SettleExpired(Settle),
    /// A receive by the worker with this name, which the records of jobs keep.
    ReceiveBy(Receive, Option<Grant>, Box<str>),
    /// A receive by a worker that may confirm starts.
    ReceiveFor(Receive, Option<Grant>, Recipient),
    /// Confirms that these deliveries start to run. The reply is that of a settle.
    Start(Vec<Receipt>),
    /// Like `ReceiveFor`, but first takes so many messages from each of these lanes, in which the leader
    /// found the oldest. It skips a lane whose group does not have the turn.
    ReceiveOldest(Receive, Option<Grant>, Recipient, Vec<(LaneId, u32)>),
    /// Like `ReceiveFor`, but takes only messages that already have a record, from these lanes in this order.
    /// The leader proposes it when memory is short.
    ReceiveRetries(Receive, Option<Grant>, Recipient, Vec<LaneId>),
    /// Like `ReceiveOldest` or `ReceiveRetries`, but messages that keep coming back yield to the others.
    ReceiveFair(Receive, Option<Grant>, Recipient, LaneChoice),
    Sleep(Vec<Sleep>),
    /// Stores a signal for a job that has not ended, and ends its sleep. The reply is that of `Cancel`.
    Wake(JobId, Block),
    PurgeWaiting(PurgeWaiting),
    /// A settle in which some nacks use no attempt.
    GiveBack(Settle, GiveBack),
    /// Runs on the dead-letter queue, before a replay.
    RestoreJobs(Vec<RestoredJob>),
    /// Like `PurgeWaiting`, but looks only at the lanes of one group.
    PurgeGroup(PurgeWaiting, String),
    /// The reply is that of a settle.
    StoreLogs(Vec<NewLog>),
    /// The last form of a settle.
    SettleWith(Settlement),
    /// Stores output and memos of running jobs.
    Append(Vec<Append>),
    /// Deletes the memos of a job that has ended, whichever queue it has. The reply is that of `Cancel`.
    ForgetMemos(JobId),
    /// The reply is that of `Transfer`. Needs feature level 10.
    ReplayEdited(Box<EditedReplay>),
    /// Records the debt of the queue's rate after a charge, for the next dispatcher. Needs feature level 10.
    Debt(Grant),
    /// Like `Sleep`, but each job sleeps only until one of its waits has an outcome, and its timeline keeps
    /// the run. Needs feature level 10.
    Wait(Vec<(Sleep, Vec<NewWait>)>),
    /// Needs feature level 10.
    WakeNamed(NamedWake),
    /// Like `ForgetMemos`, and also deletes the output. Needs feature level 10.
    ForgetLists(JobId),
}

/// One step of a purge that spares the messages in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeWaiting {
    pub from: Position,
    /// How many messages it looks at.
    pub messages_max: u16,
    pub includes_delayed: bool,
}

/// The lanes that the leader chose for a receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaneChoice {
    /// As in [`ControlOp::ReceiveOldest`].
    Oldest(Vec<(LaneId, u32)>),
    /// As in [`ControlOp::ReceiveRetries`], but the lanes take turns.
    Retries(Vec<LaneId>),
    /// Also takes released messages, and retries that are behind delayed ones.
    AllRetries(Vec<LaneId>),
}

impl LaneChoice {
    pub const IN_TURN: Self = Self::Oldest(Vec::new());
}

impl Operation {
    pub fn as_send(&self) -> Option<&SendBatch> {
        let (Self::Send(send) | Self::Control(ControlOp::Send(send, _) | ControlOp::SendKept(send, ..))) =
            self
        else {
            return None;
        };
        Some(send)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Due {
    At(WallTime),
    AfterSeconds(u32),
}

impl Due {
    /// A past time means now.
    pub fn resolve(self, now: WallTime) -> WallTime {
        match self {
            Self::At(time) => time.max(now),
            Self::AfterSeconds(seconds) => now.plus_seconds(seconds.into()),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ControlItem {
    /// The seed of the message's id. With `unique`, it is the hash of the unique key.
    pub seed: u128,
    /// Set for the items of a scheduled lane.
    pub due: Option<Due>,
    pub unique: Option<OnDuplicate>,
    pub ttl_ms: Option<u64>,
    pub once: Option<Once>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnDuplicate {
    Ignore,
    Replace,
    /// Like `Replace`, but the message is due at most so many seconds after the first one that it replaces.
    /// Needs feature level 10.
    ReplaceWithin(u32),
}

/// Stores a message only if `sequence` is above the last one of its source, however long ago that was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Once {
    pub source: u128,
    pub sequence: u64,
}

/// The unique key of a message that returns from a dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedKey {
    pub from: Position,
    pub key: u128,
    /// `None` if it becomes a new message.
    pub sent: Option<WallTime>,
}

/// Orders the dispatchers of a queue, and the fences of one dispatcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FencingToken {
    pub epoch: u64,
    /// Random, so that two dispatchers that chose the same epoch differ.
    pub owner: u64,
    pub round: u64,
}

/// A dispatcher's permission for one receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Version of the queue row whose limits it follows.
    pub version: CatalogVersion,
    /// `None` if the queue has only priorities.
    pub token: Option<FencingToken>,
    /// The highest priority that another partition could deliver.
    pub priority_min: u8,
    /// The debt of the queue's rate with this grant. The next dispatcher starts from it.
    /// With `Flag::Costs` it is the debt before the grant, because only the partition knows the costs.
    pub debt_us: u64,
}

/// Replaces a message that is not in flight with a copy in another lane of its slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requeue {
    pub from: Position,
    pub tag: u64,
    pub sent: WallTime,
    pub to: RequeueTo,
    pub block: Block,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequeueTo {
    /// The lane with this group, if the message is scheduled and due.
    Ready(String),
    Later(Due),
}

/// Why a message was not cancelled or moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Unchanged {
    Gone,
    /// Also while it is being moved to another queue.
    InFlight,
    /// A dead letter cannot be scheduled, because it would lose its source.
    DeadLetter,
}

/// The row of a message that has a unique key or a time to live, or whose place no longer follows from its
/// id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Controls {
    pub tag: u64,
    /// The time in its id. A replacement keeps that of the message it replaces.
    pub sent: WallTime,
    pub due: WallTime,
    pub unique: Option<u128>,
    pub ttl_ms: Option<u64>,
    /// When to look whether it has expired. `None` while it is scheduled.
    pub check: Option<WallTime>,
    /// It waits until the other message with its unique key is gone.
    pub follows: bool,
}

impl Controls {
    pub fn expires(&self) -> Option<WallTime> {
        let ttl_us = self.ttl_ms?.saturating_mul(1000);
        Some(WallTime(self.due.0.saturating_add(ttl_us)))
    }
}

/// The state of a queue's job controls in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ControlState {
    pub fence: FencingToken,
    /// When the debt of the latest grants ends.
    pub busy_until: LeaseTime,
    /// Messages that ever expired.
    pub expired: u64,
}

/// Names a FIFO group, a tenant or a source within one slot of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotKey {
    pub queue: QueueId,
    pub hash: u64,
    pub slot: Slot,
}

/// The token bucket of a key. It has no row while it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRate {
    pub busy_until: LeaseTime,
    /// Set while it has no token.
    pub blocked_until: Option<LeaseTime>,
}

impl KeyRate {
    pub(crate) fn deadline(self) -> LeaseTime {
        self.blocked_until.unwrap_or(self.busy_until)
    }
}
