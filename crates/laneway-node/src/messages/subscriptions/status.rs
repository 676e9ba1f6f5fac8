//! How webhook deliveries are going. The delivering node keeps this in memory, and other nodes ask it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::ids::{PartitionId, QueueId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::api::RequestError;
use crate::messages::{Messages, Queue, ResourceId, WallTime};
use crate::routing::AtLeader;
use crate::routing::fanout::batched;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A subscription's attempts since its present node took it over. Nodes exchange it, so its fields are fixed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryStatus {
    /// Failures since the last success.
    pub consecutive_failures: u64,
    /// The HTTP status of the last attempt, if it got a response.
    pub last_status: Option<u16>,
    pub last_error: Option<(WallTime, String)>,
    pub last_success: Option<WallTime>,
}

impl DeliveryStatus {
    pub fn is_failing(&self) -> bool {
        self.consecutive_failures > 0
    }

    /// Whether the node has made no attempt. The subscription may have been failing on the node before it.
    pub fn is_untried(&self) -> bool {
        self.last_success.is_none() && self.last_error.is_none()
    }
}

/// This node's webhook deliveries. The webhook layer writes it.
#[derive(Debug, Default)]
pub struct Deliveries {
    pub succeeded: AtomicU64,
    pub failed: AtomicU64,
    /// Attempts that this node could not make.
    pub not_sent: AtomicU64,
    pub in_flight: AtomicU64,
    statuses: Mutex<BTreeMap<ResourceId, DeliveryStatus>>,
    pub(super) retry_requests: parking_lot::Mutex<BTreeSet<ResourceId>>,
}

impl Deliveries {
    pub fn statuses(&self) -> MutexGuard<'_, BTreeMap<ResourceId, DeliveryStatus>> {
        self.statuses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Messages {
    pub fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// Counts the subscriptions that this node delivers, that are not paused, and whose last attempt failed.
    pub fn failing_subscriptions(&self) -> u64 {
        let mut assigned = self.assigned_subscriptions();
        let statuses = self.deliveries.statuses();
        assigned.retain(|(_, subscription)| {
            !subscription.paused
                && statuses
                    .get(&subscription.id)
                    .is_some_and(DeliveryStatus::is_failing)
        });
        assigned.len() as u64
    }

    /// Counts the failing subscriptions of each queue that has any, on whichever nodes they are delivered.
    pub(crate) async fn failing_webhooks(&self, queues: &[Arc<Queue>]) -> BTreeMap<QueueId, u64> {
        let mut active: Vec<(&Queue, ResourceId)> = Vec::new();
        self.catalog(|catalog| {
            for queue in queues {
                let unpaused = catalog.subscriptions(queue.queue_id()).filter(|one| !one.paused);
                active.extend(unpaused.map(|one| (&**queue, one.id)));
            }
        });
        let statuses = self.delivery_statuses(active.clone()).await;
        let mut failing = BTreeMap::new();
        for (queue, id) in active {
            if statuses.get(&id).is_some_and(DeliveryStatus::is_failing) {
                *failing.entry(queue.queue_id()).or_default() += 1;
            }
        }
        failing
    }

    /// Asks the delivering nodes. A subscription whose node cannot be asked is left out.
    pub async fn delivery_statuses(
        &self,
        subscriptions: Vec<(&Queue, ResourceId)>,
    ) -> BTreeMap<ResourceId, DeliveryStatus> {
        let mut parts: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (queue, id) in subscriptions {
            parts
                .entry(self.delivering_partition(queue, id))
                .or_default()
                .push(id);
        }
        let mut calls = Vec::new();
        for (partition, ids) in parts {
            let call = self
                .router
                .at_group_with(self, Instant::now(), partition, ReadStatuses(ids));
            calls.push(timeout(PEER_TIMEOUT, call));
        }
        let responses = batched(join_all(calls)).await;
        responses.into_iter().flatten().flatten().flatten().collect()
    }
}

/// Reads the statuses of subscriptions that follow one partition's leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadStatuses(Vec<ResourceId>);

impl AtLeader<Messages> for ReadStatuses {
    const WRITES: bool = false;
    type Answer = Vec<(ResourceId, DeliveryStatus)>;

    async fn run(self, messages: &Messages, _: PartitionId) -> Result<Self::Answer, RequestError> {
        let statuses = messages.deliveries.statuses();
        let with_status = |id| (id, statuses.get(&id).cloned().unwrap_or_default());
        Ok(self.0.into_iter().map(with_status).collect())
    }
}
