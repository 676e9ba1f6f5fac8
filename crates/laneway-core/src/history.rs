//! The recent failures of a message, in either kind of queue. These types are stored, and need feature
//! level 4.
//!
//! A partition records nothing until its log has a [`HistoryCommand::Enable`], so replicas of 0.3 stay equal
//! to it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{DeadLetterId, LaneId, LeaseId, Offset, QueueId};
use crate::messages::{Position, Receipt};
use crate::time::WallTime;

/// The failures that are kept of one message.
pub const FAILURES_MAX: usize = 5;

/// An error's text or class is cut to this length.
pub const FAILURE_TEXT_BYTES_MAX: usize = 256;

/// A stack trace is cut to this length, before encryption.
pub const STACK_BYTES_MAX: usize = 4_096;

/// The histories of one queue in one partition. Beyond this, those that changed longest ago are dropped.
pub const HISTORIES_BYTES_MAX: usize = 4 << 20;

/// What a history and each of its failures count beside their text. `apply` depends on these, so they never
/// change.
const HISTORY_BYTES: usize = 256;
const FAILURE_BYTES: usize = 128;

/// One failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Failure {
    pub at: WallTime,
    pub attempt: u32,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cause {
    /// The lease or visibility timeout ran out.
    Expired,
    Reported {
        error: String,
        details: Details,
    },
}

/// What a worker knows of an error beside its text. A part that it did not give is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Details {
    pub class: String,
    /// Encrypted if the queue is.
    pub stack: Bytes,
}

impl Details {
    pub(crate) fn bytes(&self) -> usize {
        self.class.len() + self.stack.len()
    }
}

impl Failure {
    pub fn details_mut(&mut self) -> Option<&mut Details> {
        match &mut self.cause {
            Cause::Expired => None,
            Cause::Reported { details, .. } => Some(details),
        }
    }

    /// Appends it to a message's failures. Only the last few stay, and only the latest stack trace.
    pub fn append_to(mut self, failures: &mut Vec<Self>) {
        // A delivery count starts again when a batch is split, or a message is resumed or moved.
        let after = failures.last().map_or(0, |last| last.attempt);
        self.attempt = self.attempt.max(after.saturating_add(1));
        if self
            .details_mut()
            .is_some_and(|details| !details.stack.is_empty())
        {
            for details in failures.iter_mut().filter_map(Self::details_mut) {
                details.stack = Bytes::new();
            }
        }
        if failures.len() >= FAILURES_MAX {
            failures.remove(0);
        }
        failures.reserve_exact(1);
        failures.push(self);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    pub queue: QueueId,
    pub changed: WallTime,
    /// Oldest first.
    pub failures: Vec<Failure>,
    /// Details that wait for their nack, with the lease id or receipt nonce of its delivery.
    pub pending: Option<(u128, Details)>,
}

impl History {
    /// What it counts towards [`HISTORIES_BYTES_MAX`].
    pub(crate) fn bytes(&self) -> usize {
        let failures = self.failures.iter().map(|failure| match &failure.cause {
            Cause::Expired => FAILURE_BYTES,
            Cause::Reported { error, details } => FAILURE_BYTES + error.len() + details.bytes(),
        });
        let pending = self.pending.as_ref().map_or(0, |(_, details)| details.bytes());
        HISTORY_BYTES + failures.sum::<usize>() + pending
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HistoryKey {
    /// An unsettled message, with the hash of its consumer group's name. A message queue has 0 there.
    Unsettled(LaneId, u64, Offset),
    /// A dead letter of a lane queue. One of a message queue has its failures on disk, in its envelope.
    DeadLetter(LaneId, DeadLetterId),
}

impl HistoryKey {
    pub fn of_message(position: Position) -> Self {
        Self::Unsettled(position.lane, 0, position.offset)
    }

    pub fn in_lane(lane: LaneId, group: &str, offset: Offset) -> Self {
        Self::Unsettled(lane, xxh3_64(group.as_bytes()), offset)
    }

    pub fn lane(self) -> LaneId {
        let (Self::Unsettled(lane, ..) | Self::DeadLetter(lane, _)) = self;
        lane
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryCommand {
    /// From here on the partition records failures.
    Enable,
    /// Comes before a nack, as a command of its own, so that the leader can reject it alone when memory is
    /// short. It does nothing unless the delivery is in flight.
    Describe(Attempt, Details),
}

/// One delivery of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attempt {
    Message(QueueId, Receipt),
    Lane {
        lane: LaneId,
        group: String,
        lease: LeaseId,
        offset: Offset,
    },
}
