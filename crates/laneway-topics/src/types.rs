//! Topics, subscriptions and publishes. The first two are stored as JSON, so a new field needs a default.

use std::collections::BTreeMap;
use std::fmt;

use laneway_node::messages::{Attribute, ResourceId, WallTime};
use serde::{Deserialize, Serialize};

/// Names a topic. A topic of another project is not found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicRef {
    pub project: String,
    pub name: String,
}

impl TopicRef {
    pub fn new(project: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            project: project.into(),
            name: name.into(),
        }
    }

    pub fn is_fifo(&self) -> bool {
        is_fifo(&self.name)
    }
}

/// A topic is FIFO exactly if its name ends in `.fifo`.
pub(crate) fn is_fifo(topic_name: &str) -> bool {
    topic_name.ends_with(".fifo")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// A topic that is deleted and created again has a new id.
    pub id: ResourceId,
    pub project: String,
    pub name: String,
    pub settings: TopicSettings,
    pub created: WallTime,
}

impl Topic {
    pub fn is_fifo(&self) -> bool {
        is_fifo(&self.name)
    }

    pub fn to_ref(&self) -> TopicRef {
        TopicRef::new(&self.project, &self.name)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicSettings {
    /// 1,024 to 1,048,576, for body and attributes together. `None` is 262,144.
    pub message_bytes_max: Option<u32>,
    /// FIFO only: the body's SHA-256 is the default dedup id.
    pub content_based_dedup: bool,
    /// FIFO only: a dedup id is unique in its group instead of the topic.
    pub dedup_per_group: bool,
    /// How HTTP subscriptions without a policy of their own retry.
    pub retry: Option<RetryPolicy>,
    /// At most 50. Keys have 1 to 128 characters, and values up to 256.
    pub tags: BTreeMap<String, String>,
    /// What a protocol adapter stores and only echoes.
    pub metadata: BTreeMap<String, String>,
}

impl TopicSettings {
    /// The size limit in force.
    pub fn message_limit(&self) -> u32 {
        self.message_bytes_max.unwrap_or(262_144)
    }
}

/// How a failed POST is repeated. The delay grows in equal steps from the minimum to the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// 0 to 100.
    pub retries: u32,
    /// At least 1.
    pub delay_seconds_min: u32,
    /// At most 3,600.
    pub delay_seconds_max: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            retries: 3,
            delay_seconds_min: 20,
            delay_seconds_max: 20,
        }
    }
}

impl RetryPolicy {
    /// The delay after the failed attempt with this number, counted from 1. `None` if it was the last.
    pub(crate) fn delay_after(self, attempt: u32) -> Option<u32> {
        let (span, steps) = (
            self.delay_seconds_max.saturating_sub(self.delay_seconds_min),
            self.retries.saturating_sub(1).max(1),
        );
        (attempt <= self.retries).then(|| self.delay_seconds_min + span * attempt.saturating_sub(1) / steps)
    }
}

/// A topic with the numbers of its subscriptions.
#[derive(Clone, Debug)]
pub struct TopicDetails {
    pub topic: Topic,
    pub confirmed: u32,
    pub pending: u32,
}

/// Where a subscription delivers.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Endpoint {
    /// The name of a message queue in the topic's project. It need not exist.
    Queue(String),
    /// An `http` or `https` URL.
    Url(String),
    /// The name of a lane queue.
    LaneQueue(String),
}

/// Omits a URL, which may hold a token.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name) => f.debug_tuple("Queue").field(name).finish(),
            Self::LaneQueue(name) => f.debug_tuple("LaneQueue").field(name).finish(),
            Self::Url(_) => f.debug_tuple("Url").finish_non_exhaustive(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub id: ResourceId,
    pub topic: TopicRef,
    pub topic_id: ResourceId,
    pub endpoint: Endpoint,
    pub settings: SubscriptionSettings,
    pub created: WallTime,
    /// Set if the endpoint was asked to confirm.
    pub(crate) confirmation: Option<Confirmation>,
}

impl Subscription {
    /// Whether it waits for its confirmation, and gets no messages.
    pub fn is_pending(&self) -> bool {
        self.confirmation
            .as_ref()
            .is_some_and(|asked| !asked.is_confirmed)
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) secret: u128,
    pub(crate) expires: WallTime,
    pub(crate) is_confirmed: bool,
}

impl fmt::Debug for Confirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Confirmation").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SubscriptionSettings {
    /// Delivers the message itself instead of the JSON envelope.
    pub raw: bool,
    /// A filter policy, as it was given.
    pub filter: Option<String>,
    /// The policy applies to the body instead of the attributes.
    pub filters_body: bool,
    /// The name of the queue that gets undeliverable messages. It need not exist.
    pub dead_letter_queue: Option<String>,
    /// Applies to a URL. `None` is the topic's policy, or else the default.
    pub retry: Option<RetryPolicy>,
    /// What a protocol adapter stores and only echoes.
    pub metadata: BTreeMap<String, String>,
}

impl SubscriptionSettings {
    const DROPS_KEY: &str = "laneway.dropsFailedCopies";

    /// Whether an undeliverable copy is dropped unless `dead_letter_queue` takes it, as in Amazon SNS.
    pub fn drops_failed_copies(&self) -> bool {
        self.metadata.contains_key(Self::DROPS_KEY)
    }

    /// It is stored in the metadata, which nodes of earlier releases keep when they change a subscription.
    pub fn set_drops_failed_copies(&mut self, drops: bool) {
        if drops {
            self.metadata
                .insert(Self::DROPS_KEY.to_owned(), "true".to_owned());
        } else {
            self.metadata.remove(Self::DROPS_KEY);
        }
    }
}

/// How a subscription's deliveries are going.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionStatus {
    /// Copies that wait in the subscription's backlog. `None` if they cannot be counted now.
    pub backlog: Option<u64>,
    pub last_error: Option<(WallTime, String)>,
}

/// A message to publish. It is stored with bincode, so it never gains a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publish {
    /// Not empty. Filters and content-based deduplication see this text.
    pub body: String,
    /// Replaces `body` for queues.
    pub queue_body: Option<String>,
    /// Replaces `body` for `http` URLs.
    pub http_body: Option<String>,
    /// Replaces `body` for `https` URLs.
    pub https_body: Option<String>,
    /// 1 to 99 characters, without control characters.
    pub subject: Option<String>,
    /// At most 100. A raw copy with over 10 is undeliverable to a queue.
    pub attributes: Vec<Attribute>,
    /// Required in a FIFO topic. A standard topic passes it on as the tenant.
    pub group_id: Option<String>,
    /// Required in a FIFO topic without content-based deduplication.
    pub dedup_id: Option<String>,
    /// Passed on to queues, like the next field.
    pub sender: Option<String>,
    pub trace_header: Option<String>,
}

impl Publish {
    /// What counts towards the topic's size limit.
    pub fn bytes(&self) -> usize {
        let bodies = [&self.queue_body, &self.http_body, &self.https_body];
        let of_attribute = |attribute: &Attribute| {
            attribute.name.len() + attribute.data_type.as_ref().map_or(0, String::len) + attribute.value.len()
        };
        self.body.len()
            + bodies.into_iter().flatten().map(String::len).sum::<usize>()
            + self.attributes.iter().map(of_attribute).sum::<usize>()
    }
}
