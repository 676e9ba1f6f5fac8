//! Finds the lane queues that need a retention, because their settled messages fill a node's disk.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::settings::QueueRow;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Inspector;
use crate::background::{Runner, Task};
use crate::lanes::reports::queues::sums;

const INTERVAL: Duration = Duration::from_secs(30);

/// A measurement visits every lane. With millions, the interval grows to this many times its duration.
const INTERVAL_PER_DURATION: u32 = 200;

/// A history is large above one part in this many. So a node reports fewer queues than that.
const DISK_PARTS: u64 = 10;

/// A lane queue without retention, whose settled messages take over a tenth of a node's disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LargeHistory {
    id: QueueId,
    pub queue: String,
    pub node: u16,
    pub settled_bytes: u64,
    /// The node's stored messages plus its free space. Other files leave it no more than that.
    pub disk_bytes: u64,
}

impl Inspector {
    /// The large histories of [`Self::warnings`]. It asks no peer if every queue has a retention.
    pub fn large_histories(&self) -> BoxFuture<'_, Vec<LargeHistory>> {
        Box::pin(async move {
            if self.queues_without_retention().is_empty() {
                return Vec::new();
            }
            self.largest_of_each_queue(self.collect_warnings().await.histories)
        })
    }

    /// Leaves out the queues that got a retention since they were measured.
    pub(super) fn largest_of_each_queue(&self, mut all: Vec<LargeHistory>) -> Vec<LargeHistory> {
        let mut unreported = self.queues_without_retention();
        all.sort_by_key(|history| (Reverse(history.settled_bytes), history.node));
        all.retain(|history| unreported.remove(&history.id));
        all
    }

    pub(crate) async fn watch_histories(&self, runner: &Runner) {
        let mut interval = INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let started = Instant::now();
            let found = self.measure_histories().await;
            *self.large_histories.lock() = found;
            interval = INTERVAL.max(started.elapsed() * INTERVAL_PER_DURATION);
            runner.record(Task::HistorySize, Ok::<(), String>(()));
        }
    }

    /// Reads this node's replicas, whether they lead or not. One that is closed counts as empty.
    async fn measure_histories(&self) -> Vec<LargeHistory> {
        let replicas = &self.router.replicas;
        let partitions = replicas.partitions();
        let stores = partitions.iter().filter_map(|partition| partition.stores().ok());
        let stored: u64 = stores.map(|stores| stores.payloads.retained_bytes_total()).sum();
        let disk_bytes = replicas.disk.free_bytes().saturating_add(stored);
        let is_large = |bytes: u64| bytes > disk_bytes / DISK_PARTS;
        if !is_large(stored) || self.queues_without_retention().is_empty() {
            return Vec::new();
        }
        let mut settled = BTreeMap::<QueueId, u64>::new();
        for partition in &partitions {
            if let Ok(found) = sums(partition, None, true).await {
                for (queue, sum) in found.answer {
                    *settled.entry(queue).or_default() += sum.settled_bytes();
                }
            }
        }
        let node = self.router.local.identity().node;
        let if_large = |row: &QueueRow| {
            let settled_bytes = *settled.get(&row.id)?;
            is_large(settled_bytes).then(|| LargeHistory {
                id: row.id,
                queue: row.name.clone(),
                node,
                settled_bytes,
                disk_bytes,
            })
        };
        replicas.catalog.machine().queues().filter_map(if_large).collect()
    }

    fn queues_without_retention(&self) -> BTreeSet<QueueId> {
        let keeps_all = |row: &&QueueRow| {
            let settings = &row.settings;
            let has_age = settings.retention_seconds > 0 || settings.completed_retention_seconds > 0;
            row.is_shown() && !(settings.retention_enabled && has_age)
        };
        let catalog = self.router.replicas.catalog.machine();
        catalog.queues().filter(keeps_all).map(|row| row.id).collect()
    }
}
