//! Sticky sends: a gateway puts the messages that may go anywhere into one slot at a time, so that they share
//! log entries. It prefers the partitions that it leads, while those have room.
//!
//! The time on one slot is a turn. The next turn is planned in the background, so no send waits for that.
//! Slots are named by their index within the queue, which [`Queue::hashed_slot`] takes.

pub(crate) mod room;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::time::{Instant, timeout};

use self::room::{MeasureRoom, Room, in_flight_share};
use super::idempotency::sticky_prefix;
use super::outgoing::Outgoing;
use super::{Messages, Queue, QueueRef};
use crate::routing::liveness::Health;

/// The slots of a standard queue.
const SLOT_COUNT: u8 = 64;

const TURN_MAX: Duration = Duration::from_secs(1);

/// A gateway moves to another slot after so many messages.
const RUN_MESSAGES_MAX: u64 = 1_000;

/// A large message counts once more for each of these.
const MESSAGE_BYTES: usize = 4_096;

/// A remote leader that has missed a ping gets no more sticky sends, long before it counts as down.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The sends to further queues scatter, until idle queues are forgotten.
const QUEUES_MAX: usize = 4_096;
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The current turn of each queue that this gateway sends to.
#[derive(Debug, Default)]
pub(super) struct Turns {
    queues: BTreeMap<QueueId, Arc<Mutex<Turn>>>,
    pruned_at: Option<Instant>,
}

#[derive(Debug)]
struct Turn {
    plan: Plan,
    ends_at: Instant,
    /// The messages since the slot last changed.
    run: u64,
    next: Option<Plan>,
    is_planning: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Plan {
    index: u8,
    messages_left: u64,
}

impl Turns {
    fn of(
        &mut self,
        queue: QueueId,
        now: Instant,
        first: impl FnOnce() -> Option<Plan>,
    ) -> Option<Arc<Mutex<Turn>>> {
        if self.pruned_at.is_none_or(|at| now >= at + IDLE_MAX) {
            self.pruned_at = Some(now);
            self.queues.retain(|_, turn| now < turn.lock().ends_at + IDLE_MAX);
        }
        if self.queues.len() < QUEUES_MAX && !self.queues.contains_key(&queue) {
            let turn = Turn {
                plan: Plan::default(),
                ends_at: now,
                run: 0,
                next: first(),
                is_planning: false,
            };
            self.queues.insert(queue, Arc::new(Mutex::new(turn)));
        }
        self.queues.get(&queue).cloned()
    }
}

impl Messages {
    /// How much of a turn these messages use.
    pub fn send_weight(batch: &[Outgoing]) -> u64 {
        batch
            .iter()
            .map(|it| 1 + (it.message.body.len() / MESSAGE_BYTES) as u64)
            .sum()
    }

    /// The prefix for the idempotency key of a client's next send, which is expected to have `weight`.
    pub fn key_prefix(&self, queue: &QueueRef, weight: u64) -> Option<String> {
        self.sticky_index(&self.local_queue(queue)?, weight)
            .map(sticky_prefix)
    }

    /// The slot for a send. `None` if the send should scatter.
    pub(super) fn sticky_index(&self, queue: &Arc<Queue>, weight: u64) -> Option<u8> {
        if queue.is_fifo() || queue.single_slot {
            return Some(0);
        }
        let now = Instant::now();
        let first = || Some(self.plan_turn(self.local_slot(queue)?, 0));
        let shared = self.turns.lock().of(queue.queue_id(), now, first)?;
        let mut turn = shared.lock();
        if turn.plan.messages_left == 0 || now >= turn.ends_at || !self.is_usable(queue, turn.plan.index) {
            let planned = turn.next.take().filter(|next| self.is_usable(queue, next.index));
            let plan = planned.or_else(|| Some(self.plan_turn(self.any_slot(queue)?, 0)))?;
            if plan.index != turn.plan.index {
                turn.run = 0;
            }
            turn.plan = plan;
            turn.ends_at = now + TURN_MAX;
            if !std::mem::replace(&mut turn.is_planning, true) {
                let kept = (turn.run < RUN_MESSAGES_MAX).then_some(plan.index);
                tokio::spawn(
                    self.clone()
                        .plan_next(Arc::clone(queue), kept, Arc::clone(&shared)),
                );
            }
        }
        turn.plan.messages_left = turn.plan.messages_left.saturating_sub(weight);
        turn.run += weight;
        Some(turn.plan.index)
    }

    /// Ends the queue's turn if it is in `partition`, where a send has failed.
    pub(super) fn leave_partition(&self, queue: &Queue, partition: PartitionId) {
        let Some(shared) = self.turns.lock().queues.get(&queue.queue_id()).cloned() else {
            return;
        };
        let mut turn = shared.lock();
        if self.partition_at(queue, turn.plan.index) == partition {
            turn.plan.messages_left = 0;
            turn.next = None;
        }
    }

    async fn plan_next(self, queue: Arc<Queue>, kept: Option<u8>, turn: Arc<Mutex<Turn>>) {
        let next = timeout(SILENCE_MAX, Box::pin(self.choose_next(&queue, kept))).await;
        let mut turn = turn.lock();
        turn.next = next.ok().flatten();
        turn.is_planning = false;
    }

    /// Prefers the slot `kept`, and then another local one. Only if both are filling up does it ask a peer.
    async fn choose_next(&self, queue: &Queue, kept: Option<u8>) -> Option<Plan> {
        if let Some(index) = kept.filter(|index| self.replicas.leads(self.partition_at(queue, *index)))
            && let Some(room) = self.room_at(queue, index).await
            && room.is_ample()
        {
            return Some(self.plan_turn(index, room.backlog));
        }
        let index = self.local_slot(queue).or_else(|| self.any_slot(queue))?;
        let room = self.room_at(queue, index).await?;
        if !room.is_ample()
            && let Some(other) = self.any_slot(queue)
            && let Some(other_room) = self.room_at(queue, other).await
            && other_room.far_exceeds(&room)
        {
            return Some(self.plan_turn(other, other_room.backlog));
        }
        Some(self.plan_turn(index, room.backlog))
    }

    /// Turns are shorter near the partition's share of the messages in flight, so that all reach it together.
    fn plan_turn(&self, index: u8, backlog: u64) -> Plan {
        let share = in_flight_share(&self.replicas);
        let messages = (share.abs_diff(backlog) / 4).max(share / 32);
        Plan {
            index,
            messages_left: messages.clamp(1, RUN_MESSAGES_MAX / 2),
        }
    }

    async fn room_at(&self, queue: &Queue, index: u8) -> Option<Room> {
        let router = &*self.router;
        let route = router.slots().route(queue.hashed_slot(index.into()));
        let request = MeasureRoom(queue.queue_id());
        router
            .at_route_with(router, Instant::now(), route, request)
            .await
            .ok()
    }

    fn local_slot(&self, queue: &Queue) -> Option<u8> {
        random_index(|index| {
            self.replicas.leads(self.partition_at(queue, index)) && self.is_usable(queue, index)
        })
    }

    fn any_slot(&self, queue: &Queue) -> Option<u8> {
        random_index(|index| self.is_usable(queue, index))
    }

    fn is_usable(&self, queue: &Queue, index: u8) -> bool {
        let partition = self.partition_at(queue, index);
        if self.replicas.leads(partition) {
            return !self.replicas.disk.is_low() && self.router.serves(partition);
        }
        let liveness = &self.router.liveness;
        self.router.leader_of(partition).is_some_and(|node| {
            liveness.answered_within(node, SILENCE_MAX)
                && matches!(liveness.health(node), Some(Health::Healthy | Health::NoArchive))
                && self.router.raft_id_of(node).is_some()
        })
    }

    fn partition_at(&self, queue: &Queue, index: u8) -> PartitionId {
        self.router.partition_of_slot(queue.hashed_slot(index.into()))
    }
}

fn random_index(is_wanted: impl Fn(u8) -> bool) -> Option<u8> {
    let mut indexes = Vec::from_iter(0..SLOT_COUNT);
    indexes.shuffle(&mut rand::rng());
    indexes.into_iter().find(|index| is_wanted(*index))
}
