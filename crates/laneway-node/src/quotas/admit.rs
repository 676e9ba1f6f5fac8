//! What each kind of request needs of its project's quotas. Without a limit, a check costs one lookup.

pub(crate) mod topics;

use std::collections::BTreeSet;
use std::sync::Arc;

use laneway_core::ids::{QueueId, Slot};
use laneway_core::memory::Growth;
use laneway_core::messages::{AdminAction, Flag, LaneName, Queue, QueueAction, QueueKey};

use super::ledger::Reservation;
use super::measure::{KEY_RATE_BYTES, LaneKey};
use super::{Amounts, DEFAULT_PROJECT, Limits, Quota, Quotas};
use crate::api::{PushItem, RequestError};
use crate::memory::MemoryKind;

/// A push creates a queue only while this much memory is left, which is more than the queue takes in a few
/// partitions.
const NEW_QUEUE_BYTES: u64 = 64 * 1024;

/// `None` if no quota applies.
type Admitted = Result<Option<Reservation>, RequestError>;

impl Quotas {
    /// Admits a send to a message queue. `messages` gives each one's slot, group and size, with those of a
    /// lane adjacent.
    pub(crate) async fn admit_send<'a>(
        &self,
        queue: &Queue,
        messages: impl Iterator<Item = ((Slot, &'a str), u64)>,
    ) -> Admitted {
        let limits = self.limits(&queue.project);
        if limits[Quota::Lanes].or(limits[Quota::StoredBytes]).is_none() {
            return Ok(None);
        }
        let (mut wanted, mut lanes) = (Amounts::default(), Vec::new());
        for (lane, bytes) in messages {
            wanted[Quota::StoredBytes] += bytes;
            // The few lanes that a standard queue spreads its messages over are not the sender's choice.
            let is_chosen = !lane.1.is_empty();
            if is_chosen && lanes.last() != Some(&lane) {
                lanes.push(lane);
            }
        }
        wanted[Quota::Lanes] = lanes.len() as u64;
        if queue.key_limit().rate.is_some() {
            wanted[Quota::StoredBytes] += KEY_RATE_BYTES * wanted[Quota::Lanes];
        }
        let keys = move || {
            let key = |&(slot, group): &(Slot, &str)| {
                let name = LaneName {
                    slot,
                    source: None,
                    group: group.to_owned(),
                };
                LaneKey::OfMessageQueue(queue.queue_id(), name)
            };
            lanes.iter().map(key).collect()
        };
        Box::pin(self.ledger(&queue.project).reserve(limits, wanted, keys))
            .await
            .map(Some)
    }

    pub(crate) fn subscriptions_limit(&self, project: &str) -> Option<u64> {
        self.limits(project)[Quota::Subscriptions]
    }

    /// Admits a push to lane queues, which may also create them.
    pub(crate) async fn admit_push(&self, items: &[PushItem]) -> Admitted {
        self.admit_transaction(items, 0, false).await
    }

    /// Admits pushes together with `state_bytes` of writes to the state store, which belongs to the default
    /// project.
    pub(crate) async fn admit_transaction(
        &self,
        items: &[PushItem],
        state_bytes: u64,
        has_acks: bool,
    ) -> Admitted {
        // The catalog lets a push create its queue from the memory reserve, which is meant for timers and
        // workers.
        let memory = &self.router.memory;
        if !has_acks
            && memory.free_bytes(MemoryKind::Catalog) < NEW_QUEUE_BYTES
            && items.iter().any(|item| !self.has_lane_queue(&item.queue))
        {
            memory.admit_definition(MemoryKind::Catalog, Growth::New(NEW_QUEUE_BYTES), None)?;
        }
        let payloads: u64 = items.iter().map(|item| item.payload.len() as u64).sum();
        self.admit_lanes(items, payloads + state_bytes).await
    }

    /// Admits the pushes of timers. Their bytes already count, and firing is what frees a quota that timers
    /// have filled.
    pub(crate) async fn admit_timers(&self, items: &[PushItem]) -> Admitted {
        self.admit_lanes(items, 0).await
    }

    async fn admit_lanes(&self, items: &[PushItem], bytes: u64) -> Admitted {
        let limits = self.limits(DEFAULT_PROJECT);
        if limits == Limits::default() {
            return Ok(None);
        }
        let lanes: BTreeSet<_> = items.iter().map(|item| (&item.queue, &item.lane)).collect();
        let queues: BTreeSet<_> = lanes.iter().map(|(queue, _)| &***queue).collect();
        let mut wanted = Amounts::default();
        wanted[Quota::Queues] = Box::pin(self.count_new_lane_queues(limits, &queues)).await?;
        wanted[Quota::Lanes] = lanes.len() as u64;
        wanted[Quota::StoredBytes] = bytes;
        let keys = move || {
            let catalog = self.router.replicas.catalog.machine();
            // No queue has the id 0, so the lanes of a queue that does not exist yet count as new.
            let id = |queue: &str| catalog.queue(queue).map_or(QueueId(0), |row| row.id);
            let keys = lanes
                .iter()
                .map(|(queue, lane)| LaneKey::OfLaneQueue(id(queue), Arc::clone(lane)));
            keys.collect()
        };
        Box::pin(self.ledger(DEFAULT_PROJECT).reserve(limits, wanted, keys))
            .await
            .map(Some)
    }

    /// Admits the configuration of a lane queue, which creates it if needed.
    pub(crate) async fn admit_configure(&self, queue: &str) -> Admitted {
        let limits = self.limits(DEFAULT_PROJECT);
        if self.count_new_lane_queues(limits, &[queue].into()).await? == 0 {
            return Ok(None);
        }
        self.admit_one(DEFAULT_PROJECT, Quota::Queues, || self.has_lane_queue(queue))
            .await
    }

    /// Admits a change to the catalog of message queues.
    pub(crate) async fn admit_change(&self, action: &AdminAction) -> Admitted {
        let catalog = || self.router.replicas.catalog.machine();
        match action {
            AdminAction::Create(new) => {
                let name = QueueKey::Name(new.name.clone());
                // A queue for failed jobs begins to count when a user creates it.
                let is_users = |queue: &Arc<Queue>| !queue.has(Flag::KeepsDeadJobs);
                let exists = || {
                    catalog()
                        .messages()
                        .find(&new.project, &name)
                        .is_some_and(is_users)
                };
                self.admit_one(&new.project, Quota::Queues, exists).await
            }
            AdminAction::Change(queue, QueueAction::Subscribe(_) | QueueAction::SubscribePaused(_)) => {
                let Some(queue) = catalog().messages().queue(*queue).cloned() else {
                    return Ok(None);
                };
                self.admit_one(&queue.project, Quota::Subscriptions, || false)
                    .await
            }
            AdminAction::Change(..) | AdminAction::KeepFailedCopies(_) => Ok(None),
        }
    }

    /// Admits one more queue or subscription. Creating what `exists` adds nothing, so it works at the quota
    /// too.
    async fn admit_one(&self, project: &str, quota: Quota, exists: impl Fn() -> bool) -> Admitted {
        let limits = self.limits(project);
        if limits[quota].is_none() {
            return Ok(None);
        }
        self.router.catalog_up_to_date().await?;
        let mut wanted = Amounts::default();
        wanted[quota] = u64::from(!exists());
        match Box::pin(self.ledger(project).reserve(limits, wanted, Vec::new)).await {
            Err(_) if exists() => Ok(None),
            reserved => reserved.map(Some),
        }
    }

    /// 0 if the number of queues is not limited.
    async fn count_new_lane_queues(
        &self,
        limits: Limits,
        names: &BTreeSet<&str>,
    ) -> Result<u64, RequestError> {
        let count = || names.iter().filter(|name| !self.has_lane_queue(name)).count() as u64;
        if limits[Quota::Queues].is_none() || count() == 0 {
            return Ok(0);
        }
        self.router.catalog_up_to_date().await?;
        Ok(count())
    }

    fn has_lane_queue(&self, name: &str) -> bool {
        let catalog = self.router.replicas.catalog.machine();
        catalog.queue(name).is_some_and(|row| row.listed)
    }
}
