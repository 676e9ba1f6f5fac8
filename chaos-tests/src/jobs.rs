//! Checks schedules, limits, unique keys and sending later on three nodes, while leaders are killed and every
//! partition is split.

mod later;
mod limits;
mod schedules;
mod unique;

use std::cell::Cell;
use std::path::Path;

use anyhow::Result;

use crate::harness::{self, Goal, Scenario, more};
use crate::server::Settings;

type Run = harness::Run<Jobs>;

#[derive(Debug, Default)]
struct Jobs {
    queue_runs: Cell<usize>,
    lane_runs: Cell<usize>,
    under_max_in_flight: Cell<usize>,
    under_rate: Cell<usize>,
    under_group_rate: Cell<usize>,
    unique_keys: Cell<usize>,
    standard_due: Cell<usize>,
    fifo_due: Cell<usize>,
}

impl Scenario for Jobs {
    async fn work(run: &Run) -> Result<()> {
        tokio::try_join!(
            schedules::to_message_queue(run),
            schedules::to_lane_queue(run),
            limits::max_in_flight(run),
            limits::rate(run),
            limits::group_rate(run),
            unique::run(run),
            later::run(run, "standard", &run.counts.standard_due),
            later::run(run, "fifo", &run.counts.fifo_due),
        )
        .map(drop)
    }

    fn goals(&self, _: u32) -> Vec<Goal<'_>> {
        vec![
            more("runs in the message queue", &self.queue_runs, 2),
            more("runs in the lane queue", &self.lane_runs, 2),
            more("deliveries under maxInFlight", &self.under_max_in_flight, 20),
            more("deliveries under the rate", &self.under_rate, 400),
            more("deliveries under the group's rate", &self.under_group_rate, 400),
            more("unique keys", &self.unique_keys, 2),
            more("due messages in the standard queue", &self.standard_due, 20),
            more("due messages in the FIFO queue", &self.fifo_due, 20),
        ]
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults.
pub async fn run(
    binary: &Path,
    older: Option<&Path>,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> Result<()> {
    harness::run::<Jobs>(binary, older, settings, seed, dir).await
}
