//! Counts the messages that were sent and acknowledged through this node: in all, and for each queue until
//! the rollups take the counts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use laneway_core::ids::QueueId;
use laneway_core::messages::{MessageReply, Operation, SettleAction};
use laneway_replica::clock::Clock;
use parking_lot::Mutex;

use super::{Messages, QueueRef};

pub(crate) const INTERVAL_US: u64 = 30_000_000;
const INTERVALS_MAX: usize = 4;

/// Queues in one interval.
const QUEUES_MAX: usize = 1_000;

/// An interval's number since 1970, and the messages sent and acknowledged in it.
pub(crate) type IntervalCount = (u64, u64, u64);

type CountsByQueue = BTreeMap<QueueId, (u64, u64)>;

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) sent: AtomicU64,
    pub(crate) acknowledged: AtomicU64,
    pub(crate) logs_left_out: AtomicU64,
    intervals: Mutex<BTreeMap<u64, CountsByQueue>>,
}

impl Traffic {
    pub(super) fn take(&self) -> BTreeMap<u64, CountsByQueue> {
        std::mem::take(&mut self.intervals.lock())
    }
}

impl Messages {
    /// The messages that were sent through this node, without duplicates.
    pub fn sent_total(&self) -> u64 {
        self.traffic.sent.load(Relaxed)
    }

    /// The messages that were acknowledged through this node.
    pub fn acknowledged_total(&self) -> u64 {
        self.traffic.acknowledged.load(Relaxed)
    }

    /// The logs of jobs that came through this node and could not be stored.
    pub fn logs_left_out_total(&self) -> u64 {
        self.traffic.logs_left_out.load(Relaxed)
    }

    pub(super) fn count_reply(&self, queue: QueueId, operation: &Operation, reply: &MessageReply) {
        match (operation.as_settle(), reply) {
            (_, MessageReply::Sent(sent)) => {
                self.count_traffic(queue, sent.iter().filter(|sent| !sent.duplicate).count(), 0);
            }
            (Some(settle), MessageReply::Settled { results, .. }) => {
                let settled = settle.receipts.iter().zip(results);
                let acks =
                    settled.filter(|((_, action), result)| *action == SettleAction::Ack && result.is_ok());
                self.count_traffic(queue, 0, acks.count());
            }
            _ => {}
        }
    }

    pub(crate) fn count_named(&self, queue: &QueueRef, sent: usize, acknowledged: usize) {
        if let Ok(queue) = self.find(queue) {
            self.count_traffic(queue.queue_id(), sent, acknowledged);
        }
    }

    fn count_traffic(&self, queue: QueueId, sent: usize, acknowledged: usize) {
        let (sent, acknowledged) = (sent as u64, acknowledged as u64);
        self.traffic.sent.fetch_add(sent, Relaxed);
        self.traffic.acknowledged.fetch_add(acknowledged, Relaxed);
        let interval = self.replicas.clock.wall_us() / INTERVAL_US;
        let mut intervals = self.traffic.intervals.lock();
        let counts = intervals.entry(interval).or_default();
        if counts.len() < QUEUES_MAX || counts.contains_key(&queue) {
            let count = counts.entry(queue).or_default();
            *count = (count.0 + sent, count.1 + acknowledged);
        }
        if intervals.len() > INTERVALS_MAX {
            intervals.pop_first();
        }
    }
}
