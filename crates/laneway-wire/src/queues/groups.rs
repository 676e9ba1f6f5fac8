//! The groups, or tenants, of a standard queue. Requests name the group in their body, because URL
//! normalization would turn a path with the group `..` into a request for the whole queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{KeyLimits, Rate, WaitingFor};
use crate::input;

words! {
    /// Who asked for a pause, if no operator did.
    #[non_exhaustive]
    PauseReason { Retry = "retry" }
}

/// Names one group of a standard queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct GroupRequest {
    /// 1 to 128 characters.
    #[serde(deserialize_with = "input::required::<input::Id, _, _>")]
    pub group_id: String,
}

/// Stops the deliveries of one group. It replaces an earlier pause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct GroupPauseRequest {
    /// 1 to 128 characters.
    #[serde(deserialize_with = "input::required::<input::Id, _, _>")]
    pub group_id: String,
    /// How long the pause lasts: 1 second to 366 days. By default, until the group is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub seconds: Option<u32>,
}

/// Gives one group a limit in place of `limits.perKey`. With neither part, it removes the group's own limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct GroupLimitRequest {
    /// 1 to 128 characters.
    #[serde(deserialize_with = "input::required::<input::Id, _, _>")]
    pub group_id: String,
    /// The rate of its deliveries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::limits::object")]
    pub rate: Option<Rate>,
    /// 1 to 1,000,000 messages that are received and not settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
}

/// The pause and the own limit of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct GroupSettings {
    /// The group's name.
    pub group_id: String,
    /// Whether this group is paused.
    pub paused: bool,
    /// When its pause ends, RFC 3339. Null without a pause, and for one that lasts until it is resumed.
    pub paused_until: Option<String>,
    /// The limit that replaces `limits.perKey` for it, or null.
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub limit: Option<KeyLimits>,
    /// `retry` if a failed job asked for the pause. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<PauseReason>,
}

/// One group of a standard queue. A message that was sent for later counts once it is due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct QueueGroup {
    /// Its name, pause and limit.
    #[serde(flatten)]
    pub settings: GroupSettings,
    /// Messages that are due and not in flight.
    pub waiting: u64,
    /// Messages that are received and not settled.
    pub in_flight: u64,
    /// Messages that wait for a retry, or for a short delay.
    pub delayed: u64,
    /// The age of the oldest waiting message, or 0.
    pub oldest_age_ms: u64,
    /// The pause or limit that holds its waiting messages back. Null if they wait only for a consumer.
    pub waiting_for: Option<WaitingFor>,
}

/// One page of a queue's groups. It can be short or empty although another follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct QueueGroupPage {
    /// The groups that have messages, a pause or a limit. Those with the most waiting messages come first.
    pub groups: Vec<QueueGroup>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A paused group of a standard queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PausedGroup {
    /// The queue's name.
    pub queue: String,
    /// The group's name.
    pub group_id: String,
    /// When the pause ends, RFC 3339. Null if it lasts until it is resumed.
    pub paused_until: Option<String>,
    /// `retry` if a failed job asked for the pause. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<PauseReason>,
}
