//! A transaction that uses the state store, at the leader of one partition.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::internal::state::{CursorMove, Extent, Key, MessagePart, Rejection, StatePart, StateReply};
use laneway_core::reply::{Refusal, Reply};
use laneway_replica::partition::{BundleAsk, PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::part::TransactPart;
use super::turns::Turn;
use super::values::Read;
use super::{Fetch, Found};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::push;
use crate::lanes::resolve::resolve;
use crate::routing::AtLeader;
use crate::state::State;

/// How long a participant waits for a held key. It holds keys elsewhere meanwhile, so this is what ends a
/// deadlock.
const PARTICIPANT_WAIT: Duration = Duration::from_millis(100);

/// The same if the transaction takes its partitions in order, and so cannot deadlock.
const IN_ORDER_WAIT: Duration = Duration::from_secs(1);

/// How often the first in line checks whether its key is free.
const POLL: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StateTransact {
    pub(in crate::state) lanes: TransactPart,
    pub(in crate::state) state: StatePart,
    pub(in crate::state) frames: Bytes,
    /// One for each operation.
    pub(in crate::state) fetches: Vec<Fetch>,
    /// One for each cursor move.
    pub(in crate::state) transaction_ids: Vec<Option<Arc<str>>>,
    pub(in crate::state) room: u64,
    /// The transaction holds no key in a later partition.
    pub(in crate::state) in_order: bool,
    /// Their frames follow those of the operations. They reach a peer in a [`MessageTransact`].
    #[serde(skip)]
    pub(in crate::state) messages: Vec<MessagePart>,
}

/// A [`StateTransact`] and its `messages`. Needs feature level 4.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MessageTransact(
    pub(in crate::state) StateTransact,
    pub(in crate::state) Vec<MessagePart>,
);

impl AtLeader<State> for MessageTransact {
    const WRITES: bool = true;
    type Answer = Answer;

    async fn run(self, state: &State, group: PartitionId) -> Result<Answer, RequestError> {
        let Self(request, messages) = self;
        state.messages.await_queues(group, &messages).await?;
        Box::pin(StateTransact { messages, ..request }.run(state, group)).await
    }
}

/// The machine's reply, and the records of all its results in order.
pub(in crate::state) type Answer = (At<Reply>, Result<Vec<Found>, RequestError>);

impl AtLeader<State> for StateTransact {
    const WRITES: bool = true;
    type Answer = Answer;

    async fn run(mut self, state: &State, group: PartitionId) -> Result<Answer, RequestError> {
        let lanes = &state.lanes;
        self.check_frames()?;
        if !self.frames.is_empty() {
            lanes.replicas.check_disk()?;
        }
        let partition = lanes.replicas.own_partition(group)?;
        let bundle = self.lanes.clone().resolve(&lanes.replicas, group).await?;
        push::check_bytes(bundle.bytes() + self.frames.len())?;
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
        let reply = self.in_turn(state, partition, &bundle).await?;
        let found = self.read_values(partition, &reply.answer).await;
        Ok((reply, found))
    }
}

impl StateTransact {
    /// Whether it needs no log entry.
    pub(in crate::state) fn is_read(&self) -> bool {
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

    /// Runs the transaction, and waits in line for a key that is held. Only a prepare lets others go first,
    /// because only it holds keys.
    async fn in_turn(
        &self,
        state: &State,
        partition: &Arc<PartitionHandle>,
        bundle: &BundleAsk,
    ) -> Result<At<Reply>, RequestError> {
        let is_participant = bundle
            .prepare
            .is_some_and(|(_, coordinator)| coordinator != partition.id);
        let wait = match (is_participant, self.in_order) {
            (true, false) => PARTICIPANT_WAIT,
            (true, true) => IN_ORDER_WAIT,
            (false, _) => Duration::from_millis(state.lanes.replicas.limits.leader_wait_ms),
        };
        let (deadline, turns) = (Instant::now() + wait, &state.turns);
        let keys = self.state.operations.iter().map(|operation| &operation.key);
        let mut awaited: Option<Key> = bundle.prepare.and_then(|_| turns.awaited(keys));
        let mut turn: Option<Turn> = None;
        loop {
            match awaited {
                Some(key) if turn.as_ref().is_none_or(|turn| turn.key != key) => {
                    drop(turn);
                    turn = timeout_at(deadline, turns.take(key)).await.ok();
                }
                Some(_) => sleep(POLL).await,
                None => {}
            }
            if Instant::now() >= deadline {
                return partition
                    .look_at(|_| Reply::Refused(Refusal::BundlePending))
                    .await;
            }
            match self.attempt(partition, bundle).await? {
                At {
                    answer: Reply::State(StateReply::Rejected(Rejection::Held(key))),
                    ..
                } => awaited = Some(key),
                reply => return Ok(reply),
            }
        }
    }

    async fn attempt(
        &self,
        partition: &Arc<PartitionHandle>,
        bundle: &BundleAsk,
    ) -> Result<At<Reply>, RequestError> {
        if self.is_read() {
            let part = self.state.clone();
            let read = move |running: &Running| running.machine.read_state(&part, running.now());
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
        let bundle = BundleAsk {
            prepare: bundle.prepare,
            leases: bundle.leases.clone(),
            acks: bundle.acks.clone(),
            pushes: bundle.pushes.clone(),
        };
        partition
            .ask_with_state(
                bundle,
                self.state.clone(),
                self.messages.clone(),
                self.frames.clone(),
                self.lanes.transaction_has_acks(),
            )
            .await
    }

    async fn read_values(
        &self,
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
        read.run(partition).await?.into_iter().collect()
    }
}
