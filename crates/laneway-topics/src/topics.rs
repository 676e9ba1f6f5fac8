//! The handle that adapters use, and creating, changing and deleting topics.

use std::fmt;
use std::sync::Arc;

use laneway_node::budget::ResponseBudget;
use laneway_node::memory::{Cap, MemoryKind};
use laneway_node::messages::{Messages, Page, PageRequest, ResourceId};
use laneway_node::registry::{Registry, Write, WriteError};
use laneway_node::{Node, RequestError};
use laneway_webhook::Outbound;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::directory::{Directory, Row, Stored, TABLE, topic_key};
use crate::error::{Error, Result};
use crate::ids::new_id;
use crate::queues::Owners;
use crate::signing::Signer;
use crate::status::{Counters, Failures};
use crate::types::{Topic, TopicDetails, TopicRef, TopicSettings};
use crate::validate;

/// With the limit on its subscriptions, one project can fill half of the registry table.
const TOPICS_PER_PROJECT_MAX: usize = 20_000;

/// One topic or subscription as it is stored, with its tags, filter and metadata.
const ROW_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug)]
pub struct Options {
    /// For ARNs, like the account.
    pub region: String,
    pub account_id: String,
    /// The base URL in the envelope of a message that was published without one.
    pub origin: String,
    /// Sends to URLs within the webhooks' address rules and limits.
    pub outbound: Outbound,
    /// Pays for the messages that are being delivered.
    pub budget: ResponseBudget,
}

/// The topics of a cluster, as one node serves them. Reads reflect every write that was answered. Cheap to
/// clone.
#[derive(Clone)]
pub struct Topics(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) node: Node,
    pub(crate) registry: Registry,
    pub(crate) options: Options,
    directory: Mutex<Directory>,
    /// When the last sync began, and how it ended.
    last_sync: tokio::sync::Mutex<Option<(Instant, Result<(), RequestError>)>>,
    pub(crate) counters: Counters,
    pub(crate) failures: Failures,
    pub(crate) signer: Signer,
    /// The copies that this node is sending to queues.
    pub(crate) copies: Arc<Cap>,
}

impl fmt::Debug for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topics").finish_non_exhaustive()
    }
}

impl Topics {
    /// Nothing is delivered from this node until a [`crate::Dispatcher`] runs.
    pub fn new(node: Node, options: Options) -> Self {
        let topics = Self(Arc::new(Shared {
            registry: node.registry(),
            copies: Cap::new(node.memory().plan().topic_copies),
            directory: Mutex::new(Directory::new(&node)),
            node,
            options,
            last_sync: tokio::sync::Mutex::default(),
            counters: Counters::default(),
            failures: Failures::default(),
            signer: Signer::new(),
        }));
        let owners = Arc::new(Owners(Arc::downgrade(&topics.0)));
        topics.0.node.inspector().set_topic_backlogs(owners);
        topics
    }

    pub fn topic_arn(&self, name: &str) -> String {
        let options = &self.0.options;
        format!("arn:aws:sns:{}:{}:{name}", options.region, options.account_id)
    }

    pub fn subscription_arn(&self, topic_name: &str, id: ResourceId) -> String {
        format!("{}:{id}", self.topic_arn(topic_name))
    }

    /// Creates a topic with the default settings as `edit` changes them. An existing topic is returned if
    /// `edit` would not change it. The flag tells whether it was created.
    pub async fn create_topic(
        &self,
        name: &TopicRef,
        edit: impl Fn(&mut TopicSettings),
    ) -> Result<(TopicDetails, bool)> {
        let now = self.messages().now();
        let mut topic = Topic {
            id: new_id(now),
            project: name.project.clone(),
            name: name.name.clone(),
            settings: TopicSettings::default(),
            created: now,
        };
        edit(&mut topic.settings);
        validate::topic(&topic)?;
        loop {
            match self.topic(name).await {
                Err(Error::TopicNotFound) => {}
                found => {
                    let found = found?;
                    let mut settings = found.topic.settings.clone();
                    edit(&mut settings);
                    let is_same = settings == found.topic.settings;
                    return is_same.then_some((found, false)).ok_or(Error::TopicExists);
                }
            }
            if self.directory().counts(&name.project).0 >= TOPICS_PER_PROJECT_MAX {
                return Err(Error::LimitReached(format!(
                    "a project can have at most {TOPICS_PER_PROJECT_MAX} topics"
                )));
            }
            if self
                .write(topic_key(name), 0, Some(Row::Topic(topic.clone())))
                .await?
            {
                return Ok((self.directory().details(&topic), true));
            }
        }
    }

    pub async fn topic(&self, name: &TopicRef) -> Result<TopicDetails> {
        let topic = self.stored_topic(name).await?.value;
        Ok(self.directory().details(&topic))
    }

    /// `edit` runs again if another change comes first.
    pub async fn update_topic(
        &self,
        name: &TopicRef,
        edit: impl Fn(&mut TopicSettings),
    ) -> Result<TopicDetails> {
        loop {
            let Stored {
                key, revision, value, ..
            } = self.stored_topic(name).await?;
            let mut topic = Topic::clone(&value);
            edit(&mut topic.settings);
            validate::topic(&topic)?;
            if topic == *value || self.write(key, revision, Some(Row::Topic(topic.clone()))).await? {
                return Ok(self.directory().details(&topic));
            }
        }
    }

    /// Also deletes its subscriptions and their backlogs.
    pub async fn delete_topic(&self, name: &TopicRef) -> Result<()> {
        loop {
            let stored = self.stored_topic(name).await?;
            let subscriptions = {
                let directory = self.directory();
                let all = directory.of_topic_after(stored.value.id, ResourceId(0));
                all.map(|subscription| subscription.id).collect()
            };
            if self.write(stored.key, stored.revision, None).await? {
                self.delete_backlogs_of(&subscriptions).await;
                return Ok(());
            }
        }
    }

    /// Lists the project's topics whose names pass the filter, by name.
    pub async fn list_topics(
        &self,
        project: &str,
        page: &PageRequest,
        filter: impl Fn(&str) -> bool,
    ) -> Result<Page<TopicDetails>> {
        const CURSOR_PREFIX: &str = "after.";
        let cursor = page.cursor.as_deref();
        let after = cursor.map_or(Some(""), |cursor| cursor.strip_prefix(CURSOR_PREFIX));
        let after = after.ok_or_else(Error::invalid_cursor)?;
        self.sync().await?;
        let directory = self.directory();
        let topics = directory
            .topics_after(project, after)
            .filter(|topic| filter(&topic.name))
            .map(|topic| directory.details(topic));
        Ok(take_page(topics, page, |last| {
            format!("{CURSOR_PREFIX}{}", last.topic.name)
        }))
    }

    pub(crate) fn messages(&self) -> &Messages {
        self.0.node.message_queues()
    }

    /// What this node's replica of the catalog holds. Call [`Self::sync`] first unless that may lag.
    pub(crate) fn directory(&self) -> MutexGuard<'_, Directory> {
        let mut directory = self.0.directory.lock();
        directory.refresh(&self.0.node);
        directory
    }

    pub(crate) async fn stored_topic(&self, name: &TopicRef) -> Result<Stored<Topic>> {
        self.sync().await?;
        self.directory().topic(name).cloned().ok_or(Error::TopicNotFound)
    }

    /// Waits until this node has every committed write. Every publish needs this, so concurrent callers share
    /// one round trip.
    pub(crate) async fn sync(&self) -> Result<(), RequestError> {
        let asked = Instant::now();
        let mut last = self.0.last_sync.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(began, _)| *began > asked) {
            return result.clone();
        }
        let began = Instant::now();
        let result = Box::pin(self.0.registry.sync(TABLE)).await;
        *last = Some((began, result.clone()));
        result
    }

    /// Sets or deletes a row. Returns false if it no longer has `revision`, which is 0 for an absent row.
    pub(crate) async fn write(&self, key: u128, revision: u64, row: Option<Row>) -> Result<bool> {
        let value = row
            .as_ref()
            .map(|row| serde_json::to_vec(row).expect("all maps have string keys"));
        if value.as_ref().is_some_and(|value| value.len() > ROW_BYTES_MAX) {
            return Err(Error::invalid(format!(
                "the settings, with tags and policies, exceed {ROW_BYTES_MAX} bytes"
            )));
        }
        let mut room = None;
        if let Some((row, json)) = row.as_ref().zip(value.as_ref()) {
            let before = self.directory().bytes_at(key);
            let growth = row.memory_bytes(json.len()).saturating_sub(before);
            if growth > 0 {
                let quota = Box::pin(self.messages().reserve_for_topics(row.project(), growth)).await?;
                room = Some((
                    quota,
                    self.0.node.memory().try_charge(MemoryKind::Topics, growth)?,
                ));
            }
        }
        let write = Write {
            table: TABLE,
            key,
            value: value.map(Into::into),
            if_revision: Some(revision),
            ttl_seconds: None,
        };
        let written = Box::pin(self.0.registry.write(write)).await?;
        // The directory charges the row before its reservation ends.
        drop(self.directory());
        drop(room);
        match written {
            Ok(()) => Ok(true),
            Err(WriteError::Conflict) => Ok(false),
            Err(error) => Err(Error::LimitReached(format!(
                "cannot store another topic or subscription: {error}"
            ))),
        }
    }
}

pub(crate) fn take_page<T>(
    mut all: impl Iterator<Item = T>,
    page: &PageRequest,
    cursor_of: impl FnOnce(&T) -> String,
) -> Page<T> {
    let items: Vec<T> = all.by_ref().take(page.limit as usize).collect();
    let next_cursor = all.next().and_then(|_| items.last()).map(cursor_of);
    Page { items, next_cursor }
}
