//! Storing webhook subscriptions. Checking URLs, sealing secrets and delivering are the webhook layer's job.

pub(crate) mod realm;
pub(crate) mod retry;
pub(crate) mod status;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::PartitionId;
use laneway_core::messages::{AdminAction, AdminReply, QueueAction};
use laneway_raft::FeatureLevel;

use super::idempotency::{hash64, idempotency};
use super::{
    Error, Messages, NewSubscription, Page, PageRequest, Queue, QueueRef, ResourceId, Subscription, validate,
};
use crate::routing::unexpected;

/// A sealed secret begins with a digest of this length. The rest differs each time it is sealed.
const SECRET_DIGEST_BYTES: usize = 32;

impl Messages {
    /// A `paused` subscription delivers nothing until it is resumed.
    pub async fn create_subscription(
        &self,
        queue: &QueueRef,
        new: NewSubscription,
        paused: bool,
        key: Option<&str>,
    ) -> Result<Subscription, Error> {
        validate::text("url", Some(&new.url), 2_048)?;
        validate::range("maxInFlight", new.in_flight_max, 1..=1_000)?;
        validate::range("timeout", new.timeout_seconds, 1..=900)?;
        let queue = self.queue(queue).await?.queue_id();
        let digest = new
            .sealed_secret
            .as_deref()
            .map(|sealed| sealed.get(..SECRET_DIGEST_BYTES).unwrap_or(sealed));
        let idempotency = idempotency(
            key,
            ("subscribe", queue),
            &(&new.url, new.in_flight_max, new.timeout_seconds, digest),
        )?;
        let action = if paused {
            let what = "creating a paused subscription";
            self.router
                .require_level(FeatureLevel::RELEASE_0_10, what)
                .await?;
            QueueAction::SubscribePaused(new)
        } else {
            QueueAction::Subscribe(new)
        };
        subscription_of(
            self.administer(idempotency, AdminAction::Change(queue, action))
                .await?,
        )
    }

    pub async fn subscription(&self, queue: &QueueRef, id: ResourceId) -> Result<Subscription, Error> {
        let queue = self.queue(queue).await?.queue_id();
        Ok(self.catalog(|catalog| catalog.subscription(queue, id).cloned())?)
    }

    /// Lists a queue's subscriptions, oldest first.
    pub async fn list_subscriptions(
        &self,
        queue: &QueueRef,
        page: &PageRequest,
    ) -> Result<Page<Subscription>, Error> {
        let after: Option<ResourceId> = validate::page(page)?;
        let queue = self.queue(queue).await?.queue_id();
        Ok(self.catalog(|catalog| {
            let later = catalog
                .subscriptions(queue)
                .filter(|subscription| Some(subscription.id) > after);
            Page::take(later.cloned(), page.limit, |last| last.id.to_string())
        }))
    }

    pub async fn pause_subscription(
        &self,
        queue: &QueueRef,
        id: ResourceId,
        paused: bool,
    ) -> Result<Subscription, Error> {
        subscription_of(
            self.change(queue, QueueAction::PauseSubscription(id, paused))
                .await?,
        )
    }

    pub async fn delete_subscription(&self, queue: &QueueRef, id: ResourceId) -> Result<(), Error> {
        self.change(queue, QueueAction::Unsubscribe(id)).await.map(drop)
    }

    /// All subscriptions in this node's replica of the catalog.
    pub fn local_subscriptions(&self) -> Vec<(Arc<Queue>, Subscription)> {
        self.catalog(|catalog| {
            let with_queue = |subscription: &Subscription| {
                Some((
                    Arc::clone(catalog.queue(subscription.queue.queue_id())?),
                    subscription.clone(),
                ))
            };
            catalog.all_subscriptions().filter_map(with_queue).collect()
        })
    }

    /// The subscriptions that this node delivers. Each follows the leader of one partition.
    pub fn assigned_subscriptions(&self) -> Vec<(Arc<Queue>, Subscription)> {
        let mut subscriptions = self.local_subscriptions();
        subscriptions.retain(|(queue, subscription)| {
            self.replicas
                .partition(self.delivering_partition(queue, subscription.id))
                .is_some_and(|partition| partition.serving.load(Ordering::Acquire))
        });
        subscriptions
    }

    fn delivering_partition(&self, queue: &Queue, id: ResourceId) -> PartitionId {
        self.router.partition_of_slot(queue.hashed_slot(hash64(&id)))
    }
}

fn subscription_of(reply: AdminReply) -> Result<Subscription, Error> {
    match reply {
        AdminReply::Subscription(subscription) => Ok(*subscription),
        other => Err(unexpected(&other).into()),
    }
}
