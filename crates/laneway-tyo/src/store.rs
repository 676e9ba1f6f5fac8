//! Replicated state: a registry entry and a queue per durable subscription, a dead-letter queue per realm,
//! and used nonces.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use laneway_node::messages::{ErrorCode, Messages, NewQueue, PageRequest, Queue, QueuePatch, QueueRef};
use laneway_node::registry::{Registry, Table, Write, WriteError, tables};
use laneway_node::{Buffer, Node};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, UNAVAILABLE};
use crate::fields::Json;
use crate::ids::{hash, now_ms, random_id};
use crate::subscription::Subscription;

const SUBSCRIPTIONS: Table = tables::TYO_SUBSCRIPTIONS;
const NONCES: Table = tables::TYO_NONCES;
pub(crate) const AUTH_CHANGES: Table = tables::TYO_AUTH_CHANGES;
pub(crate) const ENROLMENTS: Table = tables::TYO_ENROLMENTS;

/// No API key can have this project, so other protocols cannot reach the queues.
pub(crate) const PROJECT: &str = "tyo:mq";
const DEAD_LETTER_PREFIX: &str = "dlq-";
const RETENTION_SECONDS: u32 = 14 * 86_400;
/// A proof is valid for ten minutes. The rest allows for the nodes' clocks.
const NONCE_SECONDS: u32 = 900;
pub(crate) const FAILOVER_WAIT: Duration = Duration::from_secs(30);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
pub(crate) const TTL_MS_DEFAULT: u64 = 86_400_000;

/// The body of a queued message, stored as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record<E = Json> {
    pub(crate) id: String,
    pub(crate) created_ms: u64,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) envelope: E,
}

impl<E> Record<E> {
    pub(crate) fn new(envelope: E, ttl_ms: Option<u64>) -> Self {
        Self {
            id: format!("msg-{}", random_id()),
            created_ms: now_ms(),
            ttl_ms,
            envelope,
        }
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let mut text = Buffer::with_capacity(256);
    serde_json::to_writer(&mut text, value).expect("all maps have string keys");
    text.into()
}

pub(crate) fn decode<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| Error::new(500, format!("A stored record is unreadable: {error}")))
}

pub(crate) fn queue_of(subscription: u128) -> QueueRef {
    QueueRef::new(PROJECT, &queue_name(subscription))
}

fn queue_name(subscription: u128) -> String {
    format!("sub-{subscription:032x}")
}

/// The subscription that a queue belongs to.
pub(crate) fn subscription_of(registry: &Registry, queue: &Queue) -> Option<Subscription> {
    let id = u128::from_str_radix(queue.name.strip_prefix("sub-")?, 16).ok()?;
    decode(&registry.get(SUBSCRIPTIONS, id)?.value).ok()
}

pub(crate) fn realm_of(queue: &Queue) -> &str {
    queue.settings.metadata.get("realm").map_or("", String::as_str)
}

pub(crate) fn holds_dead_letters(queue: &Queue) -> bool {
    queue.name.starts_with(DEAD_LETTER_PREFIX)
}

/// Repeats an idempotent request over a failover. Clients expect no response to most events, so they would
/// not.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(request: impl Fn() -> F) -> Result<T> {
    let started = Instant::now();
    loop {
        match Box::pin(request()).await {
            Err(error) if error.code == UNAVAILABLE && started.elapsed() < FAILOVER_WAIT => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) messages: Messages,
    pub(crate) registry: Registry,
    pub(crate) access: laneway_node::access::Access,
    /// How many subscriptions were decoded.
    #[cfg(test)]
    pub(crate) reads: std::sync::atomic::AtomicUsize,
}

impl Store {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            messages: node.message_queues().clone(),
            registry: node.registry(),
            access: node.access().clone(),
            #[cfg(test)]
            reads: 0.into(),
        }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.registry.revision(SUBSCRIPTIONS)
    }

    pub(crate) async fn sync(&self) -> Result<()> {
        Ok(self.registry.sync(SUBSCRIPTIONS).await?)
    }

    /// The subscriptions that changed between two revisions, if that is known.
    pub(crate) fn changes(&self, from: u64, to: u64) -> Option<Vec<u128>> {
        self.registry.changes(SUBSCRIPTIONS, from, to)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u128> {
        self.registry.entries(SUBSCRIPTIONS).into_iter().map(|(id, _)| id)
    }

    pub(crate) fn subscription(&self, id: u128) -> Option<Subscription> {
        #[cfg(test)]
        self.reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        decode(&self.registry.get(SUBSCRIPTIONS, id)?.value).ok()
    }

    pub(crate) fn subscriptions(&self) -> Vec<Subscription> {
        self.ids().filter_map(|id| self.subscription(id)).collect()
    }

    pub(crate) fn contains(&self, subscription: u128) -> bool {
        self.registry.get(SUBSCRIPTIONS, subscription).is_some()
    }

    /// Stores the subscription and returns its queue. The queue comes first, since producers act on the entry
    /// at once.
    pub(crate) async fn save(&self, subscription: &Subscription) -> Result<Arc<Queue>> {
        let (id, value) = (subscription.id(), encode(subscription));
        let queue = self
            .open(queue_name(id), &subscription.realm, RETENTION_SECONDS)
            .await?;
        self.sync().await?;
        if self
            .registry
            .get(SUBSCRIPTIONS, id)
            .is_none_or(|entry| entry.value != value)
        {
            self.write(id, Some(value)).await?;
        }
        Ok(queue)
    }

    pub(crate) async fn remove(&self, subscription: u128) -> Result<()> {
        self.write(subscription, None).await?;
        self.delete(&queue_of(subscription)).await
    }

    /// Deletes a realm's subscriptions, messages and dead letters.
    pub(crate) async fn purge(&self, realm: &str) -> Result<()> {
        self.sync().await?;
        for subscription in self.subscriptions() {
            if subscription.realm == realm {
                self.write(subscription.id(), None).await?;
            }
        }
        for queue in self.queues().await? {
            if realm_of(&queue) == realm {
                self.delete(&QueueRef::from(&*queue)).await?;
            }
        }
        Ok(())
    }

    async fn delete(&self, queue: &QueueRef) -> Result<()> {
        match self.messages.delete_queue(queue, true).await {
            Err(error) if error.code != ErrorCode::QueueNotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(crate) async fn dead_letter_queue(&self, realm: &str) -> Result<Arc<Queue>> {
        self.open(
            format!("{DEAD_LETTER_PREFIX}{:032x}", hash(&[realm])),
            realm,
            u32::MAX,
        )
        .await
    }

    pub(crate) async fn queues(&self) -> Result<Vec<Arc<Queue>>> {
        let (mut queues, mut cursor) = (Vec::new(), None);
        loop {
            let page = self
                .messages
                .list_queues(PROJECT, &PageRequest { limit: 1_000, cursor }, |_| true)
                .await?;
            queues.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(queues);
            }
        }
    }

    pub(crate) async fn use_nonce(&self, nonce: &str) -> Result<()> {
        let write = Write {
            table: NONCES,
            key: hash(&[nonce]),
            value: Some(Bytes::new()),
            if_revision: Some(0),
            ttl_seconds: Some(NONCE_SECONDS),
        };
        match self.registry.write(write).await? {
            Err(WriteError::Conflict) => Err(Error::new(401, "Manager proof nonce was already used")),
            result => Ok(result?),
        }
    }

    async fn write(&self, key: u128, value: Option<Bytes>) -> Result<()> {
        Ok(self
            .registry
            .write(Write {
                table: SUBSCRIPTIONS,
                key,
                value,
                if_revision: None,
                ttl_seconds: None,
            })
            .await??)
    }

    async fn open(&self, name: String, realm: &str, retention_seconds: u32) -> Result<Arc<Queue>> {
        match self.messages.queue(&QueueRef::new(PROJECT, &name)).await {
            Err(error) if error.code == ErrorCode::QueueNotFound => {}
            found => return Ok(found?),
        }
        let settings = QueuePatch {
            retention_seconds: Some(retention_seconds),
            message_bytes_max: Some(16 << 20),
            metadata: [("realm".to_owned(), Some(realm.to_owned()))].into(),
            ..QueuePatch::default()
        };
        let new = NewQueue {
            project: PROJECT.to_owned(),
            name,
            settings,
            single_lane: true,
            ..NewQueue::default()
        };
        Ok(self.messages.create_internal_queue(new, None).await?.0)
    }
}
