//! Makes a queue *retry-only* while its deliveries fill the node's memory: it delivers no new messages.
//!
//! A backlog takes only disk, but each message takes memory once it is in flight, in backoff or a dead
//! letter. Nothing here is replicated. See `docs/adr/2026-12-31-retry-only-queues.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, QueueId};
use laneway_core::internal::RowKind;
use laneway_core::internal::controls::ControlOp;
use laneway_core::messages::Operation;
use laneway_core::partition::PartitionMachine;

use super::oldest::receive_parts;
use super::{ClaimAsk, Running};
use crate::driver::memory::Pressure;
use crate::memory::MemoryAccount;
use crate::memory::usage::PartitionUsage;

/// Under high pressure, one queue's deliveries may take this fraction of stored state.
const HIGH_DIVISOR: u64 = 4;

/// Under critical pressure, the queues divide this fraction of stored state among them.
const CRITICAL_DIVISOR: u64 = 32;

/// The lanes that one review looks at, over all queues.
const SCAN_LANES_MAX: usize = 16_384;

/// The lanes with a due retry that a review keeps for each queue.
const DUE_LANES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Backpressure {
    pub(super) usage: PartitionUsage,
    retry_only: BTreeMap<QueueId, Retries>,
}

#[derive(Debug, Default)]
struct Retries {
    /// Lanes that had a retry due at the last review, highest priority first.
    lanes: Vec<LaneId>,
    /// Where the next review continues. `None` is the first lane.
    next: Option<LaneId>,
}

impl Backpressure {
    pub(super) fn new(account: &MemoryAccount) -> Self {
        Self {
            usage: PartitionUsage::new(account),
            retry_only: BTreeMap::new(),
        }
    }
}

impl Running {
    /// A follower only keeps track, because its leader may have more memory.
    pub(super) fn is_retry_only(&self, queue: QueueId) -> bool {
        self.backpressure.retry_only.contains_key(&queue) && self.driver.is_leader()
    }

    /// Runs every second. It notices what other partitions added or freed, and finds the due retries.
    pub(super) fn review_backpressure(&mut self) {
        let pressure = self.driver.memory_pressure();
        let mut queues: BTreeSet<_> = self.backpressure.usage.queues().collect();
        queues.extend(self.backpressure.retry_only.keys());
        if pressure != Pressure::Low {
            queues.extend(self.machine.queue_ids());
            queues.extend(self.machine.messages().queues().map(|queue| queue.queue_id()));
        }
        for &queue in &queues {
            self.update_retry_only(queue, pressure);
        }
        let retry_only: Vec<_> = self.backpressure.retry_only.keys().copied().collect();
        for &queue in &retry_only {
            self.find_retries(queue, SCAN_LANES_MAX.div_ceil(retry_only.len()));
            self.touch_queue(queue);
        }
        *self.handle.retry_only.lock() = retry_only;
        if !queues.is_empty() {
            self.publish_ready();
        }
    }

    pub(super) fn update_retry_only(&mut self, queue: QueueId, pressure: Pressure) {
        if self.fills_memory(queue, pressure) {
            self.backpressure.retry_only.entry(queue).or_default();
        } else if self.backpressure.retry_only.remove(&queue).is_some() {
            self.touch_queue(queue);
        }
    }

    /// Shares are of what is stored and not of the limit, because the full node may be a smaller follower.
    fn fills_memory(&mut self, queue: QueueId, pressure: Pressure) -> bool {
        let usage = &mut self.backpressure.usage;
        if pressure == Pressure::Low {
            usage.set_queue(queue, 0);
            return false;
        }
        let bytes = usage.set_queue(queue, self.machine.delivery_bytes(queue));
        let account = &self.context.memory;
        let stored = account.stored_bytes();
        if pressure == Pressure::High {
            return bytes > stored / HIGH_DIVISOR;
        }
        // Successful acks leave responses, which belong to no queue and expire by themselves.
        bytes > stored / CRITICAL_DIVISOR / usage.queues_on_node().max(1)
            || account.stored_bytes_of(RowKind::KeptResponses) > stored / HIGH_DIVISOR
    }

    fn find_retries(&mut self, queue: QueueId, scan_max: usize) {
        let machine = &self.machine;
        let retries = self.backpressure.retry_only.entry(queue).or_default();
        let mut candidates = machine.retry_candidates(queue, retries.next.unwrap_or(LaneId(0)));
        let scanned = candidates.by_ref().take(scan_max);
        let due = scanned.filter(|lane| machine.has_retry_due(queue, *lane, None));
        retries.lanes = due.take(DUE_LANES_MAX).collect();
        retries.next = candidates.next();
        retries
            .lanes
            .sort_by_cached_key(|lane| Reverse(priority(machine, *lane)));
    }

    /// The lanes of a retry-only queue that can deliver now.
    pub(super) fn retry_lanes(&self, queue: QueueId, group: Option<&str>) -> impl Iterator<Item = LaneId> {
        let retries = self.backpressure.retry_only.get(&queue).into_iter();
        let lanes = retries.flat_map(|retries| &retries.lanes).copied();
        lanes.filter(move |lane| self.machine.has_retry_due(queue, *lane, group))
    }

    /// The highest priority that a receive would get now, or `None` if it would get nothing.
    #[doc(hidden)]
    pub fn top_priority(&self, queue: QueueId) -> Option<u8> {
        if self.is_retry_only(queue) {
            priority(&self.machine, self.retry_lanes(queue, None).next()?)
        } else {
            self.machine.messages().top_priority(queue)
        }
    }

    /// The one lane that a claim on a retry-only queue may take. `named` is the lane that it asks for.
    pub(super) fn choose_retry_lane(&mut self, ask: &ClaimAsk, named: Option<LaneId>) -> Option<LaneId> {
        if named.is_some() {
            return named.filter(|lane| self.machine.has_retry_due(ask.queue, *lane, Some(&ask.group)));
        }
        let lanes = &mut self.backpressure.retry_only.get_mut(&ask.queue)?.lanes;
        let is_due = |lane: &LaneId| self.machine.has_retry_due(ask.queue, *lane, Some(&ask.group));
        let at = lanes.iter().position(is_due)?;
        // The next claim of the same entry must get another lane.
        lanes.rotate_left(at + 1);
        lanes.last().copied()
    }

    /// Limits a receive on a retry-only queue to the retries. Returns the number of lanes that it names.
    pub(super) fn choose_retries(&self, queue: QueueId, operation: &mut Operation) -> usize {
        let Some((receive, grant, worker)) = receive_parts(operation) else {
            return 0;
        };
        let lanes: Vec<_> = self.retry_lanes(queue, None).collect();
        let count = lanes.len();
        if self.handle.is_at_level_6.load(Ordering::Relaxed) {
            *operation = Operation::Control(ControlOp::ReceiveRetries(*receive, grant, worker, lanes));
        } else {
            // Below feature level 6 the lanes take turns, so new messages pass until a retry has its turn.
            receive.messages_max = receive.messages_max.min(u32::try_from(count).unwrap_or(u32::MAX));
        }
        count
    }
}

/// `None` for a lane of a lane queue.
fn priority(machine: &PartitionMachine, lane: LaneId) -> Option<u8> {
    Some(machine.messages().live_lane(lane)?.name.priority_and_key().0)
}
