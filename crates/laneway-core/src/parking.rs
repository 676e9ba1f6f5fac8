//! Parking, and an operator's actions on the message at the head of a lane.
//!
//! In a queue that parks, a message that spends its retries stays at the head, and its lane stops for that
//! consumer group. Lane queues and FIFO queues share these types. They are stored.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Block;
use crate::ids::{CatalogVersion, LaneId, Offset, QueueId};
use crate::time::WallTime;

/// The largest corrected payload, before encryption.
pub const CORRECTION_BYTES_MAX: usize = 1 << 20;

/// Corrected payloads stay in memory until they are settled. This limits them per partition and kind of
/// queue.
pub const CORRECTIONS_BYTES_MAX: u64 = 32 << 20;

/// Whether a lane queue parks, as the catalog stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ParkingRow {
    pub parks: bool,
    pub version: CatalogVersion,
}

/// Exists from the moment that a lane parks until its consumer has caught up. Retention spares the lane's
/// unsettled messages for that long, or a resumed lane would lose its backlog at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Parking {
    /// `None` once the lane has resumed.
    pub parked: Option<Parked>,
    /// The lane's tail when it last resumed.
    pub backlog_end: Offset,
    pub correction: Option<Correction>,
}

/// Why a lane has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Parked {
    /// The message that spent its retries.
    pub offset: Offset,
    pub error: String,
    pub attempts: u32,
    pub at: WallTime,
}

/// A payload that is delivered in place of the stored one, to the group that was parked.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Correction {
    pub offset: Offset,
    /// Encrypted if the queue is.
    pub payload: Bytes,
}

impl Correction {
    /// What it counts towards [`CORRECTIONS_BYTES_MAX`]. An empty payload counts too.
    pub(crate) fn weight(&self) -> u64 {
        (size_of::<u64>() + self.payload.len()) as u64
    }
}

impl Parking {
    pub(crate) fn unpark(&mut self, tail: Offset) {
        if self.parked.take().is_some() {
            self.backlog_end = tail;
        }
    }

    /// What is left when `first` is the first unsettled message.
    pub(crate) fn pruned(mut self, first: Offset, tail: Offset) -> Option<Self> {
        if self.parked.as_ref().is_some_and(|parked| parked.offset < first) {
            self.unpark(tail);
        }
        self.correction.take_if(|correction| correction.offset < first);
        let is_needed = self.parked.is_some() || first < self.backlog_end;
        assert!(
            is_needed || self.correction.is_none(),
            "a correction at or after offset {first} would be lost"
        );
        is_needed.then_some(self)
    }

    pub(crate) fn correction_weight(&self) -> u64 {
        self.correction.as_ref().map_or(0, Correction::weight)
    }
}

/// A parked lane of either kind of queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParkedLane<'a> {
    pub queue: QueueId,
    pub lane: LaneId,
    /// The lane's name, or the FIFO group.
    pub name: &'a str,
    /// The consumer group. A FIFO queue has none.
    pub group: Option<&'a str>,
    pub parked: &'a Parked,
}

/// An action on the head of one lane of a lane queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intervention {
    pub lane: LaneId,
    pub group: String,
    /// The group's first unsettled message, as the proposer saw it. Nothing is done if that has changed.
    pub first: Offset,
    /// The message to act on. It is `first`, except in a conflating group, where it supersedes the earlier
    /// ones.
    pub offset: Offset,
    pub action: LaneAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaneAction {
    /// Ends the backoff.
    Retry,
    /// Settles the message, and ends the lease on it.
    Skip,
    /// Like `Skip`, but keeps the message as a dead letter.
    DeadLetter { transaction_id: String, reason: String },
    /// Unparks the lane with fresh retries, and optionally with a corrected payload.
    Resume(Option<Bytes>),
}

/// An action on one message of a message queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageAction {
    /// Ends the backoff, in a FIFO group also that of the messages that failed with it.
    Retry,
    Delete,
    /// Replaces the message by a copy in the dead-letter queue. In a FIFO group it must be the head.
    DeadLetter {
        target: QueueId,
        block: Block,
    },
    /// Unparks the FIFO group with fresh retries, and optionally with a corrected body.
    Resume(Option<Bytes>),
}

/// The result of an action. Only `Done` changed something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Intervened {
    Done,
    /// There is no backoff to end, or the lane is not parked.
    Unneeded,
    /// The message is gone, or is not at the head.
    HeadMoved,
    /// A parked lane cannot be retried. It must be resumed.
    Parked,
    /// A leased message cannot be retried.
    Leased,
    /// See [`CORRECTIONS_BYTES_MAX`].
    CorrectionsFull,
}
