//! Decides whether a queue with priorities waits for a partition that a survey has missed.
//!
//! Such a partition may hold a higher priority. An election or a split ends in a moment, so the dispatcher
//! grants nothing meanwhile. It goes on without a partition that has no quorum or stays away for longer.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::messages::Flag;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Dispatcher;
use crate::messages::{Messages, Queue};

/// A partition that no survey has missed for this long may have been back in between.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// The partitions that have not responded since a survey missed them. It outlasts a ledger.
#[derive(Debug, Default)]
pub(super) struct Outages(Mutex<BTreeMap<PartitionId, Outage>>);

#[derive(Debug)]
struct Outage {
    first_missed: Instant,
    last_missed: Instant,
}

impl Messages {
    /// Follows a survey of the partitions `asked`, and tells the ledger which one to wait for, if any.
    pub(super) fn record_outages(&self, dispatcher: &Dispatcher, queue: &Queue, asked: &[PartitionId]) {
        if !queue.has(Flag::Priorities) {
            return;
        }
        let (missed, has_messages) =
            dispatcher.with_ledger(|ledger| (ledger.unreported(), ledger.top_priority().is_some()));
        // An election among the remaining voters may take a second attempt.
        let wait_max = 2 * Duration::from_millis(self.replicas.limits.leader_wait_ms);
        let (mut outages, now) = (dispatcher.outages.0.lock(), Instant::now());
        outages.retain(|id, outage| {
            (missed.contains(id) || !asked.contains(id)) && now - outage.last_missed < FORGET_AFTER
        });
        let mut awaited = None;
        for id in missed {
            // The wait begins once it holds a message back, because no survey may follow otherwise.
            if !has_messages && !outages.contains_key(&id) {
                continue;
            }
            let outage = outages.entry(id).or_insert(Outage {
                first_missed: now,
                last_missed: now,
            });
            outage.last_missed = now;
            if now - outage.first_missed < wait_max && !self.router.is_down(id) {
                awaited = Some(id);
            }
        }
        drop(outages);
        dispatcher.with_ledger(|ledger| ledger.awaited = awaited);
    }
}
