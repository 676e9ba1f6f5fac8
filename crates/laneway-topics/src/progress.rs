//! Remembers which copies of an inbox's batch were sent while others must wait, so that a retry sends only
//! those.
//!
//! A standard message is replaced by one that lists the remaining subscribers. A FIFO message must keep its
//! place, so a registry entry records how far each subscriber has got. If either write fails, all copies are
//! sent again.

use std::collections::{BTreeMap, BTreeSet};

use laneway_node::RequestError;
use laneway_node::messages::{MessageId, Queue, ResourceId, SettleAction, WallTime};
use laneway_node::registry::{Table, Write, tables};
use laneway_storage::codec;

use crate::directory::topic_key;
use crate::record::{Delivery, Notification, Record, Stamp};
use crate::topics::Topics;
use crate::types::TopicRef;

/// [`Positions`] under the key of their topic.
pub(crate) const POSITIONS: Table = tables::TOPIC_POSITIONS;

/// The longest pause between two attempts at a copy that has no room.
const RETRY_SECONDS_MAX: u32 = 10;

/// The same, if each attempt repeats the other copies.
const REPEAT_SECONDS_MAX: u32 = 60;

/// The copies that neither their subscriber nor its backlog took.
pub(crate) type Unsent = BTreeSet<(MessageId, ResourceId)>;

/// The last message that each subscription of a FIFO topic has got. The time guards against a reused sequence
/// number.
pub(crate) type Positions = BTreeMap<ResourceId, (u64, WallTime)>;

impl Delivery<'_> {
    pub(crate) fn id(&self) -> (MessageId, ResourceId) {
        (self.notification.stamp.id, self.target.subscription)
    }
}

impl Topics {
    /// The batch's copies, without those that an earlier attempt sent.
    pub(crate) async fn remaining<'a>(
        &self,
        project: &str,
        inbox: &Queue,
        batch: &'a [Notification],
    ) -> Result<Vec<Delivery<'a>>, RequestError> {
        let is_retry = batch.iter().any(|notification| notification.receive_count > 1);
        let mut positions = Positions::new();
        if is_retry && inbox.is_fifo() {
            Box::pin(self.0.registry.sync(POSITIONS)).await?;
            for topic in BTreeSet::from_iter(batch.iter().map(|one| &one.record.topic)) {
                positions.extend(self.positions(&TopicRef::new(project, topic)));
            }
        }
        let is_due = |delivery: &Delivery<'_>| {
            let Stamp { seq, published, .. } = delivery.notification.stamp;
            let last = positions.get(&delivery.target.subscription);
            last.is_none_or(|last| seq > last.0 || published > last.1)
        };
        let all = batch.iter().flat_map(Notification::deliveries);
        Ok(all.filter(is_due).collect())
    }

    /// Records which of the `attempted` copies were sent, and returns the action for each message of the
    /// batch.
    pub(crate) async fn record_progress(
        &self,
        (project, inbox): (&str, &Queue),
        batch: &[Notification],
        attempted: &[Delivery<'_>],
        unsent: &Unsent,
    ) -> Vec<SettleAction> {
        let waiting = BTreeSet::from_iter(unsent.iter().map(|(message, _)| *message));
        let has_progress = attempted.len() > unsent.len();
        let (mut replaced, mut is_recorded) = (BTreeSet::new(), true);
        if has_progress && !unsent.is_empty() {
            if inbox.is_fifo() {
                is_recorded = self.store_positions(project, attempted, unsent).await;
            } else {
                (replaced, is_recorded) = self.store_remainders(inbox, batch, unsent).await;
            }
        }
        let delay_max = match (is_recorded, has_progress) {
            (true, true) => 1,
            (true, false) => RETRY_SECONDS_MAX,
            (false, _) => REPEAT_SECONDS_MAX,
        };
        let action = |notification: &Notification| {
            let id = notification.stamp.id;
            if !waiting.contains(&id) || replaced.contains(&id) {
                return SettleAction::Ack;
            }
            SettleAction::Nack {
                delay_seconds: Some(notification.receive_count.saturating_pow(2).min(delay_max)),
                error: None,
            }
        };
        batch.iter().map(action).collect()
    }

    /// Replaces each message of which only some copies were sent. Returns those that it replaced, and whether
    /// that is all.
    async fn store_remainders(
        &self,
        inbox: &Queue,
        batch: &[Notification],
        unsent: &Unsent,
    ) -> (BTreeSet<MessageId>, bool) {
        let (mut ids, mut remainders) = (Vec::new(), Vec::new());
        for notification in batch {
            let waiting = notification.deliveries().filter(|one| unsent.contains(&one.id()));
            let targets = Vec::from_iter(waiting.map(|delivery| delivery.target.clone()));
            if (1..notification.record.targets.len()).contains(&targets.len()) {
                let (mut message, job) = Record::of(notification, targets).to_message();
                message.tenant.clone_from(&notification.tenant);
                message.delay_seconds = Some(1);
                ids.push(notification.stamp.id);
                remainders.push((message, job));
            }
        }
        if remainders.is_empty() {
            return (BTreeSet::new(), true);
        }
        let results = self.store(inbox, remainders, None).await.unwrap_or_default();
        let stored = ids.iter().zip(results).filter(|(_, result)| result.is_ok());
        let replaced = BTreeSet::from_iter(stored.map(|(id, _)| *id));
        let is_complete = ids.iter().all(|id| replaced.contains(id));
        (replaced, is_complete)
    }

    /// Returns whether all were stored.
    async fn store_positions(&self, project: &str, attempted: &[Delivery<'_>], unsent: &Unsent) -> bool {
        let (mut reached, mut stopped) = (BTreeMap::<&str, Positions>::new(), BTreeSet::new());
        let mut blocked = BTreeSet::new();
        for delivery in attempted {
            let Notification { record, stamp, .. } = delivery.notification;
            let id = delivery.target.subscription;
            if unsent.contains(&delivery.id()) {
                stopped.insert(id);
                blocked.insert(record.topic.as_str());
            } else if !stopped.contains(&id) {
                let positions = reached.entry(&record.topic).or_default();
                positions.insert(id, (stamp.seq, stamp.published));
            }
        }
        reached.retain(|topic, _| blocked.contains(topic));
        let mut is_complete = true;
        for (topic, newer) in reached {
            let topic = TopicRef::new(project, topic);
            let mut positions = self.positions(&topic);
            positions.retain(|id, _| self.directory().subscription(project, *id).is_some());
            positions.extend(newer);
            let written = self.write_positions(topic_key(&topic), Some(&positions)).await;
            is_complete &= matches!(written, Ok(true));
        }
        is_complete
    }

    fn positions(&self, topic: &TopicRef) -> Positions {
        let entry = self.0.registry.get(POSITIONS, topic_key(topic));
        let decoded = entry.and_then(|entry| codec::decode(&entry.value).ok());
        decoded.unwrap_or_default()
    }

    /// Every position that was ever written stays true, so a write needs no condition.
    pub(crate) async fn write_positions(
        &self,
        key: u128,
        positions: Option<&Positions>,
    ) -> Result<bool, RequestError> {
        let write = Write {
            table: POSITIONS,
            key,
            value: positions.map(|positions| codec::encode(positions).into()),
            if_revision: None,
            ttl_seconds: None,
        };
        Ok(Box::pin(self.0.registry.write(write)).await?.is_ok())
    }
}
