//! The transactions that this gateway is running. A partition asks before it aborts one, because a slow
//! transaction looks the same there as an abandoned one.

use std::collections::BTreeSet;
use std::time::Duration;

use laneway_core::ids::BundleId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::Transactions;
use crate::routing::{AtNode, Connection};

/// An id's highest 16 bits are its gateway's node number. Before release 0.5 they were random too.
const RANDOM_BITS: u32 = 112;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a gateway whether it is running a transaction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct IsRunning(BundleId);

#[derive(Debug, Default)]
pub(super) struct RunningTransactions(Mutex<BTreeSet<BundleId>>);

/// Lists a transaction as running until it is dropped, so also until its request is cancelled.
pub(super) struct RunningGuard<'a> {
    all: &'a RunningTransactions,
    id: BundleId,
}

impl RunningTransactions {
    pub(super) fn enter(&self, id: BundleId) -> RunningGuard<'_> {
        self.lock().insert(id);
        RunningGuard { all: self, id }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<BundleId>> {
        self.0.lock()
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.all.lock().remove(&self.id);
    }
}

impl Transactions {
    pub(super) fn new_transaction_id(&self) -> BundleId {
        let node = u128::from(self.lanes.router.local.identity().node);
        BundleId((node << RANDOM_BITS) | (rand::random::<u128>() >> u16::BITS))
    }

    /// Whether the transaction's gateway says that it is running it. A wrong `false` only makes that gateway
    /// retry.
    pub(super) async fn is_running(&self, id: BundleId) -> bool {
        let router = &self.lanes.router;
        let node = u16::try_from(id.0 >> RANDOM_BITS).expect("16 bits are left");
        if node == router.local.identity().node {
            return self.running.lock().contains(&id);
        }
        router.liveness.answers(node) && router.ask_node(node, CALL_TIMEOUT, &IsRunning(id)).await == Ok(true)
    }
}

impl AtNode for IsRunning {
    const CONNECTION: Connection = Connection::Control;
    type Host = Transactions;
    type Answer = bool;

    async fn run(self, transactions: &Transactions, _: u16) -> Result<bool, String> {
        Ok(transactions.running.lock().contains(&self.0))
    }
}
