//! The rates of consumer groups on lane queues.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::controls::LaneReport;
use crate::queues::Rate;

/// The rate of one consumer group on one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct GroupRate {
    pub queue: String,
    pub consumer_group: String,
    /// In messages. Null if the group has no rate.
    #[serde(default, deserialize_with = "crate::input::tolerant::optional")]
    pub rate: Option<Rate>,
    /// The rate is holding pops back, or did within the last second.
    pub throttled: bool,
}

/// Ordered by queue and then by group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct GroupRates {
    pub rates: Vec<GroupRate>,
}

// The OpenAPI document shows one object, under the name of `T`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}")]
#[non_exhaustive]
pub struct WithRate<T> {
    #[serde(flatten)]
    pub row: T,
    /// The consumer group's rate, in messages. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::input::tolerant::optional")]
    pub rate: Option<Rate>,
    /// The rate is holding pops back. Absent if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub throttled: bool,
}

impl<T> WithRate<T> {
    pub fn new(row: T, rate: Option<Rate>, throttled: bool) -> Self {
        Self { row, rate, throttled }
    }
}

/// Stuck lanes first, then by lag.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LanePage")]
#[non_exhaustive]
pub struct RatedLanePage {
    /// Matching rows on all pages.
    pub total: u64,
    pub lanes: Vec<WithRate<LaneReport>>,
}
