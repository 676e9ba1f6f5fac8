//! Checks push delivery, which is at least once: every confirmed message must arrive.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use parking_lot::{Mutex, MutexGuard};

use crate::stats::say;

pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Outlasts the lease of a delivery whose node was killed.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// The numbers of the messages, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<Vec<u64>>);

impl Ledger {
    pub(super) fn arrivals(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock()
    }

    /// Sends 0, 1, 2 and so on until `done`, repeating each until it is confirmed. Then waits for all to
    /// arrive.
    pub(super) async fn check(
        &self,
        name: &str,
        done: &Cell<bool>,
        mut send: impl AsyncFnMut(u64) -> bool,
    ) -> anyhow::Result<()> {
        let mut confirmed = 0;
        while !done.get() {
            confirmed += u64::from(send(confirmed).await);
            tokio::time::sleep(PAUSE).await;
        }
        ensure!(confirmed > 0, "{name}: no message was confirmed");
        let started = Instant::now();
        loop {
            let arrived: BTreeSet<u64> = self.arrivals().iter().copied().collect();
            let Some(missing) = (0..confirmed).find(|number| !arrived.contains(number)) else {
                break;
            };
            ensure!(
                started.elapsed() < DELIVERY_TIMEOUT,
                "{name}: message {missing} of {confirmed} never arrived"
            );
            tokio::time::sleep(PAUSE).await;
        }
        say(format_args!(
            "PASS {name}: {confirmed} messages in {} deliveries",
            self.arrivals().len()
        ));
        Ok(())
    }
}
