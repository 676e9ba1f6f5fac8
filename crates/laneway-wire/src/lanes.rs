//! `POST /api/v1/partitions/changed`

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;
use crate::value::{Int, Object, Text};

/// Body of a listing of lanes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangedRequest<'a> {
    /// Queues to list; none asks for `safeTime` alone.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional_list")]
    pub entries: Option<Vec<Object<ChangedEntry<'a>>>>,
}

/// One queue to list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChangedEntry<'a> {
    /// The queue.
    #[serde(borrow)]
    #[serde(deserialize_with = "input::required::<input::Name, _, _>")]
    pub queue: Text<'a>,
    /// Only lanes written to then or later, RFC 3339.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Text<'a>>,
    /// The `next` of the page before.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Text<'a>>,
    /// Maximum number of lanes of the page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<Int>,
}

/// The response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangedResponse<'a> {
    /// What was pushed until then counts in the response, what is pushed later has a later time.
    pub safe_time: String,
    /// Always false.
    pub safe_time_degraded: bool,
    /// For each entry, in order.
    pub entries: Vec<ChangedLanes<'a>>,
}

/// A page of a queue's lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangedLanes<'a> {
    /// The queue.
    pub queue: Cow<'a, str>,
    /// Its lanes, in a stable order.
    pub partitions: Vec<ChangedLane<'a>>,
    /// For `after` of the next page; null at the end.
    pub next: Option<String>,
    /// `UNKNOWN_TOPIC_OR_PARTITION` or `BAD_CURSOR`, and then there is no page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Cow<'a, str>>,
}

/// One lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangedLane<'a> {
    /// Its name.
    pub name: Cow<'a, str>,
    /// Its id.
    pub id: String,
    /// Offset of its newest message.
    pub last_offset: i64,
    /// First retained offset.
    pub log_start: u64,
    /// When its newest message was pushed.
    pub last_write_at: String,
}
