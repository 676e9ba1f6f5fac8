//! Consumer groups that subscribe to a namespace or task.
//!
//! The command that creates a matching queue also registers these groups, so they get its first message
//! whether or not a pop is running.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::discovery::is_younger;
use super::{CatalogMachine, CatalogRefusal, CatalogReply, Discovery, GroupRecord};
use crate::ids::{CatalogVersion, QueueId};
use crate::settings::{GroupRow, GroupStart, QueueRow};

/// An owned [`Discovery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueueFilter {
    /// `None` matches any namespace.
    pub namespace: Option<String>,
    /// `None` matches any task.
    pub task: Option<String>,
}

impl QueueFilter {
    /// Whether the queue is listed and has this namespace and task.
    pub fn matches(&self, row: &QueueRow) -> bool {
        Discovery {
            namespace: self.namespace.as_deref(),
            task: self.task.as_deref(),
        }
        .finds(row)
    }
}

impl From<Discovery<'_>> for QueueFilter {
    fn from(by: Discovery<'_>) -> Self {
        Self {
            namespace: by.namespace.map(str::to_owned),
            task: by.task.map(str::to_owned),
        }
    }
}

/// A group that reads all queues matching a filter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Subscription {
    /// Which queues.
    pub filter: QueueFilter,
    /// The group, when it subscribed, and where it starts in queues created later.
    pub group: GroupRow,
    /// The group gets only the newest message of each lane.
    pub conflates: bool,
}

impl CatalogMachine {
    /// Whether `group` has a subscription with exactly this filter.
    pub fn is_subscribed(&self, filter: &QueueFilter, group: &str) -> bool {
        self.records
            .subscriptions
            .get(filter)
            .is_some_and(|groups| groups.contains_key(group))
    }

    /// Filters are limited like queues, and the groups of a filter like those of a queue.
    pub(super) fn subscribe(&mut self, filter: QueueFilter, name: String, conflates: bool) -> CatalogReply {
        let filters = &self.records.subscriptions;
        match filters.get(&filter) {
            Some(groups) if groups.contains_key(&name) => return CatalogReply::Done,
            Some(groups) if groups.len() >= self.limits.groups_per_queue_max as usize => {
                return CatalogReply::Refused(CatalogRefusal::GroupsFull);
            }
            None if filters.len() >= self.limits.queues_max as usize => {
                return CatalogReply::Refused(CatalogRefusal::QueuesFull);
            }
            Some(_) | None => {}
        }
        let group = GroupRow {
            name,
            start: GroupStart::Beginning,
            registered: self.stamps().wall,
            version: self.version(),
        };
        self.add_subscription(Subscription {
            filter,
            group,
            conflates,
        });
        CatalogReply::Done
    }

    pub(super) fn add_subscription(&mut self, subscription: Subscription) {
        let version = self.advance_version();
        self.put_record(version, GroupRecord::Subscription(subscription));
    }

    pub(super) fn unsubscribe(&mut self, group: &str) {
        let filters = self.records.subscriptions.values();
        let versions: Vec<_> = filters.filter_map(|groups| groups.get(group).copied()).collect();
        for version in versions {
            self.remove_record(version);
            self.advance_version();
        }
    }

    /// A new version that changes nothing in partitions. They must still reach it, so it is sent as a
    /// deletion on queue 0, which never exists.
    fn advance_version(&mut self) -> CatalogVersion {
        self.add_group_tombstone(QueueId(0), "")
    }

    /// Registers the groups whose filter matches the queue now and did not match its row `before`.
    pub(super) fn register_subscribers(&mut self, queue: QueueId, before: Option<&QueueRow>) {
        let row = &self.tables.queues[&queue];
        let filters = Discovery::of(row).map(QueueFilter::from);
        let versions: Vec<_> = filters
            .into_iter()
            .chain([QueueFilter::default()])
            .filter(|filter| filter.matches(row) && !before.is_some_and(|before| filter.matches(before)))
            .filter_map(|filter| self.records.subscriptions.get(&filter))
            .flat_map(BTreeMap::values)
            .copied()
            .collect();
        for version in versions {
            if let GroupRecord::Subscription(subscription) = self.tables.group_records[&version].clone() {
                self.register_subscriber(queue, &subscription);
            }
        }
    }

    /// A queue older than the subscription is left to the group's next pop, which says where to start.
    pub(super) fn register_subscriber(&mut self, queue: QueueId, subscription: &Subscription) {
        let group = &subscription.group;
        if is_younger(&self.tables.queues[&queue], group)
            && self.group(queue, &group.name).is_none()
            && self.has_room_for_group(queue)
        {
            self.add_group(queue, &group.name, group.start, subscription.conflates);
        }
    }
}
