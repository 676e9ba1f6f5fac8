//! The first unsettled message of a lane or FIFO group, and what an operator can do with it.

use bytes::Bytes;
use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeadState {
    Ready,
    Leased,
    Backoff,
    /// By the queue's or the sender's delay.
    Delayed,
    Paused,
    /// About to be dead-lettered.
    Exhausted,
    Parked,
}

/// The first unsettled message of a lane for one consumer group, or of a FIFO group, or one message of a
/// standard queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Head {
    pub(crate) queue: QueueId,
    pub(crate) lane: LaneId,
    /// The lane or FIFO group. `None` in a standard queue.
    pub name: Option<String>,
    /// The consumer group. `None` in a message queue.
    pub group: Option<String>,
    pub state: HeadState,
    pub offset: Offset,
    /// The lane's first unsettled message. It differs from `offset` in a conflating group, or for a message
    /// found by its id.
    pub(crate) first: Offset,
    /// The message that counts as the head if the group conflates.
    pub(crate) newest: Offset,
    /// Unsettled messages, including this one.
    pub backlog: u64,
    pub attempts: u32,
    pub error: Option<String>,
    pub failed: Option<WallTime>,
    /// The message that `error` is about, if that is a later one of the head's batch.
    pub(crate) failed_later: Option<Offset>,
    /// When the backoff or delay ends.
    pub available: Option<WallTime>,
    /// The lease's id, or the nonce of the receipt.
    pub(crate) lease: Option<u128>,
    pub lease_expires: Option<WallTime>,
    /// A corrected payload is delivered in place of the stored one.
    pub corrected: bool,
    /// Filled in by the gateway, because it takes a read from disk.
    pub message: Option<HeadMessage>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeadMessage {
    /// In a lane queue, the transaction id.
    pub id: String,
    pub sent: WallTime,
    /// As it would be delivered. `None` unless it was asked for, or if it is too large to show.
    pub payload: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeadAction {
    /// Ends the backoff.
    Retry,
    /// Ends the lease without counting a failure.
    Release,
    DeadLetter,
    Skip,
    /// Unparks the lane, optionally with a corrected payload.
    Resume(Option<Bytes>),
}

/// Selects the lanes that meet every condition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StuckFilter {
    pub state: Option<HeadState>,
    /// Lower-case text in the error or in the lane's name.
    pub search: Option<String>,
    /// The key of an error group.
    pub group: Option<u64>,
    /// The latest time at which a lane may have parked.
    pub until: Option<WallTime>,
}
