//! Replies to [`super::MessageCommand`]s.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::controls::{CONTROLLED_MAX, Unchanged};
use super::jobs::{AppendError, RECORDS_MAX, SleepError, WakeError};
use super::workflows::WorkflowReply;
use super::{BATCH_MESSAGES_MAX, Imported, Position, TRACKED_MESSAGES_MAX};
use crate::ids::{LaneId, Offset, ParseIdError, hex_digits, write_hex};
use crate::parking::Intervened;
use crate::time::WallTime;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MessageReply {
    Done,
    Rejected(Rejection),
    /// One per item, lane by lane.
    Sent(Vec<Sent>),
    Received(Received),
    Settled {
        results: Vec<Result<(), ReceiptError>>,
        dead_letters_due: bool,
    },
    Purged(u64),
    Imported(Imported),
    /// One per action.
    Intervened(Vec<Intervened>),
    /// For each message that was to be moved or cancelled, its due time.
    Changed(Vec<Result<WallTime, Unchanged>>),
    Workflow(WorkflowReply),
    Slept(Vec<Result<(), SleepError>>),
    /// The messages that were deleted, and where the purge continues.
    PurgedWaiting(u64, Option<Position>),
    Appended(Vec<Result<(), AppendError>>),
    Woken(Result<(), WakeError>),
}

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the queue does not exist")]
    QueueGone,
    #[error("the queue changed during the request; retry")]
    Outdated,
    #[error("a send with the same key, or a transaction with this message, is being committed; retry")]
    KeyPending,
    #[error("the partition has reached lanes_max message groups")]
    LanesFull,
    #[error(
        "the queue has {TRACKED_MESSAGES_MAX} delayed, retried or dead-lettered messages in one partition"
    )]
    TrackedFull,
    #[error("the queue has reached its limit of messages in flight; settle some first")]
    InFlightFull,
    #[error("the idempotency key was used for a different request")]
    IdempotencyMismatch,
    #[error("too many idempotency keys are remembered; retry later or without a key")]
    IdempotencyFull,
    #[error(
        "the queue has {CONTROLLED_MAX} scheduled, unique, expiring or retried messages in one partition"
    )]
    ControlsFull,
    #[error(
        "the partition has {RECORDS_MAX} records of jobs and workflows, or more; delete finished ones with laneway ctl job delete or workflow delete, or keep them for a shorter time"
    )]
    RecordsFull,
    /// The receive has leased nothing, because its grant does not cover the next job, which has this cost.
    #[error("the queue's rate has too few tokens for a job that costs {0}")]
    NeedsTokens(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sent {
    pub offset: Offset,
    pub wall: WallTime,
    pub duplicate: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Received {
    pub messages: Vec<Leased>,
    /// The time of the receive.
    pub at: WallTime,
    pub visible_at: WallTime,
    /// Messages older than this have expired. The machine does not know send times, so the reader drops them.
    pub retention_cutoff: WallTime,
    /// Exhausted messages wait for their move.
    pub dead_letters_due: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leased {
    pub receipt: Receipt,
    pub receive_count: u32,
    pub first_received: WallTime,
}

/// Names one delivery of a message. Its text form is 48 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Receipt {
    pub position: Position,
    pub nonce: u64,
}

/// The bits of a nonce that hold the message's index in its receive.
pub(crate) const NONCE_INDEX_MASK: u64 = 127;

const _: () = assert!(BATCH_MESSAGES_MAX as u64 <= NONCE_INDEX_MASK);

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { lane, offset } = self.position;
        let mut digits = [0; 48];
        digits[..16].copy_from_slice(&hex_digits(self.nonce.into())[16..]);
        digits[16..].copy_from_slice(&hex_digits(u128::from(lane.0) << 64 | u128::from(offset.0)));
        write_hex(f, &digits)
    }
}

impl FromStr for Receipt {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        if text.len() != 48 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ParseIdError);
        }
        let word = |at: usize| u64::from_str_radix(&text[at..at + 16], 16).map_err(|_| ParseIdError);
        let position = Position {
            lane: LaneId(word(16)?),
            offset: Offset(word(32)?),
        };
        Ok(Self {
            position,
            nonce: word(0)?,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum ReceiptError {
    #[error("the receipt has expired or was already settled")]
    Expired,
    #[error("the message was received again since")]
    Superseded,
    #[error("the message is no longer in the queue")]
    Gone,
    #[error("a message can stay in flight for at most 12 hours after its receive")]
    PastVisibilityLimit,
}
