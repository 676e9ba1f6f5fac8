//! `GET /api/v1/cluster/load`, `POST /admin/v1/cluster/leaders`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An idempotent change of how leaders are chosen.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LeadersRequest {
    /// `pin` transfers leadership and keeps it there, `unpin` ends that, and `balance` sets `balanceAbove`.
    pub action: String,
    /// For `pin`: the new leader.
    pub node: Option<u16>,
    /// For `pin` and `unpin`: a number or `catalog`. Default: all.
    pub partition: Option<String>,
    /// Leaders move off a node only above this many commands per second; 0 means never.
    pub balance_above: Option<u32>,
}

/// How leaders are chosen.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LeaderSettings {
    /// Leaders move off a node only above this many commands per second; 0 means never.
    pub balance_above: u32,
    pub pins: Vec<LeaderPin>,
}

/// A group that this node leads whenever it can.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaderPin {
    pub partition: String,
    pub node: u16,
}

/// Rates over five seconds, from the nodes that respond.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLoad {
    pub leaders: LeaderSettings,
    /// Sums over the partitions that each node leads.
    pub nodes: Vec<LoadRates>,
    /// Most commands first.
    pub partitions: Vec<PartitionLoad>,
}

/// The work of a leader.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoadRates {
    pub node: u16,
    pub commands_per_second: f64,
    pub bytes_per_second: f64,
    /// Seconds of actor time per second. One partition can use at most 1.
    pub busy: f64,
}

/// A partition as its leader reports it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartitionLoad {
    pub partition: String,
    pub leader: LoadRates,
    /// Its top queue and up to three lanes, without those that the caller may not list.
    pub hottest: Vec<HotSpot>,
}

/// A queue or lane that gets at least a tenth of a partition's new messages.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HotSpot {
    /// `lane`, `message` or `realm`.
    pub kind: String,
    pub queue: String,
    /// The first 128 bytes of the lane's or message group's name; null for the whole queue.
    pub lane: Option<String>,
    /// A lower bound.
    pub messages_per_second: f64,
}
