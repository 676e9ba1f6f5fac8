//! The body of a message in an inbox or backlog. It is stored with bincode, so its types never gain a field.

use std::sync::OnceLock;

use bytes::Bytes;
use laneway_node::messages::{Controls, Message, MessageId, NewMessage, ResourceId, WallTime};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::types::{Endpoint, Publish, Subscription};

/// An envelope without its message, roughly.
const ENVELOPE_BYTES: usize = 1_024;

/// A target with the longest queue name, and its entries in the lists of a fan-out.
const TARGET_BYTES: u64 = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The topic's name.
    pub(crate) topic: String,
    /// The base URL of links in the envelope. Empty for that of the delivering node.
    pub(crate) origin: String,
    pub(crate) message: Publish,
    /// The subscriptions that matched when it was published. In a backlog, only its own.
    pub(crate) targets: Vec<Target>,
    /// Some target is an encrypted queue, so the record is stored encrypted too.
    pub(crate) is_encrypted: bool,
    /// `None` in the record that the publish stored, where the queue's message has these values.
    pub(crate) stamp: Option<Stamp>,
    /// Makes the record a request to confirm the subscription.
    pub(crate) token: Option<String>,
}

/// A subscription as it was at the publish, so that later changes do not affect the message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) subscription: ResourceId,
    /// The message queue. `None` for a URL or a lane queue, which the subscription names.
    pub(crate) queue: Option<String>,
    pub(crate) raw: bool,
}

/// What the publisher was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) id: MessageId,
    pub(crate) published: WallTime,
    pub(crate) seq: u64,
}

impl Target {
    pub(crate) fn of(subscription: &Subscription) -> Self {
        Self {
            subscription: subscription.id,
            queue: match &subscription.endpoint {
                Endpoint::Queue(name) => Some(name.clone()),
                Endpoint::Url(_) | Endpoint::LaneQueue(_) => None,
            },
            raw: subscription.settings.raw,
        }
    }
}

impl Record {
    /// The same message for some of its subscribers.
    pub(crate) fn of(notification: &Notification, targets: Vec<Target>) -> Self {
        let Notification { record, stamp, .. } = notification;
        Self {
            topic: record.topic.clone(),
            origin: record.origin.clone(),
            message: record.message.clone(),
            targets,
            is_encrypted: record.is_encrypted,
            stamp: Some(*stamp),
            token: None,
        }
    }

    pub(crate) fn to_message(&self) -> (NewMessage, Controls) {
        let message = NewMessage {
            body: codec::encode(self).into(),
            ..NewMessage::default()
        };
        let controls = Controls {
            encrypts: self.is_encrypted,
            ..Controls::default()
        };
        (message, controls)
    }
}

/// A record that is being delivered.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) record: Record,
    pub(crate) stamp: Stamp,
    /// Attempts so far, including this one.
    pub(crate) receive_count: u32,
    /// How often this copy was replayed from the dead-letter queue.
    pub(crate) replays: u32,
    /// Its tenant in a standard inbox.
    pub(crate) tenant: Option<String>,
    /// What the copies for queues share: the raw body, and the envelope up to its last field.
    pub(crate) raw_body: OnceLock<Bytes>,
    pub(crate) envelope_start: OnceCell<Vec<u8>>,
    copy_bytes: u64,
}

/// One message for one subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery<'a> {
    pub(crate) notification: &'a Notification,
    pub(crate) target: &'a Target,
}

impl Notification {
    pub(crate) fn decode(message: &Message) -> Result<Self, codec::DecodeError> {
        Ok(Self::new(codec::decode(&message.body)?, message, 0))
    }

    /// `message` is the one in the inbox or backlog.
    pub(crate) fn new(record: Record, message: &Message, replays: u32) -> Self {
        let own = Stamp {
            id: message.id,
            published: message.sent,
            seq: message.seq,
        };
        Self {
            replays,
            stamp: record.stamp.unwrap_or(own),
            copy_bytes: copy_bytes(&record.message),
            record,
            receive_count: message.receive_count,
            tenant: message.group_id.clone(),
            raw_body: OnceLock::new(),
            envelope_start: OnceCell::new(),
        }
    }

    /// The size of one copy with its envelope, at most.
    pub(crate) fn copy_bytes(&self) -> u64 {
        self.copy_bytes
    }

    /// The decoded record, what its copies share, and the lists that fan-out makes of them.
    pub(crate) fn memory_bytes(&self) -> u64 {
        2 * self.copy_bytes + self.record.targets.len() as u64 * TARGET_BYTES
    }

    pub(crate) fn deliveries(&self) -> impl Iterator<Item = Delivery<'_>> {
        self.record.targets.iter().map(|target| Delivery {
            notification: self,
            target,
        })
    }
}

impl Delivery<'_> {
    /// The message for the subscription's backlog. A FIFO backlog is one group, and drops a repeat.
    pub(crate) fn to_backlog(self, is_fifo: bool) -> (NewMessage, Controls) {
        let own = Record::of(self.notification, vec![self.target.clone()]);
        let (mut message, controls) = own.to_message();
        message.group_id = is_fifo.then(|| "all".to_owned());
        message.dedup_id = is_fifo.then(|| self.notification.stamp.id.to_string());
        (message, controls)
    }
}

/// JSON writes up to six bytes for one.
fn copy_bytes(message: &Publish) -> u64 {
    let text = message.queue_body.as_ref().unwrap_or(&message.body).as_bytes();
    let values = message.attributes.iter().map(|attribute| &attribute.value[..]);
    let needs_escape = |byte: &&u8| matches!(**byte, ..b' ' | b'"' | b'\\');
    let escapes = values.chain([text]).flatten().filter(needs_escape).count();
    (ENVELOPE_BYTES + message.bytes() + 5 * escapes) as u64
}
