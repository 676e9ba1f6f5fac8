//! What a restore or a recovery means for the checks, since either may lose acknowledged writes.

use std::cell::Cell;

use tokio::sync::watch;

use crate::oracle::history::{History, Outcome};

/// The rules that need no drained queues: the model's replay, agreeing replicas, and leaks.
pub(super) const DECIDABLE_RULES: [u8; 3] = [6, 24, 29];

/// A run loses data at most once.
#[derive(Debug, Default)]
pub(super) struct DataLoss {
    /// When the nodes were lost, by the history's clock.
    pub(super) at: Cell<Option<u64>>,
    /// True from then until the restore or recovery is done.
    pub(super) is_pending: watch::Sender<bool>,
}

impl DataLoss {
    /// Runs `work`, whose checks assume that nothing is lost. A loss cancels it, and it starts anew
    /// afterwards.
    pub(super) async fn restart_after(&self, mut work: impl AsyncFnMut()) {
        let mut is_pending = self.is_pending.subscribe();
        loop {
            tokio::select! {
                biased;
                _ = is_pending.wait_for(|is_pending| *is_pending) => {}
                () = work() => return,
            }
            drop(is_pending.wait_for(|is_pending| !is_pending).await);
        }
    }
}

/// Leaves only what the clients knew at the time `at`.
pub(super) fn cut_history(history: &mut History, at: u64) {
    history.operations.retain(|operation| operation.invoked <= at);
    for operation in history
        .operations
        .iter_mut()
        .filter(|operation| operation.returned > at)
    {
        operation.outcome = Outcome::Unknown("data was lost meanwhile".to_owned());
        operation.positions.clear();
    }
}
