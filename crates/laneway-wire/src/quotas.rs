//! Bodies of `/v1/quotas`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Given;

/// Body of `PATCH /v1/quotas/{project}`. An absent limit stays as it is, and null restores its default.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct QuotaPatch {
    /// Default: half of `queues_max`; no limit for the project `default`, or on a cluster upgraded from 0.2.
    #[serde(skip_serializing_if = "Given::is_absent")]
    pub queues: Given<u64>,
    /// Lanes of all kinds of queue, FIFO groups included. Default: half of `lanes_max` where `queues` has a
    /// default.
    #[serde(skip_serializing_if = "Given::is_absent")]
    pub lanes: Given<u64>,
    /// Bytes of stored messages and of the records of jobs and workflows, counting one replica. Default: no
    /// limit.
    #[serde(skip_serializing_if = "Given::is_absent")]
    pub stored_bytes: Given<u64>,
    /// Webhook subscriptions. Default: no limit.
    #[serde(skip_serializing_if = "Given::is_absent")]
    pub subscriptions: Given<u64>,
    /// The runs of all schedules that are not paused, each counted in its busiest minute. Default: no limit.
    #[serde(skip_serializing_if = "Given::is_absent")]
    pub schedule_runs_per_minute: Given<u64>,
}

/// One quota of a project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// Null if there is no limit.
    pub limit: Option<u64>,
    pub used: u64,
}

/// A project's limits and usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ProjectQuotas {
    pub project: String,
    pub queues: QuotaUsage,
    pub lanes: QuotaUsage,
    pub stored_bytes: QuotaUsage,
    pub subscriptions: QuotaUsage,
    /// How often the project's schedules run.
    #[serde(default)]
    pub schedule_runs_per_minute: QuotaUsage,
    /// False if some partition did not respond, so that its lanes and bytes are missing.
    pub complete: bool,
}

/// Response of `GET /v1/quotas`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct QuotaList {
    /// By name.
    pub projects: Vec<ProjectQuotas>,
    /// Null on the last page.
    pub next_cursor: Option<String>,
}
