//! The body of a message in an inbox or backlog. It is stored with bincode, so its types never gain a field.

use std::sync::OnceLock;

use bytes::Bytes;
use laneway_node::internal::Job;
use laneway_node::messages::{Message, MessageId, NewMessage, ResourceId, WallTime};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use crate::types::{Endpoint, Publish, Subscription};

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
    /// Set in a backlog. In an inbox, the queue's message has these values.
    pub(crate) stamp: Option<Stamp>,
    /// Makes the record a request to confirm the subscription.
    pub(crate) token: Option<String>,
}

/// A subscription as it was at the publish, so that later changes do not affect the message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) subscription: ResourceId,
    /// `None` for a URL.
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
                Endpoint::Url(_) => None,
            },
            raw: subscription.settings.raw,
        }
    }
}

impl Record {
    pub(crate) fn to_message(&self) -> (NewMessage, Job) {
        let message = NewMessage {
            body: codec::encode(self).into(),
            ..NewMessage::default()
        };
        let job = Job {
            encrypts: self.is_encrypted,
            ..Job::default()
        };
        (message, job)
    }
}

/// A record that is being delivered.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) record: Record,
    pub(crate) stamp: Stamp,
    /// Attempts so far, including this one.
    pub(crate) receive_count: u32,
    /// What the copies for queues share: the raw body, and the envelope up to its last field.
    pub(crate) raw_body: OnceLock<Bytes>,
    pub(crate) envelope_start: OnceLock<Vec<u8>>,
}

/// One message for one subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery<'a> {
    pub(crate) notification: &'a Notification,
    pub(crate) target: &'a Target,
}

impl Notification {
    pub(crate) fn decode(message: &Message) -> Result<Self, codec::DecodeError> {
        let record: Record = codec::decode(&message.body)?;
        let own = Stamp {
            id: message.id,
            published: message.sent,
            seq: message.seq,
        };
        Ok(Self {
            stamp: record.stamp.unwrap_or(own),
            record,
            receive_count: message.receive_count,
            raw_body: OnceLock::new(),
            envelope_start: OnceLock::new(),
        })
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
    pub(crate) fn to_backlog(self, is_fifo: bool) -> (NewMessage, Job) {
        let Notification { record, stamp, .. } = self.notification;
        let own = Record {
            topic: record.topic.clone(),
            origin: record.origin.clone(),
            message: record.message.clone(),
            targets: vec![self.target.clone()],
            is_encrypted: record.is_encrypted,
            stamp: Some(*stamp),
            token: None,
        };
        let (mut message, job) = own.to_message();
        message.group_id = is_fifo.then(|| "all".to_owned());
        message.dedup_id = is_fifo.then(|| stamp.id.to_string());
        (message, job)
    }
}
