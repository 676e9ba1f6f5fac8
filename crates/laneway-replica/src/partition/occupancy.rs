//! Tells other tasks which queues have nothing in this partition, so that a read of all partitions can skip
//! most actors.
//!
//! The actor updates it before it replies to a proposal or reports entries as applied. So after `read_index`
//! it is as linearizable as the machine. Whatever time alone could make ready counts as occupied.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::messages::controls::FencingToken;
use parking_lot::Mutex;

use super::Running;
use crate::position::At;
use crate::ready::{Consumer, ReadyKey};

#[derive(Debug, Default)]
pub struct Occupancy(pub(super) Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    /// `None` until the replica is loaded.
    applied: Option<At<CatalogVersion>>,
    /// Groups with ready lanes, and message queues with messages in any state or with a rate's debt.
    occupied: BTreeSet<ReadyKey>,
    fences: BTreeMap<QueueId, FencingToken>,
    /// Some lane of any queue is leased or delayed.
    has_lane_deadline: bool,
}

impl Occupancy {
    /// The fence of a message queue, if the queue has no message here and its rate has no debt.
    pub fn vacant(&self, queue: QueueId) -> Option<FencingToken> {
        let state = self.0.lock();
        (state.applied.is_some() && state.is_idle(&Consumer::Messages, Some(queue)))
            .then(|| state.fences.get(&queue).copied().unwrap_or_default())
    }

    /// The position and catalog version, if no query finds work until another entry is applied. A query is a
    /// consumer with its queue, or with `None` for all queues. State from before `index_min` proves nothing.
    pub fn idle(
        &self,
        queries: &[(Consumer, Option<QueueId>)],
        index_min: u64,
    ) -> Option<At<CatalogVersion>> {
        let state = self.0.lock();
        let is_idle = queries
            .iter()
            .all(|(consumer, queue)| state.is_idle(consumer, *queue));
        state
            .applied
            .clone()
            .filter(|at| is_idle && at.position.index >= index_min)
    }

    /// Whether a queue of either kind may have a lease here.
    pub fn may_have_leases(&self, queue: QueueId) -> bool {
        self.vacant(queue).is_none() || self.0.lock().has_lane_deadline
    }
}

impl State {
    fn is_idle(&self, consumer: &Consumer, queue: Option<QueueId>) -> bool {
        let key = |bound| ReadyKey {
            consumer: consumer.clone(),
            queue: queue.unwrap_or(QueueId(bound)),
        };
        match consumer {
            Consumer::Lane { .. } => false,
            Consumer::Group(_) if self.has_lane_deadline => false,
            _ => self.occupied.range(key(0)..=key(u64::MAX)).next().is_none(),
        }
    }

    pub(super) fn set_applied(&mut self, running: &Running) {
        let machine = &running.machine;
        self.has_lane_deadline = machine.next_lease_deadline().is_some() || machine.next_ripening().is_some();
        self.applied = Some(At {
            position: running.position(),
            answer: machine.catalog_version(),
        });
    }

    pub(super) fn update(&mut self, running: &Running, key: &ReadyKey, ready: usize) {
        let mut is_occupied = ready > 0;
        if key.consumer == Consumer::Messages {
            let tables = running.machine.messages();
            let controls = tables.control_state(key.queue);
            is_occupied |= tables.counts(key.queue).total() > 0;
            is_occupied |= controls.busy_until > running.machine.stamps().lease;
            if controls.fence == FencingToken::default() {
                self.fences.remove(&key.queue);
            } else {
                self.fences.insert(key.queue, controls.fence);
            }
        }
        if is_occupied {
            self.occupied.insert(key.clone());
        } else {
            self.occupied.remove(key);
        }
    }
}
