//! `POST /api/v1/push`

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::input;
use crate::value::Text;

/// Body of a push.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushRequest<'a> {
    /// In order; one result comes back for each.
    #[serde(borrow, deserialize_with = "input::objects")]
    pub items: Vec<PushItem<'a>>,
}

/// One message to push.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PushItem<'a> {
    /// Queue name.
    #[serde(borrow)]
    #[serde(deserialize_with = "input::required::<input::Name, _, _>")]
    pub queue: Text<'a>,
    /// Lane name; absent or empty means `Default`.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition: Option<Text<'a>>,
    /// Any JSON value.
    #[serde(borrow)]
    pub payload: &'a RawValue,
    /// De-duplication key; absent or empty means the message id.
    #[serde(
        borrow,
        default,
        rename = "transactionId",
        skip_serializing_if = "Option::is_none"
    )]
    pub transaction_id: Option<Text<'a>>,
}

/// Result for one pushed item. The mix of cases is the contract's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushResult<'a> {
    /// Position in the request.
    pub index: usize,
    /// The message stored now or before; empty when the item was rejected.
    pub message_id: Cow<'a, str>,
    /// Its transaction id.
    pub transaction_id: Cow<'a, str>,
    /// Its queue.
    #[serde(rename = "queueName")]
    pub queue_name: Cow<'a, str>,
    /// Outcome of it.
    pub status: PushStatus,
    /// Its offset; absent when the item was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// Why it was rejected (human-readable).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Cow<'a, str>>,
    /// Why it was rejected (machine-readable).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Cow<'a, str>>,
}

/// Outcome of a pushed item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PushStatus {
    /// Stored now.
    Queued,
    /// Stored before.
    Duplicate,
    /// Rejected, with all items of the same queue and lane.
    Error,
}
