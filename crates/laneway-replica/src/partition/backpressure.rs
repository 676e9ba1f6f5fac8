//! Makes a queue *retry-only* while its deliveries fill the node's memory: its only new messages are
//! probes (`probes.rs`).
//!
//! A backlog takes only disk, but each message takes memory once it is in flight, in backoff or a dead
//! letter. Nothing here is replicated. See `docs/adr/2026-12-31-retry-only-queues.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use laneway_core::command::{Claim, Command};
use laneway_core::ids::{LaneId, QueueId};
use laneway_core::memory::Owner;
use laneway_core::messages::ReceivePlan;
use laneway_core::messages::controls::LaneChoice;
use laneway_core::partition::PartitionMachine;
use tokio::time::Instant;

use super::probes::{Probes, acked_queues};
use super::{ClaimAsk, Running};
use crate::memory::MemoryAccount;
use crate::memory::policy::{Deliveries, Fullness, Level, Usage};
use crate::memory::usage::PartitionUsage;

/// From [`Level::Tight`] on, probes may add only this fraction of stored state.
const PROBE_ROOM_DIVISOR: u64 = 256;

/// The lanes that one review looks at, over all queues.
const SCAN_LANES_MAX: usize = 16_384;

/// The lanes with a due retry that a review keeps for each queue.
const DUE_LANES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Backpressure {
    pub(super) usage: PartitionUsage,
    retry_only: BTreeMap<QueueId, Retries>,
}

#[derive(Debug)]
struct Retries {
    probes: Probes,
    /// The size of the queue's deliveries at which its probes have no more room.
    bytes_max: u64,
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
        self.backpressure.usage.set_owners(self.machine.memory_by_owner());
        let fullness = self.driver.fullness();
        let mut queues: BTreeSet<_> = self.backpressure.usage.queues().collect();
        queues.extend(self.backpressure.retry_only.keys());
        if fullness.level >= Level::High {
            queues.extend(self.machine.queue_ids());
            queues.extend(self.machine.messages().queues().map(|queue| queue.queue_id()));
        }
        for &queue in &queues {
            self.update_retry_only(queue, fullness);
        }
        for retries in self.backpressure.retry_only.values_mut() {
            retries.probes.tick(Instant::now());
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

    pub(super) fn update_retry_only(&mut self, queue: QueueId, fullness: Fullness) {
        let own = if fullness.level < Level::High {
            0
        } else {
            self.machine.delivery_bytes(queue)
        };
        let bytes = self.backpressure.usage.set_queue(queue, own);
        let usage = Usage {
            delivery_bytes: bytes,
            is_disk_low: self.handle.is_disk_low.load(Ordering::Relaxed),
            ..self.context.memory.usage_of(Some(Owner::Queue(queue)))
        };
        let deliveries = fullness.allowance(&usage).deliveries;
        if deliveries == Deliveries::Unlimited {
            if self.backpressure.retry_only.remove(&queue).is_some() {
                self.touch_queue(queue);
            }
            return;
        }
        let bytes_max = bytes + self.context.memory.stored_bytes() / PROBE_ROOM_DIVISOR;
        let entry = self.backpressure.retry_only.entry(queue);
        let retries = entry.or_insert_with(|| Retries {
            probes: Probes::new(Instant::now()),
            bytes_max,
            lanes: Vec::new(),
            next: None,
        });
        if fullness.level < Level::Tight {
            retries.bytes_max = bytes_max;
        }
        retries.probes.per_ack = match deliveries {
            Deliveries::TimedProbes => 0,
            _ if bytes >= retries.bytes_max => 1,
            _ => 2,
        };
    }

    /// Call before applying `command`.
    pub(super) fn earn_probes(&mut self, command: &Command) {
        if self.backpressure.retry_only.is_empty() || !self.driver.is_leader() {
            return;
        }
        for queue in acked_queues(&self.machine, command) {
            if let Some(retries) = self.backpressure.retry_only.get_mut(&queue) {
                let was_stopped = retries.probes.available() == 0;
                retries.probes.on_ack(Instant::now());
                if was_stopped {
                    self.touch_queue(queue);
                }
            }
        }
    }

    /// How many new messages the queue may deliver now.
    pub(super) fn allowance(&self, queue: QueueId) -> u32 {
        let retries = self
            .backpressure
            .retry_only
            .get(&queue)
            .filter(|_| self.driver.is_leader());
        retries.map_or(u32::MAX, |retries| retries.probes.available())
    }

    fn take_probes(&mut self, queue: QueueId, wanted: u32) -> u32 {
        let retries = self.backpressure.retry_only.get_mut(&queue);
        retries.map_or(wanted, |retries| retries.probes.take(wanted))
    }

    /// Limits a claim on a retry-only queue to its probes. Each lane takes one.
    pub(super) fn limit_to_probes(&mut self, claim: &mut Claim) {
        let ready = match claim.lane {
            Some(_) => 1,
            None => self.machine.ready_lanes(claim.queue, &claim.group).max(1),
        };
        let wanted = claim.lanes_max.min(u16::try_from(ready).unwrap_or(u16::MAX));
        claim.messages_max = claim.messages_max.min(self.allowance(claim.queue));
        claim.lanes_max = u16::try_from(self.take_probes(claim.queue, wanted.into())).unwrap_or(wanted);
    }

    fn find_retries(&mut self, queue: QueueId, scan_max: usize) {
        let machine = &self.machine;
        let Some(mut retries) = self.backpressure.retry_only.remove(&queue) else {
            return;
        };
        let mut candidates = machine.retry_candidates(queue, retries.next.unwrap_or(LaneId(0)));
        let scanned = candidates.by_ref().take(scan_max);
        let due = scanned.filter(|lane| self.has_retry_due(queue, *lane, None));
        retries.lanes = due.take(DUE_LANES_MAX).collect();
        retries.next = candidates.next();
        retries
            .lanes
            .sort_by_cached_key(|lane| Reverse(priority(machine, *lane)));
        self.backpressure.retry_only.insert(queue, retries);
    }

    fn has_retry_due(&self, queue: QueueId, lane: LaneId, group: Option<&str>) -> bool {
        self.machine.has_retry_due(queue, lane, group)
            || self.machine.messages().has_any_retry_due(queue, lane)
    }

    /// The lanes of a retry-only queue that can deliver now.
    pub(super) fn retry_lanes(&self, queue: QueueId, group: Option<&str>) -> impl Iterator<Item = LaneId> {
        let retries = self.backpressure.retry_only.get(&queue).into_iter();
        let lanes = retries.flat_map(|retries| &retries.lanes).copied();
        lanes.filter(move |lane| self.has_retry_due(queue, *lane, group))
    }

    /// The highest priority that a receive would get now, or `None` if it would get nothing.
    pub fn top_priority(&self, queue: QueueId) -> Option<u8> {
        if self.allowance(queue) == 0 {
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

    /// Limits a receive on a retry-only queue to its probes, or else to the retries. Returns the number of
    /// lanes that it names.
    pub(super) fn choose_retries(&mut self, queue: QueueId, plan: &mut ReceivePlan) -> usize {
        let receive = &mut plan.receive;
        let tables = self.machine.messages();
        let visible = tables
            .top_priority(queue)
            .map_or(0, |_| tables.counts(queue).visible);
        let wanted = receive
            .messages_max
            .min(u32::try_from(visible).unwrap_or(u32::MAX));
        if let probes @ 1.. = self.take_probes(queue, wanted) {
            receive.messages_max = probes;
            return 0;
        }
        let lanes: Vec<_> = self.retry_lanes(queue, None).collect();
        let count = lanes.len();
        plan.lanes = LaneChoice::AllRetries(lanes);
        count
    }
}

/// `None` for a lane of a lane queue.
fn priority(machine: &PartitionMachine, lane: LaneId) -> Option<u8> {
    Some(machine.messages().live_lane(lane)?.name.priority_and_key().0)
}
