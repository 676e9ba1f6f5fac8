//! The forms in which earlier releases described a queue and the controls of a lane queue.
//!
//! Programs still use them, so they stay as they are. A new field goes only into the flat type that they
//! convert to, which also documents their fields.

mod extract;

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};

use self::extract::Extract;
use crate::controls::{LaneControls, LaneControlsPatch};
use crate::queues::{
    DedupScope, JobCounts, OnExhausted, QueueCounts, QueueInfo, QueueLimits, QueueSettings, QueueType,
    RedrivePolicy, RetryPolicy, policy, seconds,
};
use crate::{Given, Int, Object, input};

/// Converts between a wrapper and its flat type. The wrapper drops the fields that it does not have.
macro_rules! conversions {
    ($flat:ident: $wrapper:ty { $($extra:ident)* } around $inner:ident { $($field:ident)* }) => {
        impl From<$wrapper> for $flat {
            fn from(old: $wrapper) -> Self {
                Self { $($field: old.settings.$field,)* $($extra: old.$extra,)* ..Self::default() }
            }
        }

        impl From<$flat> for $wrapper {
            fn from(flat: $flat) -> Self {
                Self { settings: $inner { $($field: flat.$field),* }, $($extra: flat.$extra),* }
            }
        }
    };
}

conversions! {
    QueueSettings: QueueSpec { on_exhausted limits dead_letter_on_expiry encryption_enabled tags sqs_attributes }
    around QueueRequest {
        name kind visibility_timeout retention delay max_message_bytes content_based_deduplication dedup_scope
        paused redrive retry
    }
}

conversions! {
    QueueInfo: QueueDetails { on_exhausted limits dead_letter_on_expiry encryption_enabled tags sqs_attributes jobs }
    around Queue {
        id name kind visibility_timeout retention delay max_message_bytes content_based_deduplication
        dedup_scope paused redrive retry created_at updated_at approximate
    }
}

conversions! {
    LaneControls: WithOnExhausted<Controls> { on_exhausted }
    around Controls { queue paused retry_backoff_ms retry_backoff_max_ms lease_expiry_limit }
}

conversions! {
    LaneControlsPatch: WithOnExhausted<ControlsPatch> { on_exhausted }
    around ControlsPatch { paused retry_backoff_ms retry_backoff_max_ms lease_expiry_limit }
}

/// The fields of `QueueSettings` that release 0.2 had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct QueueRequest {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<QueueType>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub visibility_timeout: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub retention: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub delay: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_message_bytes: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub content_based_deduplication: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup_scope: Option<DedupScope>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "policy")]
    pub redrive: Given<RedrivePolicy>,
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "policy")]
    pub retry: Given<RetryPolicy>,
}

/// The fields of `QueueSettings` that release 0.3 had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "QueueRequest")]
#[non_exhaustive]
pub struct QueueSpec {
    #[serde(flatten)]
    pub settings: QueueRequest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    pub limits: Given<QueueLimits>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_on_expiry: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_enabled: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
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

impl<'de> Deserialize<'de> for QueueSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Object::<QueueSettings>::deserialize(deserializer).map(|Object(flat)| flat.into())
    }
}

/// The fields of `QueueInfo` that release 0.2 had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Queue {
    pub id: String,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: QueueType,
    pub visibility_timeout: u32,
    pub retention: u32,
    pub delay: u32,
    pub max_message_bytes: u32,
    pub content_based_deduplication: bool,
    pub dedup_scope: DedupScope,
    pub paused: bool,
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub redrive: Option<RedrivePolicy>,
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub retry: Option<RetryPolicy>,
    pub created_at: String,
    pub updated_at: String,
    pub approximate: Option<QueueCounts>,
}

/// The fields of `QueueInfo` that release 0.3 had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Queue")]
#[non_exhaustive]
pub struct QueueDetails {
    #[serde(flatten)]
    pub settings: Queue,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    #[serde(default)]
    #[serde(deserialize_with = "input::tolerant::optional")]
    pub limits: Option<QueueLimits>,
    #[serde(default)]
    pub dead_letter_on_expiry: bool,
    #[serde(default)]
    pub encryption_enabled: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sqs_attributes: BTreeMap<String, String>,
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

/// A page of queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueuePage {
    pub queues: Vec<Queue>,
    pub next_cursor: Option<String>,
}

/// A page of queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "QueuePage")]
#[non_exhaustive]
pub struct QueueDetailsPage {
    pub queues: Vec<QueueDetails>,
    pub next_cursor: Option<String>,
}

/// The fields of `LaneControls` that release 0.2 had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Controls {
    pub queue: String,
    pub paused: bool,
    pub retry_backoff_ms: u64,
    pub retry_backoff_max_ms: u64,
    pub lease_expiry_limit: u32,
}

/// The fields of `LaneControlsPatch` that release 0.2 had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ControlsPatch {
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
    #[serde(deserialize_with = "input::optional::<input::Millis, _, _>")]
    pub retry_backoff_ms: Option<Int>,
    #[serde(deserialize_with = "input::optional::<input::Millis, _, _>")]
    pub retry_backoff_max_ms: Option<Int>,
    pub lease_expiry_limit: Option<Int>,
}

/// The members of `T`, and `onExhausted` beside them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WithOnExhausted<T> {
    #[serde(flatten)]
    pub settings: T,
    /// In a request, `None` keeps the current value. In a response, it means that the queue has no such
    /// option.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
}

impl<T> WithOnExhausted<T> {
    pub fn new(settings: T, on_exhausted: Option<OnExhausted>) -> Self {
        Self {
            settings,
            on_exhausted,
        }
    }
}

/// The OpenAPI document shows one object, under the name of `T`.
impl<T: JsonSchema> JsonSchema for WithOnExhausted<T> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = T::json_schema(generator);
        let option = generator.subschema_for::<Option<OnExhausted>>();
        schema.ensure_object()["properties"]["onExhausted"] = option.to_value();
        schema
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithOnExhausted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut on_exhausted = None;
        let settings = T::deserialize(Extract(deserializer, &mut on_exhausted))?;
        Ok(Self::new(settings, on_exhausted))
    }
}

#[cfg(test)]
mod tests;
