//! Transactions and the state store: KV entries, locks, timers and stream state. Every change is a
//! transaction, which may also ack and send on both kinds of queue.

mod firing;
pub(crate) mod leader;
pub(crate) mod listing;
mod overdue;
pub(crate) mod part;
pub(crate) mod running;
mod sizes;
pub(crate) mod streams;
pub(crate) mod traces;
pub(crate) mod transact;
mod turns;
mod values;
pub(crate) mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use laneway_core::command::Block;
use laneway_core::ids::{BundleId, LaneId, MessageId, Offset};
use laneway_core::internal::state::{
    Action, CursorMove, Key, Kind, Operation, Record, TimerMessage, Verdict,
};
use laneway_core::reply::AckedItem;
use laneway_core::settings::GroupStart;
use laneway_core::time::WallTime;
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::{PushItem, PushReply, QUEUE_MODE_GROUP, RequestError, Rollback, TransactRequest};
use crate::background::{Runner, Task};
use crate::budget;
use crate::encryption::is_sealed;
use crate::lanes::Lanes;
use crate::lanes::annotations::Annotations;
use crate::messages::Messages;
use crate::messages::outgoing::Accepted;
use crate::messages::transaction::{MessageOp, MessageRollback};
use crate::routing::unreadable;

/// The KV namespace of the progress of schedules. It sorts before every namespace that a client can name.
pub(crate) const SCHEDULES_NAMESPACE: &str = ".schedules";

type Response<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// Runs transactions, and owns what the state store keeps per node.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) lanes: Arc<Lanes>,
    messages: Arc<Messages>,
    turns: turns::Turns,
    wait_room: wait::WaitRoom,
    running: running::RunningTransactions,
    timers_fired: AtomicU64,
    timers_postponed: AtomicU64,
}

impl State {
    pub(crate) fn new(lanes: Arc<Lanes>, messages: Arc<Messages>) -> Self {
        Self {
            wait_room: wait::WaitRoom::new(lanes.replicas.memory()),
            lanes,
            messages,
            turns: turns::Turns::default(),
            running: running::RunningTransactions::default(),
            timers_fired: AtomicU64::new(0),
            timers_postponed: AtomicU64::new(0),
        }
    }

    /// Starts the background tasks that finish abandoned transactions and fire timers.
    pub(crate) fn spawn_tasks(self: &Arc<Self>, runner: &Runner) {
        let replicas = &self.lanes.replicas;
        runner.on_partition_leaders(Task::Transactions, replicas, self, |state, partition| {
            Box::pin(overdue::finish_overdue_transactions(state, partition))
        });
        runner.on_partition_leaders(Task::Timers, replicas, self, |state, partition| {
            Box::pin(firing::fire_timers(state, partition))
        });
    }
}

#[derive(Clone, Debug, Default)]
pub struct StateRequest {
    pub operations: Vec<StateOp>,
    /// A move that settles the next messages comes with the transaction id of the last one.
    pub moves: Vec<(CursorMove, Option<Arc<str>>)>,
    /// Acks and sends of message queues. They need feature level 4.
    pub messages: Vec<MessageOp>,
    /// How many bytes of [`Fetch::IfRoom`] values each partition reads.
    pub room: u64,
    pub drops_duplicates: bool,
    /// Its pushes are encrypted even if their queues are not.
    pub encrypts: bool,
    /// It stores the outcome of consumed work, so a full node admits it like a transaction that acks.
    pub is_draining: bool,
}

impl StateRequest {
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.moves.is_empty() && self.messages.is_empty()
    }

    /// Whether it acks on a message queue, or settles the input of a stream.
    fn has_acks(&self) -> bool {
        let mut moves = self.moves.iter();
        !self.messages.iter().all(MessageOp::is_send)
            || moves.any(|(cursor_move, _)| matches!(cursor_move, CursorMove::Settle { .. }))
    }

    fn fires_timers(&self) -> bool {
        let is_timer = |op: &StateOp| op.operation.key.kind() == Kind::Timer;
        self.drops_duplicates && self.operations.iter().all(is_timer)
    }
}

#[derive(Clone, Debug)]
pub struct StateOp {
    pub(in crate::state) operation: Operation,
    /// The value that it writes.
    pub(in crate::state) frame: Bytes,
    pub(in crate::state) fetch: Fetch,
}

impl StateOp {
    /// If `action` writes a frame, `value` is its content, and the range that the action names is ignored.
    pub fn new(mut operation: Operation, value: &[u8], fetch: Fetch) -> Self {
        let mut frame = BytesMut::new();
        if operation.action.frame_mut().is_some() {
            codec::push_frame(&mut frame, "", None, None, value);
        }
        Self {
            operation,
            frame: frame.freeze(),
            fetch,
        }
    }

    pub fn operation(&self) -> &Operation {
        &self.operation
    }

    /// What it adds to the `storedBytes` quota if its key is new.
    fn stored_bytes(&self) -> u64 {
        let Operation { key, action, .. } = &self.operation;
        let may_create = matches!(
            action,
            Action::Put { .. }
                | Action::Incr { .. }
                | Action::Schedule { .. }
                | Action::Acquire { .. }
                | Action::AcquireCounted { .. }
        );
        // The schedules of all projects keep their progress here, and one project's quota must not stop them.
        if may_create && key.scope() != SCHEDULES_NAMESPACE {
            key.weight() + self.frame.len() as u64
        } else {
            0
        }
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
    pub sent: BTreeMap<usize, Accepted>,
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

/// See [`crate::Node::state`]. Its callers validate names and sizes.
#[derive(Clone, Copy, Debug)]
pub struct StateStore<'a>(pub(crate) &'a State);

impl<'a> StateStore<'a> {
    /// Fails until the cluster has the feature level that `action` needs.
    pub fn require(self, action: &'static str) -> Response<'a, ()> {
        Box::pin(
            self.0
                .lanes
                .router
                .require_level(FeatureLevel::RELEASE_0_3, action),
        )
    }

    /// [`crate::Node::transact`], together with operations on the state store. Reads are linearizable.
    ///
    /// After an unknown outcome it finds out what happened, so `OutcomeUnknown` means that this failed too.
    pub fn transact(self, request: &'a TransactRequest, state: &'a StateRequest) -> Response<'a, Transacted> {
        Box::pin(async move {
            let (lanes, started) = (&self.0.lanes, Instant::now());
            if !state.messages.is_empty() {
                let action = "a transaction with a message queue";
                Box::pin(lanes.router.require_level(FeatureLevel::RELEASE_0_4, action)).await?;
            } else if !state.is_empty() {
                self.require("a request with KV, locks, timers, positions or streams")
                    .await?;
            }
            let _reserved = if state.fires_timers() {
                lanes.quotas.admit_timers(&request.pushes).await?
            } else {
                let bytes = state.operations.iter().map(StateOp::stored_bytes).sum();
                let has_acks = !request.acks.is_empty() || state.has_acks();
                lanes
                    .quotas
                    .admit_transaction(&request.pushes, bytes, has_acks)
                    .await?
            };
            let partitions = u64::from(lanes.router.slots().count());
            let has_acks = !request.acks.is_empty() || !state.messages.iter().all(MessageOp::is_send);
            let bytes = state.bytes_to_reserve(partitions, has_acks);
            let grant = budget::reserve_exactly(bytes).await?;
            let mut transacted = self.0.transact_with_state(request, state).await?;
            if let Ok(Committed {
                acks, results, sent, ..
            }) = &mut transacted.outcome
            {
                if sent.values().any(Accepted::is_duplicate_job) {
                    Box::pin(self.0.messages.confirm_duplicates(sent.values_mut().collect())).await;
                }
                if !state.messages.is_empty() {
                    self.0
                        .messages
                        .record_commit(&state.messages, sent, started.elapsed());
                }
                let found = results.iter().flat_map(|result| &result.found);
                grant.keep(found.map(Found::bytes).sum());
                if lanes.replicas.settings.spans.is_some() {
                    lanes
                        .trace_dead_letters(&request.acks, |at| acks[at] == AckedItem::DeadLettered)
                        .await;
                }
            }
            Ok(transacted)
        })
    }

    /// The operation that schedules `message`, and the id that the message will have.
    pub fn schedule(
        self,
        message: PushItem,
        timer_key: &str,
        delay_ms: u64,
    ) -> Result<(StateOp, MessageId), RequestError> {
        let (
            lanes,
            PushItem {
                queue,
                lane,
                transaction_id,
                producer,
                mut payload,
                ..
            },
        ) = (&self.0.lanes, message);
        lanes.check_names(&queue, &[&lane, QUEUE_MODE_GROUP])?;
        lanes.check_transaction_id(&transaction_id)?;
        if lanes
            .known_queue(&queue)
            .is_some_and(|row| row.settings.encryption_enabled)
        {
            payload = lanes.keyring.seal(&queue, &payload)?;
        }
        let id = self.random_id();
        let producer = Annotations {
            id: Some(id),
            ..Annotations::read(producer.as_deref())
        }
        .write();
        let message = TimerMessage::Push {
            lane: lane.to_string(),
            transaction_id: transaction_id.to_string(),
            producer: producer.as_deref().map(str::to_owned),
            payload,
        };
        let operation = Operation {
            key: Key::new(Kind::Timer, &queue, timer_key),
            action: Action::Schedule {
                frame: Block::default(),
                delay_ms,
            },
            required: false,
        };
        Ok((
            StateOp::new(operation, &codec::encode(&message), Fetch::Nothing),
            id,
        ))
    }

    /// The message of a timer whose frame was read, decrypted.
    pub fn timer_message(self, timer: &Found) -> Result<PushItem, RequestError> {
        Ok(self.open_timer(timer)?.0)
    }

    /// The same, and whether it was encrypted.
    fn open_timer(self, timer: &Found) -> Result<(PushItem, bool), RequestError> {
        let stored = timer.stored.as_ref().map_or(&[][..], |(_, stored)| stored);
        let TimerMessage::Push {
            lane,
            transaction_id,
            producer,
            mut payload,
        } = codec::decode(stored).map_err(|error| unreadable(&error))?;
        let was_encrypted = is_sealed(&payload);
        self.0.lanes.keyring.open_payload(&mut payload)?;
        let message = PushItem {
            queue: timer.record.key.scope().into(),
            lane: lane.into(),
            transaction_id: transaction_id.into(),
            trace_id: None,
            producer: producer.map(Arc::from),
            payload,
        };
        Ok((message, was_encrypted))
    }

    /// The move that sets a group's cursor, or `None` if there is no such queue. Registers the group if it is
    /// new.
    pub fn position(
        self,
        queue: &'a str,
        lane: &'a str,
        group: &'a str,
        start: GroupStart,
        offset: Offset,
    ) -> Response<'a, Option<CursorMove>> {
        Box::pin(async move {
            self.require("setting positions").await?;
            if self.0.lanes.known_queue(queue).is_none() {
                self.0.lanes.router.catalog_up_to_date().await?;
            }
            let Some(row) = self.0.lanes.known_queue(queue) else {
                return Ok(None);
            };
            self.0.lanes.ensure_group(&row, group, start).await?;
            let (lane, group) = (lane.to_owned(), group.to_owned());
            Ok(Some(CursorMove::Seek {
                queue: row.id,
                lane,
                group,
                offset,
            }))
        })
    }

    fn now(self) -> WallTime {
        WallTime(self.0.lanes.replicas.clock.wall_us())
    }

    /// A UUIDv7 whose other bits are random.
    fn random_id(self) -> MessageId {
        let lane = LaneId(rand::random::<u64>() >> 30);
        MessageId::new(self.now(), lane, Offset(rand::random()))
    }
}

impl Found {
    /// About what it adds to a response.
    pub fn bytes(&self) -> u64 {
        let value = self.stored.as_ref().map_or(0, |(_, value)| value.len());
        (self.record.key.as_str().len() + value) as u64
    }
}
