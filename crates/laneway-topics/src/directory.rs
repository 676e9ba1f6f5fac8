//! This node's index of the registry table that holds topics and subscriptions.
//!
//! A row's key is a hash of what must be unique: a topic's name, or a subscription's topic and endpoint.
//! Deleting a topic is one write. Its subscriptions stay as orphans, which no lookup returns, until the
//! janitor removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use laneway_node::Node;
use laneway_node::memory::{MemoryCharge, MemoryKind};
use laneway_node::messages::ResourceId;
use laneway_node::registry::{Entry, Table, tables};
use serde::{Deserialize, Serialize};

use crate::filter::FilterIndex;
use crate::ids::hash;
use crate::types::{Endpoint, Subscription, Topic, TopicDetails, TopicRef};
use crate::validate;

pub(crate) const TABLE: Table = tables::TOPICS;

/// Stored as JSON.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Row {
    Topic(Topic),
    Subscription(Subscription),
}

pub(crate) fn topic_key(topic: &TopicRef) -> u128 {
    hash(&("topic", topic))
}

pub(crate) fn subscription_key(topic: ResourceId, endpoint: &Endpoint) -> u128 {
    hash(&("subscription", topic, endpoint))
}

/// A row, with what a conditional write to it needs.
#[derive(Clone, Debug)]
pub(crate) struct Stored<T> {
    pub(crate) key: u128,
    pub(crate) revision: u64,
    pub(crate) value: Arc<T>,
    /// See [`Row::memory_bytes`].
    pub(crate) bytes: u64,
}

/// The confirmed subscriptions of a topic at one moment.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) subscriptions: Vec<Arc<Subscription>>,
    /// Differs after any change of them.
    pub(crate) fingerprint: u128,
    pub(crate) filters_body: bool,
    /// Built by the first publish, outside the directory's lock.
    index: OnceLock<FilterIndex<Arc<Subscription>>>,
}

impl Routes {
    pub(crate) fn index(&self) -> &FilterIndex<Arc<Subscription>> {
        // A stored policy was valid. Should a later release reject it, too many copies are better than none.
        let entry =
            |one: &Arc<Subscription>| (validate::filter(&one.settings).ok().flatten(), Arc::clone(one));
        self.index
            .get_or_init(|| FilterIndex::new(self.subscriptions.iter().map(entry)))
    }
}

#[derive(Default)]
struct Members {
    subscriptions: BTreeMap<ResourceId, Stored<Subscription>>,
    routes: Option<Arc<Routes>>,
}

#[derive(Default)]
struct Project {
    topics: BTreeMap<String, Stored<Topic>>,
    subscriptions: BTreeMap<ResourceId, Stored<Subscription>>,
    bytes: u64,
}

pub(crate) struct Directory {
    /// Pays for all rows.
    charge: MemoryCharge,
    revision: u64,
    topics: BTreeMap<u128, Stored<Topic>>,
    subscriptions: BTreeMap<u128, Stored<Subscription>>,
    projects: BTreeMap<String, Project>,
    /// By topic id.
    members: BTreeMap<ResourceId, Members>,
}

impl Directory {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            charge: node.memory().charge(MemoryKind::Topics, 0),
            revision: 0,
            topics: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            projects: BTreeMap::new(),
            members: BTreeMap::new(),
        }
    }

    /// Catches up with this node's replica of the table, and tells the quotas what each project's rows take.
    pub(crate) fn refresh(&mut self, node: &Node) {
        let registry = node.registry();
        let revision = registry.revision(TABLE);
        if revision == self.revision {
            return;
        }
        let mut changed = BTreeSet::new();
        if let Some(keys) = registry.changes(TABLE, self.revision, revision) {
            for key in keys {
                changed.extend(self.remove(key));
                if let Some(entry) = registry.get(TABLE, key) {
                    changed.extend(self.insert(key, &entry));
                }
            }
        } else {
            changed.extend(std::mem::replace(self, Self::new(node)).projects.into_keys());
            for (key, entry) in registry.entries(TABLE) {
                changed.extend(self.insert(key, &entry));
            }
        }
        for project in changed {
            let bytes = self.projects.get(&project).map_or(0, |own| own.bytes);
            node.message_queues().set_topic_bytes(&project, bytes);
        }
        self.revision = revision;
    }

    /// Returns the row's project.
    fn insert(&mut self, key: u128, entry: &Entry) -> Option<String> {
        let row: Row = serde_json::from_slice(&entry.value)
            .inspect_err(|error| tracing::error!(%error, "a stored topic or subscription is unreadable"))
            .ok()?;
        let (revision, bytes) = (entry.revision, row.memory_bytes(entry.value.len()));
        let project_name = row.project().to_owned();
        let project = self.projects.entry(project_name.clone()).or_default();
        project.bytes += bytes;
        self.charge.resize(self.charge.bytes() + bytes);
        match row {
            Row::Topic(topic) => {
                let (name, value) = (topic.name.clone(), Arc::new(topic));
                let stored = Stored {
                    key,
                    revision,
                    value,
                    bytes,
                };
                project.topics.insert(name, stored.clone());
                self.topics.insert(key, stored);
            }
            Row::Subscription(one) => {
                let members = self.members.entry(one.topic_id).or_default();
                let (id, value) = (one.id, Arc::new(one));
                let stored = Stored {
                    key,
                    revision,
                    value,
                    bytes,
                };
                project.subscriptions.insert(id, stored.clone());
                members.subscriptions.insert(id, stored.clone());
                members.routes = None;
                self.subscriptions.insert(key, stored);
            }
        }
        Some(project_name)
    }

    /// Returns the row's project.
    fn remove(&mut self, key: u128) -> Option<String> {
        let bytes = self.bytes_at(key);
        self.charge.resize(self.charge.bytes() - bytes);
        if let Some(Stored { value: topic, .. }) = self.topics.remove(&key) {
            let project = self.projects.get_mut(&topic.project)?;
            project.topics.remove(&topic.name);
            project.bytes -= bytes;
            return Some(topic.project.clone());
        }
        let one = self.subscriptions.remove(&key)?.value;
        if let Some(members) = self.members.get_mut(&one.topic_id) {
            members.subscriptions.remove(&one.id);
            members.routes = None;
            if members.subscriptions.is_empty() {
                self.members.remove(&one.topic_id);
            }
        }
        let project = self.projects.get_mut(&one.topic.project)?;
        project.subscriptions.remove(&one.id);
        project.bytes -= bytes;
        Some(one.topic.project.clone())
    }

    /// The memory of a row, or 0 if it is absent.
    pub(crate) fn bytes_at(&self, key: u128) -> u64 {
        let of_topic = self.topics.get(&key).map(|stored| stored.bytes);
        let of_subscription = || self.subscriptions.get(&key).map(|stored| stored.bytes);
        of_topic.or_else(of_subscription).unwrap_or(0)
    }

    pub(crate) fn topic(&self, topic: &TopicRef) -> Option<&Stored<Topic>> {
        self.projects.get(&topic.project)?.topics.get(&topic.name)
    }

    pub(crate) fn topics_after(&self, project: &str, name: &str) -> impl Iterator<Item = &Topic> {
        let later = (Bound::Excluded(name), Bound::Unbounded);
        let topics = self
            .projects
            .get(project)
            .map(|own| own.topics.range::<str, _>(later));
        topics.into_iter().flatten().map(|(_, stored)| &*stored.value)
    }

    pub(crate) fn details(&self, topic: &Topic) -> TopicDetails {
        let (mut confirmed, mut pending) = (0, 0);
        for one in self.of_topic_after(topic.id, ResourceId(0)) {
            *(if one.is_pending() {
                &mut pending
            } else {
                &mut confirmed
            }) += 1;
        }
        TopicDetails {
            topic: topic.clone(),
            confirmed,
            pending,
        }
    }

    /// The numbers of a project's topics and subscriptions.
    pub(crate) fn counts(&self, project: &str) -> (usize, usize) {
        let counts = |own: &Project| (own.topics.len(), own.subscriptions.len());
        self.projects.get(project).map(counts).unwrap_or_default()
    }

    pub(crate) fn subscription_count(&self, topic: ResourceId) -> usize {
        self.members.get(&topic).map_or(0, |own| own.subscriptions.len())
    }

    pub(crate) fn routes(&mut self, topic: ResourceId) -> Arc<Routes> {
        let Some(Members {
            subscriptions,
            routes,
        }) = self.members.get_mut(&topic)
        else {
            return Arc::default();
        };
        let build = || {
            let confirmed = || subscriptions.values().filter(|one| !one.value.is_pending());
            Arc::new(Routes {
                subscriptions: confirmed().map(|one| Arc::clone(&one.value)).collect(),
                fingerprint: hash(&confirmed().map(|one| one.revision).collect::<Vec<_>>()),
                filters_body: confirmed().any(|one| one.value.settings.filters_body),
                index: OnceLock::new(),
            })
        };
        Arc::clone(routes.get_or_insert_with(build))
    }

    pub(crate) fn is_orphan(&self, one: &Subscription) -> bool {
        self.topic(&one.topic)
            .is_none_or(|topic| topic.value.id != one.topic_id)
    }

    pub(crate) fn subscription(&self, project: &str, id: ResourceId) -> Option<&Stored<Subscription>> {
        let found = self.projects.get(project)?.subscriptions.get(&id);
        found.filter(|one| !self.is_orphan(&one.value))
    }

    pub(crate) fn subscription_at(&self, key: u128) -> Option<&Stored<Subscription>> {
        self.subscriptions
            .get(&key)
            .filter(|one| !self.is_orphan(&one.value))
    }

    /// Includes orphans.
    pub(crate) fn all_subscriptions(&self) -> impl Iterator<Item = &Stored<Subscription>> {
        self.subscriptions.values()
    }

    pub(crate) fn of_topic_after(
        &self,
        topic: ResourceId,
        id: ResourceId,
    ) -> impl Iterator<Item = &Subscription> {
        after(self.members.get(&topic).map(|own| &own.subscriptions), id)
    }

    pub(crate) fn of_project_after(
        &self,
        project: &str,
        id: ResourceId,
    ) -> impl Iterator<Item = &Subscription> {
        after(self.projects.get(project).map(|own| &own.subscriptions), id).filter(|one| !self.is_orphan(one))
    }
}

fn after(
    subscriptions: Option<&BTreeMap<ResourceId, Stored<Subscription>>>,
    id: ResourceId,
) -> impl Iterator<Item = &Subscription> {
    let later = subscriptions.map(|all| all.range((Bound::Excluded(id), Bound::Unbounded)));
    later.into_iter().flatten().map(|(_, stored)| &*stored.value)
}
