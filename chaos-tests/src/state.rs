//! Checks KV, locks, transactions and timers on three nodes, while leaders are killed and every partition is
//! split.

mod kv;
mod lock;
mod timers;
mod transfers;

use std::cell::Cell;
use std::path::Path;

use anyhow::Result;

use crate::harness::{self, Goal, Scenario, more, share};
use crate::server::Settings;

type Run = harness::Run<State>;

#[derive(Debug, Default)]
struct State {
    kv_operations: Cell<usize>,
    lock_holders: Cell<usize>,
    busy_renewals: Cell<usize>,
    transfers: Cell<usize>,
    timers_fired: Cell<usize>,
}

impl Scenario for State {
    async fn work(run: &Run) -> Result<()> {
        tokio::try_join!(
            kv::run(run),
            lock::run(run),
            transfers::run(run),
            timers::run(run)
        )
        .map(drop)
    }

    fn goals(&self, kills: u32) -> Vec<Goal<'_>> {
        vec![
            more("KV operations", &self.kv_operations, 200),
            more("lock holders", &self.lock_holders, 2),
            more("renewals between guarded transactions", &self.busy_renewals, 5),
            more("transfers", &self.transfers, 20),
            ("timers", &self.timers_fired, share(timers::TIMERS, kills) + 500),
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
    harness::run::<State>(binary, older, settings, seed, dir).await
}
