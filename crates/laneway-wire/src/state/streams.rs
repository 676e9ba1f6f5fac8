//! `/streams/v1`. The operators run in the client, and the broker keeps their state.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Json, present};
use crate::input::{Id, objects, optional, optional_list, required};
use crate::{Text, TransactionPush};

pub const STREAM_KEY_BYTES_MAX: usize = 485;
pub const STREAM_VALUE_BYTES_MAX: usize = 16 << 20;
/// Of the state that one request reads.
pub const STREAM_READ_BYTES_MAX: u64 = 64 << 20;
/// The keys, state operations, pushes and lanes of one request.
pub const STREAM_ITEMS_MAX: usize = 65_536;
pub const STREAM_CLAIM_SECONDS_MAX: u64 = 600;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StreamRegistration {
    pub name: String,
    pub source_queue: String,
    pub sink_queue: Option<String>,
    /// Identifies the query's definition. A changed hash gets 409, unless `reset` is set.
    pub config_hash: String,
    /// Delete the query's state if its hash has changed.
    pub reset: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamRegistered {
    pub success: bool,
    pub query_id: String,
    pub name: String,
    pub config_hash: String,
    pub fresh: bool,
    pub reset: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StreamQuery {
    pub name: String,
    pub query_id: String,
    pub source_queue: String,
    pub sink_queue: Option<String>,
    pub config_hash: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamDeleted {
    /// False if there was no such query.
    pub deleted: bool,
}

/// All filters apply together.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct StreamStateRequest<'a> {
    pub query_id: String,
    #[serde(borrow, deserialize_with = "required::<Id, _, _>")]
    pub partition_id: Text<'a>,
    /// Empty means all.
    #[serde(default, deserialize_with = "optional_list")]
    pub keys: Option<Vec<String>>,
    pub key_prefix: Option<String>,
    /// Only values whose `windowEnd` is at most this.
    pub ripe_at_or_before: Option<i64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamState {
    pub success: bool,
    pub rows: Vec<StreamStateRow>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamStateRow {
    pub key: String,
    pub value: Json,
    pub updated_at: String,
}

/// State changes, pushes and an ack that commit together.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct StreamCycle<'a> {
    pub query_id: String,
    #[serde(borrow, deserialize_with = "required::<Id, _, _>")]
    pub partition_id: Text<'a>,
    pub consumer_group: Option<String>,
    #[serde(default, deserialize_with = "objects")]
    pub state_ops: Vec<StreamStateOp>,
    #[serde(borrow, default, deserialize_with = "objects")]
    pub push_items: Vec<TransactionPush<'a>>,
    pub ack: Option<StreamAck>,
    /// Default: true, which settles the whole batch.
    pub release_lease: Option<bool>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct StreamStateOp {
    /// `upsert`, which is the default, or `delete`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub key: String,
    #[serde(default, deserialize_with = "present")]
    pub value: Option<Json>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StreamAck {
    /// Of the last message that it settles.
    pub transaction_id: Option<String>,
    pub lease_id: Option<String>,
    /// As in an ack. Default: `completed`.
    pub status: Option<String>,
    /// How many messages it settles if the lease runs on.
    pub count: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamCycleResult {
    pub success: bool,
    pub query_id: String,
    pub partition_id: String,
    #[serde(rename = "queueName")]
    pub queue_name: String,
    pub state_ops_applied: usize,
    pub push_results: Vec<StreamPushed>,
    pub ack_result: Option<StreamAcked>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StreamPushed {
    pub queue_name: String,
    pub message_id: Option<String>,
    pub transaction_id: String,
    pub status: &'static str,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamAcked {
    pub success: bool,
    pub count: u64,
    pub lease_released: bool,
    pub dlq: bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct StreamLanesRequest<'a> {
    pub query_id: String,
    /// Only lanes whose newest row is at least this old.
    pub untouched_for_ms: Option<i64>,
    /// The `next` of the previous page.
    #[serde(borrow, default, deserialize_with = "optional::<Id, _, _>")]
    pub after: Option<Text<'a>>,
    /// Page size, 1 to 1,000. Default: 1,000.
    pub limit: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamLanes {
    pub success: bool,
    pub partitions: Vec<StreamLane>,
    pub next: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamLane {
    pub partition_id: String,
    pub partition: String,
    pub queue: String,
    pub updated_at: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct StreamClaim {
    pub query_id: String,
    #[serde(deserialize_with = "crate::input::list")]
    pub partition_ids: Vec<String>,
    /// Default: `streams.` and the query's name.
    pub consumer_group: Option<String>,
    /// Default: 30.
    pub lease_seconds: Option<i64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamClaimed {
    pub success: bool,
    pub lease_id: String,
    pub lease_seconds: u64,
    pub now_ms: u64,
    pub partitions: Vec<StreamClaimedLane>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StreamClaimedLane {
    pub partition_id: String,
    pub partition: String,
    /// `claimed`, `busy`, `backlog` or `missing`.
    pub status: &'static str,
    pub lease_expires_at: Option<String>,
}
