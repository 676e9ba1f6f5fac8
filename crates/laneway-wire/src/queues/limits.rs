//! The limits of a queue, and what its job controls are doing.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Rate, WaitingFor};
use crate::Object;

/// Limits on a queue's deliveries, for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct QueueLimits {
    /// The rate of deliveries for the whole queue.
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
    /// The rate of deliveries for one key.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object")]
    pub rate: Option<Rate>,
    /// 1 to 1,000,000 messages that are received and not settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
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

pub(super) fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(|Object(value)| value))
}
