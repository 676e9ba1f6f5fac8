//! Runs a part that may use the state store or message queues, at its partition's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::reply::{Refusal, Reply};
use laneway_core::state::{
    CursorMove, Extent, Key, KeyLookups, MessagePart, Operation, Rejection, StatePart, StateReply,
};
use laneway_replica::Replicas;
use laneway_replica::partition::{BundleAsk, PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::Transactions;
use super::key_waiters::Turn;
use super::lane_part::TransactPart;
use super::packed_keys;
use super::request::{Fetch, Found};
use super::values::Read;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::push;
use crate::lanes::resolve::resolve;
use crate::routing::AtLeader;

/// How long a participant waits for a held key. It holds keys elsewhere meanwhile, so this is what ends a
/// deadlock.
const PARTICIPANT_WAIT: Duration = Duration::from_millis(100);

/// The same if the transaction takes its partitions in order, and so cannot deadlock.
const IN_ORDER_WAIT: Duration = Duration::from_secs(1);

/// How often the first waiter checks whether its key is free.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A [`TransactPart`] together with state operations and cursor moves.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StateTransact {
    pub(super) lanes: TransactPart,
    pub(super) state: StatePart,
    /// The encoded values and messages, which the operations refer to by range.
    pub(super) frames: Bytes,
    /// One for each operation.
    pub(super) fetches: Vec<Fetch>,
    /// One for each cursor move.
    pub(super) transaction_ids: Vec<Option<Arc<str>>>,
    /// How many bytes of [`Fetch::IfRoom`] values to read.
    pub(super) room: u64,
    /// The transaction holds no key in a later partition.
    pub(super) in_order: bool,
    /// Their frames follow those of the operations. They reach a peer in a [`MessageTransact`].
    #[serde(skip)]
    pub(super) messages: Vec<MessagePart>,
}

/// A [`StateTransact`] and its `messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MessageTransact(pub(super) StateTransact, pub(super) Vec<MessagePart>);

impl AtLeader<Transactions> for MessageTransact {
    const WRITES: bool = true;
    type Answer = Answer;

    async fn run(self, transactions: &Transactions, group: PartitionId) -> Result<Answer, RequestError> {
        let Self(request, messages) = self;
        transactions.messages.await_queues(group, &messages).await?;
        Box::pin(StateTransact { messages, ..request }.run(transactions, group)).await
    }
}

/// The machine's reply, and the records of all its results in order.
pub(super) type Answer = (At<Reply>, Result<Vec<Found>, RequestError>);

impl AtLeader<Transactions> for StateTransact {
    const WRITES: bool = true;
    type Answer = Answer;

    async fn run(mut self, transactions: &Transactions, group: PartitionId) -> Result<Answer, RequestError> {
        let lanes = &transactions.lanes;
        self.check_frames()?;
        if !self.frames.is_empty() {
            self.lanes.check_disk(&lanes.replicas, self.frames.len())?;
        }
        let partition = lanes.replicas.own_partition(group)?;
        let ask = self.lanes.clone().resolve(&lanes.replicas, group).await?;
        push::check_bytes(ask.bytes() + self.frames.len())?;
        // A move names its last message by transaction id, and the state machine needs offsets.
        for (cursor_move, id) in self.state.moves.iter_mut().zip(&self.transaction_ids) {
            if let (
                CursorMove::Settle {
                    lane,
                    group,
                    lease,
                    extent: Extent::Next { last, .. },
                },
                Some(id),
            ) = (cursor_move, id)
            {
                let (group, ids) = (group.as_str().into(), [Arc::clone(id)]);
                let resolved = resolve(&lanes.replicas, partition, *lane, &group, Some(*lease), &ids).await?;
                *last = resolved.candidates.concat();
            }
        }
        let reply = self.run_when_keys_are_free(transactions, partition, &ask).await?;
        let found = self.read_values(&lanes.replicas, partition, &reply.answer).await;
        Ok((reply, found))
    }
}

impl StateTransact {
    /// A part with only these operations, which neither store nor load a value's frame.
    pub(crate) fn of_operations(operations: Vec<Operation>) -> Self {
        Self {
            lanes: TransactPart::default(),
            fetches: vec![Fetch::Nothing; operations.len()],
            state: StatePart {
                operations,
                ..StatePart::default()
            },
            frames: Bytes::new(),
            transaction_ids: Vec::new(),
            room: 0,
            in_order: false,
            messages: Vec::new(),
        }
    }

    /// Whether it needs no log entry.
    pub(super) fn is_read(&self) -> bool {
        let StatePart {
            operations, moves, ..
        } = &self.state;
        let uses_lanes = self.lanes.prepare.is_some() || !self.lanes.is_empty() || !moves.is_empty();
        !uses_lanes
            && self.messages.is_empty()
            && operations.iter().all(|operation| operation.action.is_read())
    }

    /// The request may come from a peer, and every replica will parse its frames.
    fn check_frames(&mut self) -> Result<(), RequestError> {
        let (mut frames, mut at) = (codec::frames(&self.frames), 0);
        let mut blocks = self
            .state
            .operations
            .iter_mut()
            .filter_map(|operation| operation.action.frame_mut());
        let fit = blocks.all(|block| {
            let fits =
                block.at == at && matches!(frames.next(), Some(Ok(frame)) if frame.bytes == block.bytes);
            at = at.saturating_add(block.bytes);
            fits
        });
        let bytes = u32::try_from(self.frames.len()).unwrap_or(0);
        let fit = fit && self.messages.iter().all(|part| part.is_sound(bytes));
        let malformed = || {
            RequestError::of(
                ErrorClass::Internal,
                ErrorCode::Internal,
                "a peer sent malformed values",
            )
        };
        fit.then_some(()).ok_or_else(malformed)
    }

    /// Runs the part, and queues for any key that a prepared transaction holds. A prepare also queues behind
    /// earlier waiters for a key that is free, because it would hold that key and could starve them.
    async fn run_when_keys_are_free(
        &self,
        transactions: &Transactions,
        partition: &Arc<PartitionHandle>,
        ask: &BundleAsk,
    ) -> Result<At<Reply>, RequestError> {
        let is_participant = ask
            .prepare
            .is_some_and(|(_, coordinator)| coordinator != partition.id);
        let wait = match (is_participant, self.in_order) {
            (true, false) => PARTICIPANT_WAIT,
            (true, true) => IN_ORDER_WAIT,
            (false, _) => Duration::from_millis(transactions.lanes.replicas.limits.leader_wait_ms),
        };
        let deadline = Instant::now() + wait;
        let waiters = &transactions.key_waiters;
        let keys = self.state.operations.iter().map(|operation| &operation.key);
        let mut awaited: Option<Key> = ask.prepare.and_then(|_| waiters.first_contended(keys));
        let mut turn: Option<Turn> = None;
        let mut lookups = KeyLookups::default();
        loop {
            match awaited.take() {
                Some(key) if turn.as_ref().is_none_or(|turn| turn.key != key) => {
                    drop(turn);
                    turn = timeout_at(deadline, waiters.wait_for_turn(key)).await.ok();
                }
                Some(_) => sleep(POLL_INTERVAL).await,
                None => {}
            }
            if Instant::now() >= deadline {
                return partition
                    .look_at(|_| Reply::Refused(Refusal::BundlePending))
                    .await;
            }
            let At { position, answer } = self.attempt(partition, ask, &lookups).await?;
            match answer {
                Reply::State(StateReply::Rejected(Rejection::Held(key))) => awaited = Some(key),
                Reply::State(StateReply::Rejected(Rejection::Unsearched(places))) => {
                    lookups = Box::pin(packed_keys::search(partition, lookups, places)).await?;
                }
                Reply::State(StateReply::Rejected(Rejection::Packed(records))) => {
                    Box::pin(packed_keys::unpack(partition, records)).await?;
                }
                answer => return Ok(At { position, answer }),
            }
        }
    }

    async fn attempt(
        &self,
        partition: &Arc<PartitionHandle>,
        ask: &BundleAsk,
        lookups: &KeyLookups,
    ) -> Result<At<Reply>, RequestError> {
        if self.is_read() {
            let (part, lookups) = (self.state.clone(), lookups.clone());
            let read = move |running: &Running| running.machine.read_state(&part, &lookups, running.now());
            if let At {
                position,
                answer: Some(reply),
            } = partition.look_linear_at(read).await?
            {
                return Ok(At {
                    position,
                    answer: Reply::State(reply),
                });
            }
        }
        let ask = BundleAsk {
            prepare: ask.prepare,
            leases: ask.leases.clone(),
            acks: ask.acks.clone(),
            pushes: ask.pushes.clone(),
        };
        partition
            .ask_with_state(
                ask,
                self.state.clone(),
                self.messages.clone(),
                self.frames.clone(),
                lookups.clone(),
                self.lanes.transaction_has_acks(),
            )
            .await
    }

    async fn read_values(
        &self,
        replicas: &Replicas,
        partition: &PartitionHandle,
        reply: &Reply,
    ) -> Result<Vec<Found>, RequestError> {
        let Reply::State(StateReply::Evaluated { now, results, .. }) = reply else {
            return Ok(Vec::new());
        };
        let records = results.iter().zip(&self.fetches).flat_map(|(result, fetch)| {
            let fetch = match fetch {
                Fetch::IfRefused if result.verdict.is_applied() => Fetch::Nothing,
                fetch => *fetch,
            };
            result
                .records
                .iter()
                .map(move |record| (Arc::clone(record), fetch))
        });
        let read = Read {
            records: records.collect(),
            now: *now,
            room: self.room,
            frames: self.frames.clone(),
        };
        read.run_to_show(replicas, partition).await?.into_iter().collect()
    }
}
