//! The transactions that this gateway is running. A partition asks before it aborts one, because a slow
//! transaction looks the same there as an abandoned one.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::BundleId;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::Transactions;
use crate::routing::Verb;

/// An id's highest 16 bits are its gateway's node number. Before release 0.5 they were random too.
const RANDOM_BITS: u32 = 112;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a gateway whether it is running a transaction. Needs feature level 5.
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
        let Some(peers) = &router.peers else {
            return false;
        };
        if router.feature_level() < FeatureLevel::RELEASE_0_5 || !router.liveness.answers(node) {
            return false;
        }
        let request = IsRunning(id).to_call();
        let response = peers.call_small(node, CALL_TIMEOUT, request).await;
        response.is_ok_and(|response| codec::decode(&response).unwrap_or(false))
    }

    pub(crate) async fn serve_is_running(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let IsRunning(id) = codec::decode(body).map_err(|error| error.to_string())?;
        Ok(vec![codec::encode(&self.running.lock().contains(&id)).into()])
    }
}
