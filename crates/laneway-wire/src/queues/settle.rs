//! Ack, nack, release and visibility changes.

use std::fmt;
use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::de::value::MapDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::{DeliveryLog, ErrorDetail};
use crate::input;

words! {
    /// `error` is a failure of the handler. With `unknownJob`, the worker has no function for the job's name.
    #[non_exhaustive]
    NackReason { Error = "error", UnknownJob = "unknownJob" }
}

/// Body of an ack, a release or a start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReceiptsRequest {
    /// 1 to 100 receipts.
    #[serde(deserialize_with = "receipts")]
    pub receipts: Vec<String>,
}

/// Body of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// 1 to 100 deliveries.
    #[serde(deserialize_with = "entries")]
    #[schemars(with = "Vec<ReleaseEntry>")]
    pub receipts: Vec<Release>,
}

/// A receipt, alone or with a delay.
#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only its schema is used")]
enum ReleaseEntry {
    Receipt(String),
    WithDelay(Release),
}

/// A delivery that does not count as an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Release {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds until the message is visible again. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// Whether the job had started, so that its timeline keeps the run. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
    /// What this run of the job has cost, in place of its `cost`: 0 to 1,000,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<u32>,
    /// Also pauses the message's tenant, or its queue if it has none, for `delay`. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pause: bool,
}

/// Body of a nack, without the details of a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NackRequest {
    /// 1 to 100 failed deliveries.
    #[serde(deserialize_with = "entries")]
    pub receipts: Vec<Nack>,
}

/// A failed delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Nack {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds until the message is visible again. Default: the queue's retry policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// Kept with the message; becomes the dead-letter reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error: Option<String>,
}

/// Body of a nack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "NackRequest")]
#[non_exhaustive]
pub struct DetailedNackRequest {
    /// 1 to 100 failed deliveries.
    #[serde(deserialize_with = "entries")]
    pub receipts: Vec<DetailedNack>,
}

/// A failed delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Nack")]
#[non_exhaustive]
pub struct DetailedNack {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds until the message is visible again. Default: the queue's retry policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// Kept with the message; becomes the dead-letter reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error: Option<String>,
    /// Why it failed. Default: `unknownJob` if `error` begins with `unknown job "`, and otherwise `error`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<NackReason>,
    /// The error's class or type. 256 bytes are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error_class: Option<String>,
    /// The error's stack trace. 4 KiB are kept, from both ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub stack: Option<String>,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
    /// What this run of the job has cost, in place of its `cost`: 0 to 1,000,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<u32>,
    /// Also pauses the message's tenant, or its queue if it has none, for `delay`. Default false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pause: bool,
}

/// Body of a request to dead-letter received messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct DeadLetterRequest {
    /// 1 to 100 deliveries.
    #[serde(deserialize_with = "entries")]
    pub receipts: Vec<Rejection>,
}

/// A delivery that must not be retried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Rejection {
    /// The receipt of the delivery.
    pub receipt: String,
    /// The dead-letter reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error: Option<String>,
    /// The error's class or type. 256 bytes are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error_class: Option<String>,
    /// The error's stack trace. 4 KiB are kept, from both ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub stack: Option<String>,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
    /// What this run of the job has cost, in place of its `cost`: 0 to 1,000,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<u32>,
}

/// Body of a visibility change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VisibilityRequest {
    /// 1 to 100 changes.
    #[serde(deserialize_with = "entries")]
    pub receipts: Vec<VisibilityChange>,
}

/// A new deadline for a delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VisibilityChange {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds from now; 0 makes the message visible. At most 12 hours after the receive.
    #[serde(deserialize_with = "super::required_seconds")]
    pub visibility_timeout: u32,
}

/// Body of a request that waits for the end of deliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct WatchRequest {
    /// 1 to 100 receipts of running jobs.
    #[serde(deserialize_with = "receipts")]
    pub receipts: Vec<String>,
    /// How many seconds to wait, 1 to 60. Default 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub wait_time: Option<u32>,
}

/// Response to a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct WatchResponse {
    /// Receipts whose deliveries seem to have ended, as by a cancel. Renew them now to learn whether and why
    /// they have. It is empty if the time has passed.
    pub ended: Vec<String>,
}

/// Response to an ack, nack, release or visibility change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SettleResponse {
    /// One result per receipt, in request order.
    pub results: Vec<SettleResult>,
}

/// Result for one receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SettleResult {
    /// As in the request.
    pub receipt: String,
    /// If false, the message is unchanged.
    pub ok: bool,
    /// Why the receipt was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

fn receipts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Bare {
        receipt: String,
    }

    Ok(entries(deserializer)?
        .into_iter()
        .map(|Bare { receipt }| receipt)
        .collect())
}

pub(super) fn optional_receipts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    struct Receipts(#[serde(deserialize_with = "receipts")] Vec<String>);

    Ok(Option::deserialize(deserializer)?.map_or_else(Vec::new, |Receipts(receipts)| receipts))
}

pub(super) fn entries<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    Ok(input::list(deserializer)?
        .into_iter()
        .map(|Entry(entry)| entry)
        .collect())
}

/// An item of `receipts`. Every route accepts `"r"` for `{"receipt":"r"}`, and the reverse.
struct Entry<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Entry<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EntryVisitor(PhantomData)).map(Self)
    }
}

struct EntryVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for EntryVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a receipt, or an object with a receipt")
    }

    fn visit_str<E: Error>(self, receipt: &str) -> Result<T, E> {
        T::deserialize(MapDeserializer::new([("receipt", receipt)].into_iter()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(input::Aliased::new(map))
    }
}
