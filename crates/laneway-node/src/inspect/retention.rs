//! Finds the lane queues that need a retention, because their settled messages fill a node's disk.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::settings::QueueRow;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Inspector;
use crate::background::{Runner, Task};
use crate::lanes::reports::queues::sums;
use crate::routing::Verb;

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
    /// Each queue once, largest first, as the nodes last measured them. Below feature level 6, it knows only
    /// of this node.
    #[doc(hidden)]
    pub fn large_histories(&self) -> BoxFuture<'_, Vec<LargeHistory>> {
        Box::pin(async move {
            let mut unreported = self.queues_without_retention();
            let mut all = self.large_histories.lock().clone();
            if !unreported.is_empty() && self.router.feature_level() >= FeatureLevel::RELEASE_0_6 {
                for response in self.ask_peers(vec![LargeHistory::NUMBER]).await {
                    all.extend(codec::decode::<Vec<LargeHistory>>(&response).unwrap_or_default());
                }
            }
            all.sort_by_key(|history| (Reverse(history.settled_bytes), history.node));
            all.retain(|history| unreported.remove(&history.id));
            all
        })
    }

    pub(crate) async fn send_large_histories(&self, _from: u16, _: &[u8]) -> Result<Vec<Bytes>, String> {
        Ok(vec![codec::encode(&*self.large_histories.lock()).into()])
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
