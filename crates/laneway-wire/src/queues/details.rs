//! Queues with the settings that [`QueueRequest`] and [`Queue`] have no field for.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::de::{Deserializer, MapAccess};
use serde::{Deserialize, Serialize};

use super::extract::{Extract, Extras, is_key};
use super::{OnExhausted, Queue, QueueRequest, Rate, WaitingFor};
use crate::{Given, Object, input};

/// Limits on a queue's deliveries, for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct QueueLimits {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object")]
    pub rate: Option<Rate>,
    /// 1 to 1,000,000 messages that are received and not settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// Limits for each `groupId`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object")]
    pub per_key: Option<KeyLimits>,
}

/// Limits on the deliveries of each `groupId`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct KeyLimits {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object")]
    pub rate: Option<Rate>,
    /// 1 to 1,000,000 messages that are received and not settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
}

/// Creates or updates a queue. An absent field takes its default on creation and is unchanged by an update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "QueueRequest")]
#[non_exhaustive]
pub struct QueueSpec {
    #[serde(flatten)]
    pub settings: QueueRequest,
    /// FIFO only. Default `deadLetter`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    /// Replaces all limits; null removes them.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    pub limits: Given<QueueLimits>,
    /// Moves expired messages to the dead-letter queue. Needs `redrive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_on_expiry: Option<bool>,
    /// Encrypts the bodies that are sent from now on. The nodes need an encryption key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_enabled: Option<bool>,
    /// At most 50, shared with SQS. They replace all earlier tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
    /// The attributes of SQS that have no field here, such as `ReceiveMessageWaitTimeSeconds`. They replace all earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs_attributes: Option<BTreeMap<String, String>>,
}

impl From<QueueRequest> for QueueSpec {
    fn from(settings: QueueRequest) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }
}

impl Extras for QueueSpec {
    fn take_from<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error> {
        let flag = |map: &mut A| Ok(map.next_value::<Option<input::Flag>>()?.map(bool::from));
        if key == "limits" {
            let limits: Option<Object<QueueLimits>> = map.next_value()?;
            self.limits = limits.map_or(Given::Null, |Object(limits)| Given::Value(limits));
        } else if is_key(key, "deadLetterOnExpiry") {
            self.dead_letter_on_expiry = flag(map)?;
        } else if is_key(key, "encryptionEnabled") {
            self.encryption_enabled = flag(map)?;
        } else if key == "tags" {
            self.tags = map.next_value()?;
        } else if is_key(key, "sqsAttributes") {
            self.sqs_attributes = map.next_value()?;
        } else {
            return self.on_exhausted.take_from(key, map);
        }
        Ok(true)
    }
}

impl<'de> Deserialize<'de> for QueueSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::default();
        let settings = QueueRequest::deserialize(Extract(deserializer, &mut spec))?;
        Ok(Self { settings, ..spec })
    }
}

/// A message queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Queue")]
#[non_exhaustive]
pub struct QueueDetails {
    #[serde(flatten)]
    pub settings: Queue,
    /// Absent in a standard queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    /// Null if there are none.
    #[serde(default)]
    pub limits: Option<QueueLimits>,
    /// Whether expired messages move to the dead-letter queue.
    #[serde(default)]
    pub dead_letter_on_expiry: bool,
    /// Whether new bodies are encrypted.
    #[serde(default)]
    pub encryption_enabled: bool,
    /// Absent if there are none, and in a list of queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The attributes of SQS that have no field here. Absent if there are none, and in a list of queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sqs_attributes: BTreeMap<String, String>,
    /// Null while a partition is unavailable, and before an upgrade is finalized.
    #[serde(default)]
    pub jobs: Option<JobCounts>,
}

impl From<Queue> for QueueDetails {
    fn from(settings: Queue) -> Self {
        Self {
            settings,
            on_exhausted: None,
            limits: None,
            dead_letter_on_expiry: false,
            encryption_enabled: false,
            tags: BTreeMap::new(),
            sqs_attributes: BTreeMap::new(),
            jobs: None,
        }
    }
}

/// What the job controls of a queue are doing, summed over its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JobCounts {
    /// Messages that were sent for later and are not due. They are part of `approximate.delayed`.
    pub scheduled: u64,
    /// Messages that ever expired.
    pub expired: u64,
    /// The priorities that have messages, highest first.
    pub priorities: Vec<PriorityCounts>,
    /// The limits that hold messages back now: `rate`, `maxInFlight`, `keyRate` or `keyMaxInFlight`.
    pub throttled_by: Vec<WaitingFor>,
}

/// The messages of one priority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PriorityCounts {
    /// 0 to 9.
    pub priority: u8,
    /// Messages that are due and not in flight.
    pub visible: u64,
    /// Messages that are received and not settled.
    pub in_flight: u64,
}

/// A page of queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "QueuePage")]
#[non_exhaustive]
pub struct QueueDetailsPage {
    /// Ordered by name.
    pub queues: Vec<QueueDetails>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(|Object(value)| value))
}
