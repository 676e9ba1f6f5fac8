//! Checkpoint rows of a partition's message queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::controls::{ControlState, Controls, KeyRate, SlotKey};
use super::jobs::{
    DormantJobPack, JobDetails, JobId, JobLists, JobRecord, JobStart, LegacyPack, PackId, RecordPack,
    SleepState, StoredAttempts,
};
use super::workflows::{Workflow, WorkflowId};
use super::{Imported, MessageReply, Queue, RedriveCounts, ResourceId};
use crate::ids::{LaneId, Offset, PartitionId, QueueId, Slot};
use crate::parking::Parking;
use crate::time::{LeaseTime, WallTime};

/// Consecutive offsets whose [`Delivery`] records share one row, and one entry in each index.
pub const PAGE_OFFSETS: u64 = 32;

/// Where a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    pub lane: LaneId,
    pub offset: Offset,
}

impl Position {
    pub const MIN: Self = Self::start_of(LaneId(0));

    pub const fn start_of(lane: LaneId) -> Self {
        Self {
            lane,
            offset: Offset(0),
        }
    }

    pub const fn end_of(lane: LaneId) -> Self {
        Self {
            lane,
            offset: Offset(u64::MAX),
        }
    }

    /// The first position of the page that holds this one.
    #[must_use]
    pub fn page(self) -> Self {
        Self {
            offset: Offset(self.offset.0 - self.offset.0 % PAGE_OFFSETS),
            ..self
        }
    }

    #[must_use]
    pub fn successor(self) -> Self {
        Self {
            offset: self.offset.plus(1),
            ..self
        }
    }
}

/// When a message's retention began. Sorts messages in sent order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Age {
    pub since: WallTime,
    /// The offset it had then, which orders the messages of one batch. From feature level 4 it may also hold
    /// a tag of the message's id.
    pub rank: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MessageKey {
    LaneCounter,
    Queue(QueueId),
    Lane(LaneId),
    Page(Position),
    /// Acks of one receive, by queue and nonce. With the lowest bit set, its sleeps.
    Acks(u128),
    /// The reply to an idempotency key.
    Reply(u128),
    Parking(LaneId),
    Controls(Position),
    ControlState(QueueId),
    KeyRate(SlotKey),
    /// The last sequence number of a source of messages, such as a schedule.
    Source(SlotKey),
    JobRecord(JobId),
    Workflow(WorkflowId),
    LegacyPack(u32),
    DormantJobPack(u32),
    RaisedLimits,
    FreeCancels,
    RecordPack(PackId),
    JobLists(JobId),
    KeepsJobs,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MessageRow {
    LaneCounter(u64),
    Queue(Box<QueueState>),
    Lane(Box<MessageLane>),
    /// Ascending by offset, not empty.
    Page(Vec<Delivery>),
    /// Expiry, and one bit per acknowledged message.
    Acks(LeaseTime, u128),
    Reply(LeaseTime, MessageReply),
    Parking(Box<Parking>),
    Controls(Box<Controls>),
    ControlState(ControlState),
    KeyRate(KeyRate),
    Source(u64),
    JobRecord(Box<JobRecord>),
    Workflow(Box<Workflow>),
    /// Under the key `JobRecord`, for a record that has details.
    DetailedJob(Box<JobRecord>, Box<JobDetails>),
    LegacyPack(Box<LegacyPack>),
    /// Under the key `JobRecord`, for a record whose start is not the default.
    StartingJob(Box<JobRecord>, Option<Box<JobDetails>>, JobStart),
    DormantJobPack(Box<DormantJobPack>),
    /// Under the key `JobRecord`, for a record whose earlier attempts are on disk.
    ReplayedJob(
        Box<JobRecord>,
        Option<Box<JobDetails>>,
        JobStart,
        Box<StoredAttempts>,
    ),
    /// Under the key `JobRecord`, for a job that has slept or has been woken.
    SleepingJob(
        Box<JobRecord>,
        Option<Box<JobDetails>>,
        JobStart,
        Option<Box<StoredAttempts>>,
        Box<SleepState>,
    ),
    RaisedLimits,
    FreeCancels,
    RecordPack(Box<RecordPack>),
    JobLists(Box<JobLists>),
    KeepsJobs,
}

/// A queue in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueState {
    pub queue: Arc<Queue>,
    /// Number of purges. Lanes of earlier generations are garbage.
    pub generation: u64,
    /// New lanes start here, so a group's offsets keep rising after its lane is dropped.
    pub tail_max: Offset,
    /// Next place in the round-robin order of ready lanes.
    pub turn_next: u64,
    /// Messages ever moved to a dead-letter queue.
    pub dead_lettered: u64,
    /// Present while `queue.redrive` is.
    pub redrive: Option<RedriveProgress>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RedriveProgress {
    pub counts: RedriveCounts,
    /// Messages before this position are moved, skipped or held.
    pub cursor: Position,
    /// Number of the latest batch.
    pub batch: u64,
    /// Its messages, until it is finished.
    pub held: Vec<Position>,
    /// The latest batch imported here from each partition.
    pub imports: BTreeMap<PartitionId, (u64, Imported)>,
}

/// Identifies a lane within its queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LaneName {
    pub slot: Slot,
    /// The queue whose dead letters the lane holds.
    pub source: Option<QueueId>,
    /// Empty in a standard queue.
    pub group: String,
}

/// `head <= next <= tail`. An offset without a [`Delivery`] is settled below `next` and unread from there on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MessageLane {
    pub queue: QueueId,
    pub generation: u64,
    pub name: LaneName,
    /// Payloads below this offset are freed, except those with a record, which are pinned.
    pub head: Offset,
    /// The first unread offset, or `tail`.
    pub next: Offset,
    pub tail: Offset,
    pub unread: u64,
    /// Settled messages in `head..next`.
    pub garbage: u64,
    /// No remaining message was appended before this time.
    pub oldest: WallTime,
    /// Time of the last append of a message without an [`Age`].
    pub newest: WallTime,
    /// Place in the round-robin order, while the lane has a message to deliver.
    pub turn: Option<u64>,
    /// The tail when that redrive started. The first later append records it.
    pub redrive_end: Option<(ResourceId, Offset)>,
}

impl MessageLane {
    /// The end of the messages that the running redrive covers.
    pub(crate) fn end_for(&self, redrive: ResourceId) -> Offset {
        self.redrive_end
            .filter(|(id, _)| *id == redrive)
            .map_or(self.tail, |(_, end)| end)
    }
}

/// The record of a message that was received, delayed or moved.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delivery {
    pub offset: Offset,
    pub state: DeliveryState,
    /// Nonce of the latest receipt. It outlives the deadline.
    pub nonce: u64,
    pub receive_count: u32,
    pub first_received: WallTime,
    /// From feature level 7, its highest four bits hold counts for the order of delivery.
    pub last_received: LeaseTime,
    pub last_error: Option<Box<str>>,
    /// Set for a moved message, which is older than its place in the lane suggests.
    pub age: Option<Age>,
}

impl Delivery {
    pub(crate) fn new(offset: Offset, state: DeliveryState) -> Self {
        Self {
            offset,
            state,
            nonce: 0,
            receive_count: 0,
            first_received: WallTime(0),
            last_received: LeaseTime(0),
            last_error: None,
            age: None,
        }
    }

    /// Undoes the latest receive.
    pub(crate) fn release(&mut self) {
        self.receive_count = self.receive_count.saturating_sub(1);
        self.state = DeliveryState::Visible;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DeliveryState {
    Visible,
    /// Until this deadline.
    InFlight(LeaseTime),
    /// Until this time.
    Delayed(LeaseTime),
    /// Waits for its move to the dead-letter queue or, in a queue that parks, for an operator.
    Exhausted,
    /// Part of a redrive batch.
    Held,
    /// Settled. The record stays until the lane's `next` has passed it.
    Done,
}

/// A message's state as clients see it. One that is being moved counts as in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageState {
    Visible,
    InFlight,
    Delayed,
}

impl DeliveryState {
    /// A prepared transaction will acknowledge the message. It still counts as in flight, and no deadline
    /// ends that.
    pub const PREPARED: Self = Self::InFlight(LeaseTime(u64::MAX));

    /// `None` for a settled message.
    pub fn public(self) -> Option<MessageState> {
        match self {
            Self::Visible => Some(MessageState::Visible),
            Self::InFlight(_) | Self::Exhausted | Self::Held => Some(MessageState::InFlight),
            Self::Delayed(_) => Some(MessageState::Delayed),
            Self::Done => None,
        }
    }
}
