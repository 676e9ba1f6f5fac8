//! `GET /api/v1/status`, `/status/analytics`, `/analytics/system-metrics`, `/analytics/worker-metrics`: what
//! dashboards draw. And `/system/maintenance`, a switch that they show.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;
use crate::queue::MessageCounts;

/// A span of time, RFC 3339.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimeRange {
    /// Its start.
    pub from: String,
    /// Its end.
    pub to: String,
}

/// The broker at a glance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StatusFigures<'a> {
    /// Time range of the points.
    pub time_range: TimeRange,
    /// Bucket width.
    pub bucket_minutes: u32,
    /// Number of points.
    pub point_count: usize,
    /// Seconds since the counters were taken: always 0.
    pub stats_age: u32,
    /// The newest point first.
    pub throughput: Vec<ThroughputPoint>,
    /// The responding node.
    pub workers: Vec<WorkerFigures>,
    /// Queues that hold messages.
    pub queues: Vec<QueueFigures<'a>>,
    /// Messages of all queues now.
    pub messages: MessageCounts,
    /// Live leases now.
    pub leases: LeaseFigures,
    /// Dead letters.
    pub dead_letter_queue: DeadLetterFigures,
    /// What went wrong.
    pub errors: ErrorFigures,
}

/// What was done in one time bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ThroughputPoint {
    /// Its start.
    pub timestamp: String,
    /// Messages pushed.
    pub ingested: u64,
    /// Messages settled.
    pub processed: u64,
    /// Messages delivered.
    pub pop_messages: u64,
    /// The same per second.
    pub ingested_per_second: f64,
    /// The same per second.
    pub processed_per_second: f64,
    /// The same per second.
    pub pop_per_second: f64,
    /// Dead letters filed.
    pub dlq_count: u64,
}

/// A node of the broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerFigures {
    /// `node-<number>`.
    pub hostname: String,
    /// Always 0.
    pub worker_id: u32,
    /// Pops that wait.
    pub parked_pops: u64,
    /// Resident memory.
    pub rss_bytes: u64,
}

/// A queue that holds messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueFigures<'a> {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: Cow<'a, str>,
    /// Its namespace.
    pub namespace: Cow<'a, str>,
    /// Its task.
    pub task: Cow<'a, str>,
    /// Its lanes.
    pub partitions: u64,
}

/// Live leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LeaseFigures {
    /// Leased lanes, for each group.
    pub active: u64,
    /// Messages under them.
    pub total_batch_size: u64,
}

/// Dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterFigures {
    /// Filed in total.
    pub total_messages: u64,
    /// There now.
    pub current_messages: u64,
}

/// What went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorFigures {
    /// Total number of dead-lettered messages.
    pub dlq_messages: u64,
    /// Leases that expired.
    pub expired_leases: u64,
}

/// Throughput alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Analytics {
    /// Bucket width, such as `5 minutes`.
    pub interval: String,
    /// Start of the time.
    pub from: String,
    /// Its end.
    pub to: String,
    /// The newest first.
    pub data_points: Vec<ThroughputPoint>,
}

/// Processor and memory of the responding node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SystemMetrics {
    /// Time range of the points.
    pub time_range: TimeRange,
    /// Bucket width.
    pub bucket_minutes: u32,
    /// Number of points.
    pub point_count: usize,
    /// The responding node.
    pub replicas: Vec<SystemFigures>,
}

/// A node's points.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SystemFigures {
    /// `node-<number>`.
    pub hostname: String,
    /// The newest first.
    pub time_series: Vec<SystemPoint>,
}

/// A node in one time bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SystemPoint {
    /// Its start.
    pub timestamp: String,
    /// Share of one processor, in percent.
    pub cpu_user_pct: f64,
    /// The same in the kernel.
    pub cpu_sys_pct: f64,
    /// Resident memory at its end.
    pub rss_bytes: u64,
}

/// Messages by minute, and in total.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerMetrics<'a> {
    /// Time range of the points.
    pub time_range: TimeRange,
    /// Bucket width.
    pub bucket_minutes: u32,
    /// Number of points.
    pub point_count: usize,
    /// The newest first.
    pub time_series: Vec<WorkerPoint>,
    /// The responding node.
    pub workers: Vec<WorkerFigures>,
    /// Queues that hold messages.
    pub queues: Vec<QueueFigures<'a>>,
    /// In all.
    pub summary: WorkerSummary,
}

/// What was done in one time bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerPoint {
    /// Its start.
    pub timestamp: String,
    /// Messages pushed.
    pub push_messages: u64,
    /// Messages delivered.
    pub pop_messages: u64,
    /// Messages settled.
    pub ack_messages: u64,
    /// The same per second.
    pub push_per_second: f64,
    /// The same per second.
    pub pop_per_second: f64,
    /// The same per second.
    pub ack_per_second: f64,
    /// Dead letters filed.
    pub dlq_count: u64,
}

/// Since the broker was set up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkerSummary {
    /// Messages pushed.
    pub total_push_messages: u64,
    /// Messages delivered.
    pub total_pop_messages: u64,
    /// Messages settled.
    pub total_ack_messages: u64,
    /// Dead letters filed.
    pub total_dlq: u64,
    /// Messages that wait now.
    pub pending_messages: u64,
}

/// Body of a change of maintenance.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceRequest {
    /// Whether it is to be on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub enabled: Option<bool>,
}

/// The maintenance mode, which is always off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceResponse<'a> {
    /// Always false.
    pub maintenance_mode: bool,
    /// Always false.
    pub pop_maintenance_mode: bool,
    /// Always 0.
    pub buffered_messages: u64,
    /// Always true.
    pub buffer_healthy: bool,
    /// Why.
    pub message: Cow<'a, str>,
}
