//! `POST /api/v1/consumer-groups/:group/queues/:queue/seek`, and the same for one lane.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;
use crate::value::Text;

/// Body of a seek; an empty one asks for the end.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SeekRequest<'a> {
    /// Behind the newest message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub to_end: Option<bool>,
    /// To the first message pushed at or after this time, RFC 3339.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Text<'a>>,
}

/// Response to a seek.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SeekResponse {
    /// Always true.
    pub success: bool,
    /// The group.
    pub consumer_group: String,
    /// The queue.
    pub queue_name: String,
    /// The lane, if one was named.
    pub partition_name: Option<String>,
    /// It went to the end.
    pub seek_to_end: bool,
    /// The time asked for, as it was given.
    pub target_timestamp: Option<String>,
    /// Lanes whose cursor was set.
    pub partitions_updated: u32,
    /// The same.
    pub updated: u32,
}
