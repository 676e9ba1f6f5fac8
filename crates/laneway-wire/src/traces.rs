//! `POST /api/v1/traces`, `GET /api/v1/traces/:partitionId/:transactionId`, `/by-name/:name`, `/names`

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::input;
use crate::redrive::Pagination;
use crate::value::Text;

/// A trace event of a message, as sent and stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TraceRequest<'a> {
    /// Transaction id of the message. Required.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub transaction_id: Option<Text<'a>>,
    /// Lane id of the message. Required.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition_id: Option<Text<'a>>,
    /// The consumer group that records it.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Name, _, _>")]
    pub consumer_group: Option<Text<'a>>,
    /// Names that it is found by, too.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional_list")]
    pub trace_names: Option<Vec<Text<'a>>>,
    /// Such as `info`, `error` or `step`.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub event_type: Option<Text<'a>>,
    /// Any JSON value.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub data: Option<&'a RawValue>,
}

/// The response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TraceResponse {
    /// Always true.
    pub success: bool,
    /// The trace.
    pub trace_id: String,
}

/// A page of traces.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TraceList<'a> {
    /// The newest first.
    #[serde(borrow)]
    pub traces: Vec<TraceRow<'a>>,
    /// The same.
    #[serde(borrow)]
    pub events: Vec<TraceRow<'a>>,
    /// How many there are.
    pub total: usize,
    /// What was asked for.
    pub pagination: Pagination,
}

/// One trace. Clients read the keys of either spelling.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TraceRow<'a> {
    /// Its id.
    pub id: String,
    /// Transaction id of the message.
    #[serde(borrow)]
    pub transaction_id: Cow<'a, str>,
    /// The same.
    #[serde(borrow, rename = "transactionId")]
    pub transaction_id_camel: Cow<'a, str>,
    /// Lane id of the message.
    #[serde(borrow)]
    pub partition_id: Cow<'a, str>,
    /// The same.
    #[serde(borrow, rename = "partitionId")]
    pub partition_id_camel: Cow<'a, str>,
    /// What happened.
    #[serde(borrow)]
    pub event_type: Cow<'a, str>,
    /// The same.
    #[serde(borrow, rename = "eventType")]
    pub event_type_camel: Cow<'a, str>,
    /// Who noted it.
    #[serde(borrow)]
    pub consumer_group: Option<Cow<'a, str>>,
    /// The same.
    #[serde(borrow, rename = "consumerGroup")]
    pub consumer_group_camel: Option<Cow<'a, str>>,
    /// As it was given.
    #[serde(borrow)]
    pub data: Option<&'a RawValue>,
    /// When it was recorded.
    pub created_at: String,
    /// The same.
    #[serde(rename = "createdAt")]
    pub created_at_camel: String,
    /// Its names.
    #[serde(borrow)]
    pub trace_names: Vec<Cow<'a, str>>,
    /// The same.
    #[serde(borrow, rename = "traceNames")]
    pub trace_names_camel: Vec<Cow<'a, str>>,
}

/// A page of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceNameList {
    /// The one with the newest trace first.
    pub trace_names: Vec<TraceNameRow>,
    /// How many there are.
    pub total: usize,
    /// What was asked for.
    pub pagination: Pagination,
}

/// A name that traces have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceNameRow {
    /// The name.
    pub trace_name: String,
    /// Traces with it.
    pub trace_count: u64,
    /// Messages that these are about.
    pub message_count: u64,
    /// When the newest was recorded.
    pub last_seen: String,
}
