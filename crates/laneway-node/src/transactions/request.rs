//! What a transaction asks for besides acks and pushes on lanes, and what it returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::BundleId;
use laneway_core::reply::AckedItem;
use laneway_core::settings::{GroupStart, QueueRow};
use laneway_core::state::{CursorMove, Kind, Operation, Record, Verdict};
use laneway_core::time::WallTime;
use laneway_storage::{Buffer, codec};
use serde::{Deserialize, Serialize};

use crate::api::{PushReply, Rollback};
use crate::messages::SentMessage;
use crate::messages::transaction::{MessageOp, MessageRollback};

/// The rest of a transaction whose acks and pushes are in a [`crate::TransactRequest`].
#[derive(Clone, Debug, Default)]
pub struct StateRequest {
    pub operations: Vec<StateOp>,
    /// A move that settles the next messages comes with the transaction id of the last one.
    pub moves: Vec<(CursorMove, Option<Arc<str>>)>,
    /// The groups of moves, each with its start if it is new. They are registered once the request is valid.
    pub groups: Vec<(QueueRow, String, GroupStart)>,
    /// Acks and sends of message queues.
    pub messages: Vec<MessageOp>,
    /// How many bytes of [`Fetch::IfRoom`] values each partition reads.
    pub room: u64,
    /// A duplicate push is skipped, and does not roll the transaction back.
    pub drops_duplicates: bool,
    /// Its pushes are encrypted even if their queues are not.
    pub encrypts: bool,
    /// It stores the outcome of consumed work, so it may use the reserves of a transaction that acks.
    pub is_draining: bool,
}

impl StateRequest {
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.moves.is_empty() && self.messages.is_empty()
    }

    /// Whether it acks on a message queue, or settles the input of a stream.
    pub(crate) fn has_acks(&self) -> bool {
        let mut moves = self.moves.iter();
        !self.messages.iter().all(MessageOp::is_send)
            || moves.any(|(cursor_move, _)| matches!(cursor_move, CursorMove::Settle { .. }))
    }

    pub(crate) fn fires_timers(&self) -> bool {
        let is_timer = |op: &StateOp| op.operation.key.kind() == Kind::Timer;
        self.drops_duplicates && self.operations.iter().all(is_timer)
    }
}

/// An operation on a KV entry, a lock, a timer or stream state.
#[derive(Clone, Debug)]
pub struct StateOp {
    pub(crate) operation: Operation,
    /// The value that it writes.
    pub(crate) frame: Bytes,
    pub(crate) fetch: Fetch,
}

impl StateOp {
    /// If `action` writes a frame, `value` is its content, and the range that the action names is ignored.
    pub fn new(mut operation: Operation, value: &[u8], fetch: Fetch) -> Self {
        let mut frame = Buffer::with_capacity(0);
        if operation.action.frame_mut().is_some() {
            frame.set_capacity(codec::FRAME_HEADER_BYTES + value.len());
            frame.put(|mut out| codec::push_frame(&mut out, "", None, None, value));
        }
        Self {
            operation,
            frame: frame.into(),
            fetch,
        }
    }

    pub fn operation(&self) -> &Operation {
        &self.operation
    }
}

/// Which stored values the leader reads for a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fetch {
    Nothing,
    Always,
    /// Only if the operation's condition failed.
    IfRefused,
    /// Until the request's room is used up.
    IfRoom,
    /// A timer's message without its payload.
    TimerHeader,
}

/// A record with what the leader read for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Found {
    pub record: Arc<Record>,
    /// When it expires or is due.
    pub deadline: Option<WallTime>,
    /// The stamp and content of its frame. `None` if it has no frame, or that was not read.
    pub stored: Option<(WallTime, Bytes)>,
}

impl Found {
    /// About what it adds to a response.
    pub fn bytes(&self) -> u64 {
        let value = self.stored.as_ref().map_or(0, |(_, value)| value.len());
        (self.record.key.as_str().len() + value) as u64
    }
}

/// The result of one [`StateOp`].
#[derive(Clone, Debug)]
pub struct StateResult {
    pub verdict: Verdict,
    pub found: Vec<Found>,
}

#[derive(Debug)]
pub struct Transacted {
    pub id: BundleId,
    pub outcome: Result<Committed, Aborted>,
}

/// Each list is in request order.
#[derive(Debug)]
pub struct Committed {
    pub acks: Vec<AckedItem>,
    pub pushes: Vec<PushReply>,
    pub results: Vec<StateResult>,
    /// How many messages each cursor move settled.
    pub settled: Vec<u64>,
    /// By index in [`StateRequest::messages`]. A send is missing if its queue was deleted during the commit.
    pub sent: BTreeMap<usize, SentMessage>,
}

/// Why a transaction changed nothing.
#[derive(Debug)]
pub enum Aborted {
    Lanes(Rollback),
    /// The required operation with this index failed.
    Precondition(usize, StateResult),
    /// The cursor move with this index has no live lease, or does not fit its lane.
    Move(usize),
    /// The lane of some stream state does not exist.
    LaneUnknown,
    /// With the index in [`StateRequest::messages`].
    Message(usize, MessageRollback),
}
