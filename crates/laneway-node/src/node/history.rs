//! Figures of the last day, for charts: what the counters were each minute.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use parking_lot::Mutex;

use crate::api::Sample;
use crate::node::Node;
use crate::process;

/// Time between two samples.
const PERIOD: Duration = Duration::from_secs(60);

/// Samples that are kept: those of a day.
const SAMPLES_MAX: usize = 24 * 60;

/// What was sampled since the process started, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

impl Node {
    /// The counters of each minute of the last day in which the process ran, oldest first, and those of now.
    pub async fn history(&self) -> Vec<Sample> {
        let now = self.sample().await;
        let kept = self.inner.history.0.lock();
        kept.iter().copied().chain([now]).collect()
    }

    /// Keeps what the counters are now.
    pub(crate) async fn note_history(&self) {
        let sample = self.sample().await;
        // A sample that lacks partitions would show as a burst of traffic in the next one.
        if !self.inner.cluster.knows_all_totals() {
            return;
        }
        let mut kept = self.inner.history.0.lock();
        if kept.len() == SAMPLES_MAX {
            kept.pop_front();
        }
        kept.push_back(sample);
    }

    fn sample(&self) -> BoxFuture<'_, Sample> {
        Box::pin(async move {
            let totals = self.inner.cluster.totals().await;
            Sample {
                at: WallTime(self.inner.replicas.clock.wall_us()),
                pushed: totals.pushed,
                delivered: totals.delivered,
                settled: totals.settled,
                dead_lettered: totals.dead_lettered,
                expired_leases: totals.expired_leases,
                memory_bytes: process::memory_bytes(),
                cpu_seconds: process::cpu_seconds(),
            }
        })
    }
}

/// Goes on with it for as long as the node runs.
pub(crate) async fn keep_history(node: Node) {
    loop {
        tokio::time::sleep(PERIOD).await;
        node.note_history().await;
    }
}
