//! The catalog's rows of message queues, and their indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::catalog::CatalogRowKey;
use crate::ids::QueueId;
use crate::messages::on_expired::OnExpired;
use crate::messages::{AdminError, AdminKey, AdminRow, Queue, QueueKey, Redrive, ResourceId, Subscription};
use crate::time::WallTime;

const FIRST_ID: ResourceId = ResourceId(0);
const LAST_ID: ResourceId = ResourceId(u128::MAX);

/// Project, name and a queue.
type NameIndex = BTreeSet<(String, String, QueueId)>;

/// Message queues, redrives and subscriptions.
#[derive(Debug, Default)]
pub struct MessageCatalog {
    rows: BTreeMap<AdminKey, AdminRow>,
    names: NameIndex,
    /// Queues by the name of their dead-letter queue.
    sources: NameIndex,
    redriving: BTreeSet<QueueId>,
    pub(super) reply_expiry: BTreeSet<(WallTime, u128)>,
}

impl MessageCatalog {
    pub fn queue(&self, id: QueueId) -> Option<&Arc<Queue>> {
        let AdminRow::Queue(queue) = self.row(AdminKey::Queue(id))? else {
            return None;
        };
        Some(queue)
    }

    pub fn find(&self, project: &str, key: &QueueKey) -> Option<&Arc<Queue>> {
        match key {
            QueueKey::Id(id) => self
                .queue(id.queue_id())
                .filter(|queue| queue.id == *id && queue.project == project),
            QueueKey::Name(name) => self.named(&self.names, project, name).next(),
        }
    }

    pub fn queue_count(&self) -> usize {
        self.names.len()
    }

    /// Queues of all projects.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.names.iter().filter_map(|(_, _, id)| self.queue(*id))
    }

    /// A project's queues whose names sort after `name`.
    pub fn queues_after<'a>(
        &'a self,
        project: &'a str,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Queue>> + use<'a> {
        let later = self
            .names
            .range((project.to_owned(), name.to_owned(), QueueId(u64::MAX))..);
        later
            .take_while(move |entry| entry.0 == project)
            .filter_map(|(_, _, id)| self.queue(*id))
    }

    /// Queues that use `target` as their dead-letter queue.
    pub fn sources<'a>(&'a self, target: &'a Queue) -> impl Iterator<Item = &'a Arc<Queue>> {
        self.sources_by_name(target).filter(|source| {
            source
                .settings
                .dead_letter
                .as_ref()
                .is_some_and(|policy| policy.queue == target.id)
        })
    }

    /// Also those whose policy points at a deleted queue of the same name.
    pub(super) fn sources_by_name(&self, target: &Queue) -> impl Iterator<Item = &Arc<Queue>> {
        self.named(&self.sources, &target.project, &target.name)
    }

    /// Queues with an unfinished redrive.
    pub fn redriving(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.redriving.iter().filter_map(|id| self.queue(*id))
    }

    /// A queue's redrives, oldest first.
    pub fn redrives(&self, queue: QueueId) -> impl DoubleEndedIterator<Item = &Redrive> {
        let rows = self
            .rows
            .range(AdminKey::Redrive(queue, FIRST_ID)..=AdminKey::Redrive(queue, LAST_ID));
        rows.filter_map(|(_, row)| {
            if let AdminRow::Redrive(redrive) = row {
                Some(&**redrive)
            } else {
                None
            }
        })
    }

    pub fn redrive(&self, queue: QueueId, id: ResourceId) -> Result<&Redrive, AdminError> {
        self.redrives(queue)
            .rfind(|redrive| redrive.id == id)
            .ok_or(AdminError::RedriveNotFound)
    }

    /// The policy of the queue's unfinished redrive. SQS move tasks and redrives begun below feature level 3
    /// have none.
    pub fn on_expired(&self, queue: QueueId) -> Option<OnExpired> {
        let AdminRow::OnExpired(on_expired) = self.row(AdminKey::OnExpired(queue))? else {
            return None;
        };
        Some(*on_expired)
    }

    /// A queue's subscriptions, oldest first.
    pub fn subscriptions(&self, queue: QueueId) -> impl Iterator<Item = &Subscription> {
        self.subscriptions_between(queue, queue)
    }

    pub fn all_subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions_between(QueueId(0), QueueId(u64::MAX))
    }

    pub fn subscription(&self, queue: QueueId, id: ResourceId) -> Result<&Subscription, AdminError> {
        self.subscriptions(queue)
            .find(|subscription| subscription.id == id)
            .ok_or(AdminError::SubscriptionNotFound)
    }

    fn subscriptions_between(&self, first: QueueId, last: QueueId) -> impl Iterator<Item = &Subscription> {
        let rows = self
            .rows
            .range(AdminKey::Subscription(first, FIRST_ID)..=AdminKey::Subscription(last, LAST_ID));
        rows.filter_map(|(_, row)| {
            if let AdminRow::Subscription(subscription) = row {
                Some(&**subscription)
            } else {
                None
            }
        })
    }

    fn named<'a>(
        &'a self,
        index: &'a NameIndex,
        project: &str,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Queue>> + use<'a> {
        let first = (project.to_owned(), name.to_owned(), QueueId(0));
        let entries = index.range(&first..);
        entries
            .take_while(move |(project, name, _)| *project == first.0 && *name == first.1)
            .filter_map(|(_, _, id)| self.queue(*id))
    }

    pub(crate) fn row(&self, key: AdminKey) -> Option<&AdminRow> {
        self.rows.get(&key)
    }

    /// Stores a row. Returns false if it does not fit its key.
    pub(crate) fn put(&mut self, key: AdminKey, row: AdminRow) -> bool {
        self.remove(key);
        match (key, &row) {
            (AdminKey::Queue(id), AdminRow::Queue(queue)) if id == queue.queue_id() => {
                self.names.insert(entry(queue, &queue.name));
                self.sources.extend(
                    queue
                        .settings
                        .dead_letter
                        .iter()
                        .map(|policy| entry(queue, &policy.queue_name)),
                );
                self.redriving.extend(queue.redrive.map(|_| id));
            }
            (AdminKey::Reply(key), AdminRow::Reply { expires, .. }) => {
                self.reply_expiry.insert((*expires, key));
            }
            (AdminKey::Redrive(_, id), AdminRow::Redrive(redrive)) if id == redrive.id => {}
            (AdminKey::Subscription(_, id), AdminRow::Subscription(subscription))
                if id == subscription.id => {}
            (AdminKey::OnExpired(_), AdminRow::OnExpired(_)) => {}
            (_, _) => return false,
        }
        self.rows.insert(key, row);
        true
    }

    pub(crate) fn remove(&mut self, key: AdminKey) {
        match (key, self.rows.remove(&key)) {
            (AdminKey::Queue(id), Some(AdminRow::Queue(queue))) => {
                self.names.remove(&entry(&queue, &queue.name));
                if let Some(policy) = &queue.settings.dead_letter {
                    self.sources.remove(&entry(&queue, &policy.queue_name));
                }
                self.redriving.remove(&id);
            }
            (AdminKey::Reply(key), Some(AdminRow::Reply { expires, .. })) => {
                self.reply_expiry.remove(&(expires, key));
            }
            (_, _) => {}
        }
    }

    /// Keys of all rows after the given one, ascending.
    pub(crate) fn keys_after(&self, after: Option<CatalogRowKey>) -> impl Iterator<Item = CatalogRowKey> {
        let from = if let Some(CatalogRowKey::Messages(key)) = after {
            Bound::Excluded(key)
        } else {
            Bound::Unbounded
        };
        let keys = self
            .rows
            .range((from, Bound::Unbounded))
            .map(|(key, _)| CatalogRowKey::Messages(*key));
        keys.take_while(move |key| after < Some(*key))
    }
}

fn entry(queue: &Queue, name: &str) -> (String, String, QueueId) {
    (queue.project.clone(), name.to_owned(), queue.queue_id())
}
