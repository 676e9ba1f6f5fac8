//! Entries that are rejected while others are in flight. Raft does that only around a lapsed leader lease,
//! which is too rare to wait for.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_node::PipelineFaults;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// One node's pipelines.
#[derive(Debug)]
pub(super) struct Pipelines(Mutex<State>);

#[derive(Debug)]
struct State {
    rng: StdRng,
    depth: u16,
    is_eager: bool,
    delays_exports: bool,
    packs_lanes: bool,
    /// Share of the entries behind another that are rejected, in percent.
    rejected_percent: u32,
    /// Whether each group's newest entry was rejected.
    is_newest_rejected: BTreeMap<PartitionId, bool>,
    rejected_in_the_middle: u64,
}

impl Pipelines {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(!seed);
        Self(Mutex::new(State {
            depth: [1, 2, 4, 4, 8][rng.random_range(0..5)],
            is_eager: rng.random_bool(0.7),
            delays_exports: false,
            packs_lanes: seed % 4 != 3,
            rng,
            rejected_percent: 0,
            is_newest_rejected: BTreeMap::new(),
            rejected_in_the_middle: 0,
        }))
    }

    pub(super) fn depth(&self) -> u16 {
        self.0.lock().depth
    }

    pub(super) fn set_rejected_percent(&self, percent: u32) {
        self.0.lock().rejected_percent = percent;
    }

    /// Without this an export takes no simulated time, so a snapshot never overlaps the log that follows it.
    pub(super) fn delay_exports(&self) {
        self.0.lock().delays_exports = true;
    }

    /// Rejected entries that had one before them, and were followed by one before their leader knew.
    pub(super) fn rejected_in_the_middle(&self) -> u64 {
        self.0.lock().rejected_in_the_middle
    }
}

impl PipelineFaults for Pipelines {
    fn is_eager(&self) -> bool {
        self.0.lock().is_eager
    }

    fn packs_lanes_eagerly(&self) -> bool {
        self.0.lock().packs_lanes
    }

    fn export_delay(&self) -> Option<Duration> {
        let state = &mut *self.0.lock();
        let delay = || Duration::from_millis(state.rng.random_range(50..=500));
        state.delays_exports.then(delay)
    }

    fn reject(&self, group: PartitionId, in_flight: usize) -> Option<BoxFuture<'static, ()>> {
        if group == PartitionId::CATALOG {
            return None;
        }
        let state = &mut *self.0.lock();
        let rejects = in_flight > 0 && state.rng.random_ratio(state.rejected_percent, 100);
        // A leader that knows of a rejection empties its pipeline first.
        if state.is_newest_rejected.insert(group, rejects) == Some(true) && in_flight > 0 && !rejects {
            state.rejected_in_the_middle += 1;
        }
        if !rejects {
            return None;
        }
        let noticed_after = Duration::from_millis(state.rng.random_range(0..=30));
        tracing::info!(%group, in_flight, ?noticed_after, "an entry is rejected");
        Some(Box::pin(tokio::time::sleep(noticed_after)))
    }
}
