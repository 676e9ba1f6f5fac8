//! Bodies of `/v1/topics`. A topic copies each message to the queues and URLs that subscribe to it.

mod number;

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::queues::{Attributes, QueueType};
use crate::{Given, input};

pub use number::{AttributeNumber, NotANumber};

/// A filter policy, as in Amazon SNS.
pub type Filter = Map<String, Value>;

/// Whether a deduplication id is unique per topic or per group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum TopicDedupScope {
    /// The whole topic.
    #[default]
    Topic,
    /// The message's group.
    Group,
}

/// What a filter is applied to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum FilterScope {
    /// The message's attributes.
    #[default]
    Attributes,
    /// The message's body, read as JSON.
    Body,
}

/// Creates or updates a topic. An absent field takes its default on creation and is unchanged by an update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct TopicRequest {
    /// 1 to 256 of `A-Z a-z 0-9 _ -`, ending in `.fifo` for a FIFO topic. Required on creation; immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// It follows from the name, and must agree with it if it is given.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<QueueType>,
    /// Limit on body plus attributes, 1024 to 1048576. Default 262144.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_message_bytes: Option<u32>,
    /// FIFO only: use the SHA-256 of the body as the deduplication id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub content_based_deduplication: Option<bool>,
    /// FIFO only. Default `topic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup_scope: Option<TopicDedupScope>,
    /// At most 50. They replace all earlier tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
    /// The attributes of SNS that have no field here, such as `DeliveryPolicy`. They replace all earlier
    /// ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sns_attributes: Option<BTreeMap<String, String>>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Topic {
    /// Unique in its project.
    pub name: String,
    /// `fifo` if the name ends in `.fifo`.
    #[serde(rename = "type")]
    pub kind: QueueType,
    /// Limit on body plus attributes.
    pub max_message_bytes: u32,
    /// Whether the SHA-256 of the body is the default deduplication id.
    pub content_based_deduplication: bool,
    /// Where a deduplication id is unique.
    pub dedup_scope: TopicDedupScope,
    /// Free labels.
    pub tags: BTreeMap<String, String>,
    /// The attributes of SNS that have no field here. Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sns_attributes: BTreeMap<String, String>,
    /// Number of subscriptions, including those that wait for a confirmation.
    pub subscriptions: u32,
    /// The queue that the broker has created for the undeliverable copies that no `deadLetterQueue` took.
    /// Absent until there is such a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_copies_queue: Option<String>,
    /// RFC 3339.
    pub created_at: String,
}

impl Topic {
    /// A topic with the default settings.
    pub fn new(name: String, kind: QueueType, created_at: String) -> Self {
        Self {
            name,
            kind,
            max_message_bytes: 262_144,
            content_based_deduplication: false,
            dedup_scope: TopicDedupScope::Topic,
            tags: BTreeMap::new(),
            sns_attributes: BTreeMap::new(),
            subscriptions: 0,
            failed_copies_queue: None,
            created_at,
        }
    }
}

/// A page of topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TopicPage {
    /// Ordered by name.
    pub topics: Vec<Topic>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// Body of a publish. Its response is that of a send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct PublishRequest {
    /// 1 to 100 messages, at most 4 MiB together.
    #[serde(deserialize_with = "input::objects")]
    pub messages: Vec<PublishMessage>,
}

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct PublishMessage {
    /// Any text but an empty one.
    pub body: String,
    /// 1 to 99 characters. It appears in the envelope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// At most 100, of which a raw copy in a queue can carry 10. Filters see them as strings.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
    /// Attributes that filters see as numbers. They count towards the same limits, and no name may be in both
    /// objects. Each is 0, or has at most 38 significant digits and a magnitude from 1e-128 to 1e126.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub number_attributes: BTreeMap<String, AttributeNumber>,
    /// Required on FIFO topics. It is the lane in a lane queue. A standard topic passes it on to message
    /// queues as the tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub group_id: Option<String>,
    /// The same id within 5 minutes is a duplicate. Required on a FIFO topic without
    /// `contentBasedDeduplication`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub dedup_id: Option<String>,
}

impl PublishMessage {
    /// A message with only a body.
    pub fn new(body: impl Into<String>) -> Self {
        Self {
            body: body.into(),
            ..Self::default()
        }
    }

    /// Adds an attribute that a filter can compare as a number.
    #[must_use]
    pub fn number_attribute(mut self, name: impl Into<String>, number: impl Into<AttributeNumber>) -> Self {
        self.number_attributes.insert(name.into(), number.into());
        self
    }
}

/// How a failed POST is repeated. The delay grows in equal steps. Responses have every field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct TopicRetryPolicy {
    /// Attempts after the first, 0 to 100. Default 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Seconds before the first retry, at least 1. Default 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::queues::seconds")]
    pub delay: Option<u32>,
    /// Seconds before the last retry, at most 3600. Default: `delay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::queues::seconds")]
    pub max_delay: Option<u32>,
}

/// Creates or updates a subscription. An absent field takes its default on creation and is unchanged by an
/// update.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct TopicSubscriptionRequest {
    /// The name of a message queue, which must exist. Creation needs this, `laneQueue` or `url`; immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The name of a lane queue, which must exist. A message's group is its lane. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_queue: Option<String>,
    /// An `http` or `https` URL of at most 2048 bytes. Not for FIFO topics; immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Delivers the message itself instead of a JSON envelope. Default false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub raw: Option<bool>,
    /// Only messages that match are delivered; null removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    pub filter: Given<Filter>,
    /// Default `attributes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter_scope: Option<FilterScope>,
    /// The name of the queue that gets undeliverable messages; null removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    pub dead_letter_queue: Given<String>,
    /// With `url` only; null restores the default.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    pub retry: Given<TopicRetryPolicy>,
    /// Only `DeliveryPolicy`, as in SNS. Changing it also sets `retry`, unless that is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sns_attributes: Option<BTreeMap<String, String>>,
    /// On creation with `url` only: the URL is asked to confirm, as in SNS, and gets no messages until it
    /// has. Default false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub pending: Option<bool>,
}

/// Omits the URL, which may hold a token.
impl fmt::Debug for TopicSubscriptionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicSubscriptionRequest")
            .field("queue", &self.queue)
            .field("lane_queue", &self.lane_queue)
            .finish_non_exhaustive()
    }
}

/// A subscription of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TopicSubscription {
    /// UUID.
    pub id: String,
    /// The topic's name.
    pub topic: String,
    /// The message queue that gets the messages; null if a lane queue or a URL does.
    pub queue: Option<String>,
    /// The lane queue that gets the messages. Absent for other subscribers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_queue: Option<String>,
    /// For a caller who may not manage subscriptions to URLs, `***` replaces the path and query.
    pub url: Option<String>,
    /// Whether the message itself is delivered instead of a JSON envelope.
    pub raw: bool,
    /// Null delivers every message.
    pub filter: Option<Filter>,
    /// What the filter is applied to.
    pub filter_scope: FilterScope,
    /// The queue that gets undeliverable messages. Without one they go to the topic's `failedCopiesQueue`.
    pub dead_letter_queue: Option<String>,
    /// It was created through SNS, so it drops the undeliverable messages that `deadLetterQueue` does not
    /// take. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops_failed_copies: bool,
    /// Null is the default.
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub retry: Option<TopicRetryPolicy>,
    /// The `DeliveryPolicy` of SNS. Absent if there is none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sns_attributes: BTreeMap<String, String>,
    /// Whether it waits for its confirmation.
    pub pending: bool,
    /// Messages that wait for a retry or for their POST; null if they cannot be counted now.
    pub backlog: Option<u64>,
    /// Why a delivery last failed. It stays after deliveries succeed again.
    pub last_error: Option<String>,
    /// When it failed, in RFC 3339. While failures go on, it is renewed about once a minute.
    pub last_error_at: Option<String>,
    /// RFC 3339.
    pub created_at: String,
}

/// A page of a topic's subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TopicSubscriptionPage {
    /// Oldest first.
    pub subscriptions: Vec<TopicSubscription>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}
