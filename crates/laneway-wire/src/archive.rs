//! `/admin/v1/archive` and `/admin/v1/standby`. Times are in RFC 3339.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error codes of disaster recovery.
pub mod codes {
    /// 503: the node is a standby, so the client should try its next address.
    pub const STANDBY: &str = "standby";
    /// 503 to clients after a hand-over or a promotion. 409 to a resume, hand-over or promotion that a
    /// promotion preceded.
    pub const SUPERSEDED: &str = "superseded";
    /// 409: the old cluster wrote a point within the last three intervals, and has not handed over.
    pub const SOURCE_ALIVE: &str = "source_alive";
    /// 503: the store does not respond, or rejects the request.
    pub const ARCHIVE_UNREACHABLE: &str = "archive_unreachable";
    /// 409: the node has no archive settings, or cannot write to its prefix.
    pub const NO_ARCHIVE: &str = "no_archive";
    /// 409: the node serves, so it cannot be promoted.
    pub const NOT_STANDBY: &str = "not_standby";
    /// 409: the standby has no point yet, lags behind the archive, has damaged data, or lacks an encryption
    /// key.
    pub const NO_POINT: &str = "no_point";
}

/// Whether the archive works, and what a disaster would lose now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// What the archiver is doing.
    pub state: ArchiveState,
    /// Whether the cluster has stopped serving for a hand-over, which a resume undoes.
    #[serde(default)]
    pub handed_over: bool,
    /// The newest restorable time. A disaster loses what was written after it.
    pub newest_point_at: Option<String>,
    /// The oldest restorable time.
    pub oldest_point_at: Option<String>,
    /// The time of the newest base.
    pub newest_base_at: Option<String>,
    /// Whether a base was requested, and is not in the archive yet.
    #[serde(default)]
    pub base_requested: bool,
    /// The log that this node keeps because it is not in the archive yet.
    pub held_bytes: u64,
    /// What the next point waits for.
    pub waiting_for: Option<String>,
    /// Why the last attempt failed.
    pub last_error: Option<String>,
}

/// The state of a cluster's archiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ArchiveState {
    /// No archive is configured.
    #[default]
    Off,
    /// The first point is not written yet.
    Starting,
    /// Points are being written.
    Ok,
    /// The last attempt failed.
    Failing,
    /// The prefix belongs to another cluster, so nothing is written or deleted.
    Foreign,
    /// The store accepts a second conditional write of one name, so it cannot fence.
    Unsupported,
    /// A standby was promoted, and this cluster never serves again.
    Superseded,
}

/// Asks for a new base.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct BaseRequest {
    /// Begin a new archive if the directory of a `file://` archive is missing or empty.
    #[serde(default)]
    pub start_over: bool,
}

/// How far a standby has followed the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StandbyStatus {
    /// What the standby is doing.
    pub state: StandbyState,
    /// The time of the last point that it has applied.
    pub applied_point_at: Option<String>,
    /// The time of the newest point that it has seen in the archive.
    pub newest_point_at: Option<String>,
    /// Why the last attempt failed.
    pub last_error: Option<String>,
}

/// The state of a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum StandbyState {
    /// It loads a base, or waits for the first one.
    #[default]
    Loading,
    /// It applies points as they arrive.
    Following,
    /// The last attempt failed.
    Failing,
}

/// Turns a standby into the serving cluster, and fences the old one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct PromoteRequest {
    /// Only check and report.
    #[serde(default)]
    pub dry_run: bool,
    /// Promote although the old cluster still writes points, or the standby lacks points or an encryption
    /// key.
    #[serde(default)]
    pub force: bool,
    /// Promote what the node has if the archive is unreachable. The old cluster is not fenced, and the new
    /// one needs a new prefix.
    #[serde(default)]
    pub without_fence: bool,
}

/// What a promotion did, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PromoteResponse {
    /// Whether this is only a report.
    pub dry_run: bool,
    /// The time of the point that the new cluster starts from. Later writes are lost.
    pub last_point_at: Option<String>,
    /// Whether that point is a hand-over and the standby's data was verified, so that nothing is lost.
    pub handed_over: bool,
    /// Whether the promotion is written to the archive, where it stops the old cluster.
    pub fenced: bool,
    /// The new cluster's id. Absent in a dry run.
    pub cluster_id: Option<String>,
    /// What the standby lacks: points of the archive, intact files or encryption keys.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl ArchiveState {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Starting => "starting",
            Self::Ok => "ok",
            Self::Failing => "failing",
            Self::Foreign => "foreign",
            Self::Unsupported => "unsupported",
            Self::Superseded => "superseded",
        }
    }
}

impl StandbyState {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Following => "following",
            Self::Failing => "failing",
        }
    }
}
