//! Expires queues when `ctl dev advance` skips time, which the leader's countdown does not see.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::QueueId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{DELETIONS_PER_ROUND_MAX, Moment, Usage, expires_after};
use crate::access::Access;
use crate::messages::{Error, Messages};
use crate::routing::AtNode;

/// Asks a node of `laneway dev` for its [`IdleTimes`] at this offset of the clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListIdleTimes {
    offset_us: u64,
}

/// How long ago a node started and served each queue, with the skipped time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdleTimes {
    uptime: Duration,
    queues: BTreeMap<QueueId, Duration>,
}

impl Usage {
    fn idle_times(&self, ListIdleTimes { offset_us }: ListIdleTimes) -> IdleTimes {
        let since = |moment: Moment| {
            moment.at.elapsed() + Duration::from_micros(offset_us.saturating_sub(moment.offset_us))
        };
        let mut queues = BTreeMap::new();
        for (id, until) in &mut *self.used_until.lock() {
            // A long poll waits through the skipped time.
            if until.at > Instant::now() {
                until.offset_us = offset_us;
            }
            queues.insert(*id, since(*until));
        }
        IdleTimes {
            uptime: since(self.started),
            queues,
        }
    }
}

impl Messages {
    /// Deletes the queues that are past their `expiresAfter` on the moved clock, unless a node is down.
    pub(crate) async fn expire_after_advance(&self, access: &Access) -> Result<(), Error> {
        let request = ListIdleTimes {
            offset_us: self.usage.clock_offset_us.load(Ordering::Relaxed),
        };
        let Some(nodes) = self.ask_all_nodes(request, self.usage.idle_times(request)).await else {
            return Ok(());
        };
        let mut due: Vec<_> = self.catalog(|catalog| catalog.queues().cloned().collect());
        due.retain(|queue| {
            let unchanged = Duration::from_micros(self.now().0.saturating_sub(queue.updated.0));
            let unused = nodes
                .iter()
                .map(|node| *node.queues.get(&queue.queue_id()).unwrap_or(&node.uptime));
            expires_after(queue).is_some_and(|limit| unused.fold(unchanged, Duration::min) >= limit)
        });
        for queues in due.chunks(DELETIONS_PER_ROUND_MAX) {
            for (queue, counts) in queues.iter().zip(self.counts(queues).await?) {
                if counts.in_flight > 0 || self.is_needed(queue) {
                    self.usage.record(queue, Duration::ZERO);
                } else {
                    self.delete_unused(access, queue).await?;
                }
            }
        }
        Ok(())
    }
}

impl AtNode for ListIdleTimes {
    type Host = Messages;
    type Answer = IdleTimes;

    async fn run(self, messages: &Messages, _: u16) -> Result<IdleTimes, String> {
        Ok(messages.usage.idle_times(self))
    }
}
