//! How deliveries are going: this node's counters, and each subscription's backlog and last error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use laneway_node::RequestError;
use laneway_node::messages::{QueueCounts, ResourceId, WallTime};
use laneway_node::registry::{Table, Write, tables};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::error::Result;
use crate::queues::Holder;
use crate::topics::Topics;
use crate::types::{Subscription, SubscriptionStatus, TopicRef};

/// The time and text of each subscription's last error, as JSON under its id. Any node can read it, also
/// after a failover.
pub(crate) const ERRORS: Table = tables::TOPIC_ERRORS;

/// A node logs and stores one error per subscription in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// After a slow or full queue has failed, its copies go straight to its backlog for this long.
const SLOW_FOR: Duration = Duration::from_secs(10);

const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// What this node has done since it started. All but `published` count copies.
#[derive(Debug, Default)]
pub struct Counters {
    pub published: AtomicU64,
    pub filtered: AtomicU64,
    pub delivered: AtomicU64,
    pub dead_lettered: AtomicU64,
    pub dropped: AtomicU64,
}

/// The backlog of one subscription.
#[derive(Debug)]
pub struct Backlog {
    pub topic: TopicRef,
    pub subscription: ResourceId,
    pub messages: u64,
    /// Of the oldest copy that is due, or 0.
    pub oldest_age_ms: u64,
}

/// When each subscription last failed on this node.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    slow: Mutex<BTreeMap<ResourceId, Instant>>,
    reported: Mutex<BTreeMap<ResourceId, Instant>>,
}

impl Failures {
    pub(crate) fn is_slow(&self, id: ResourceId) -> bool {
        self.slow
            .lock()
            .get(&id)
            .is_some_and(|at| at.elapsed() < SLOW_FOR)
    }

    pub(crate) fn set_slow(&self, id: ResourceId, is_slow: bool) {
        if is_slow {
            self.slow.lock().insert(id, Instant::now());
        } else {
            self.slow.lock().remove(&id);
        }
    }

    pub(crate) fn forget_old(&self) {
        self.slow.lock().retain(|_, at| at.elapsed() < SLOW_FOR);
        self.reported
            .lock()
            .retain(|_, at| at.elapsed() < REPORT_INTERVAL);
    }

    fn should_report(&self, id: ResourceId) -> bool {
        let mut reported = self.reported.lock();
        let is_due = reported.get(&id).is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            reported.insert(id, Instant::now());
        }
        is_due
    }
}

impl Topics {
    pub fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// One status for each subscription.
    pub async fn statuses(&self, subscriptions: &[Subscription]) -> Vec<SubscriptionStatus> {
        let find = |one: &Subscription| self.existing(&one.topic, Holder::backlog(one));
        let backlogs: Vec<_> = subscriptions.iter().map(find).collect();
        let existing: Vec<_> = backlogs.iter().flatten().map(Arc::clone).collect();
        let mut counts = Vec::new().into_iter();
        if !existing.is_empty()
            && let Ok(Ok(counted)) = timeout(COUNT_TIMEOUT, self.messages().counts(&existing)).await
        {
            counts = counted.into_iter();
        }
        let status = |(one, backlog): (&Subscription, Option<_>)| SubscriptionStatus {
            backlog: backlog.map_or(Some(0), |_| counts.next().map(total)),
            last_error: (self.0.registry.get(ERRORS, one.id.0))
                .and_then(|entry| serde_json::from_slice(&entry.value).ok()),
        };
        subscriptions.iter().zip(backlogs).map(status).collect()
    }

    /// Every subscription of every project that has needed a backlog.
    pub async fn backlogs(&self) -> Result<Vec<Backlog>> {
        let (mut queues, mut owners) = (Vec::new(), Vec::new());
        for queue in self.holding_queues() {
            if let Some((project, holder)) = Holder::of(&queue)
                && let Some(id) = holder.subscription()
                && let Some(owner) = self.directory().subscription(project, id)
            {
                owners.push(Arc::clone(&owner.value));
                queues.push(Arc::clone(&queue));
            }
        }
        if queues.is_empty() {
            return Ok(Vec::new());
        }
        let counts = self.messages().counts(&queues).await?;
        let backlog = |(owner, counts): (Arc<Subscription>, QueueCounts)| Backlog {
            topic: owner.topic.clone(),
            subscription: owner.id,
            messages: total(counts),
            oldest_age_ms: counts.oldest_visible_age_ms.unwrap_or(0),
        };
        Ok(owners.into_iter().zip(counts).map(backlog).collect())
    }

    /// Logs a failed delivery and stores it as the last error, unless this node did so a moment ago.
    pub(crate) fn report(&self, topic: &TopicRef, subscription: ResourceId, error: String) {
        if !self.0.failures.should_report(subscription) {
            return;
        }
        tracing::warn!(project = topic.project, topic = topic.name, %subscription, error, "topic delivery failed");
        let topics = self.clone();
        tokio::spawn(async move {
            if topics
                .write_error(subscription, Some((topics.messages().now(), error)))
                .await
                .is_err()
            {
                topics.0.failures.reported.lock().remove(&subscription);
            }
        });
    }

    pub(crate) async fn write_error(
        &self,
        subscription: ResourceId,
        error: Option<(WallTime, String)>,
    ) -> Result<(), RequestError> {
        let write = Write {
            table: ERRORS,
            key: subscription.0,
            value: error.map(|error| serde_json::to_vec(&error).expect("a tuple serializes").into()),
            if_revision: None,
            ttl_seconds: None,
        };
        // The table has fewer entries than that of the subscriptions, so it cannot be full.
        Box::pin(self.0.registry.write(write)).await.map(drop)
    }
}

pub(crate) fn total(counts: QueueCounts) -> u64 {
    counts.visible + counts.in_flight + counts.delayed
}
