//! `POST /admin/v1/cluster/recover`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Recovers the groups that lost their quorum. Needs `dryRun` or `acceptDataLoss`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct RecoverRequest {
    /// Exactly the members that do not respond. Their data can never rejoin.
    #[serde(default)]
    pub lost_nodes: Vec<u16>,
    /// Only check and report.
    #[serde(default)]
    pub dry_run: bool,
    /// Confirms that acknowledged writes may be lost.
    #[serde(default)]
    pub accept_data_loss: bool,
}

/// What a recovery did, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RecoverResponse {
    /// Whether this is only a report.
    pub dry_run: bool,
    /// The groups that lost their quorum. If there are none, nothing is changed.
    pub groups: Vec<RecoveredGroup>,
    /// How many groups still have a quorum.
    pub healthy_groups: usize,
    /// At most so many changes of queues and consumer groups that partitions have seen are missing from the
    /// catalog.
    pub catalog_changes_lost: u64,
    /// Queues whose creation the catalog lost. They are deleted with their messages.
    pub lost_queues: Vec<String>,
}

/// A group that lost its quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RecoveredGroup {
    /// The partition's number, or `catalog`.
    pub partition: String,
    /// Where its data comes from.
    pub source: RecoverySource,
    /// The surviving node that it continues on.
    pub node: u16,
    /// Where the surviving replica's log ends.
    pub last_index: Option<u64>,
    /// The time of the last write that survives, in RFC 3339. Later ones may be lost.
    pub last_write: Option<String>,
    /// Transactions that are open in the surviving replica.
    pub open_transactions: usize,
}

/// Where a recovered group's data comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RecoverySource {
    /// The surviving replica with the newest log.
    #[default]
    Replica,
    /// The partition that it was split from, as it was before the split.
    Parent,
    /// No replica is left, so all its messages are lost.
    Empty,
}

impl RecoverRequest {
    /// Asks what a recovery would do.
    pub fn dry_run(lost_nodes: Vec<u16>) -> Self {
        Self {
            lost_nodes,
            dry_run: true,
            accept_data_loss: false,
        }
    }

    /// Carries out the recovery.
    pub fn accepting_data_loss(lost_nodes: Vec<u16>) -> Self {
        Self {
            lost_nodes,
            dry_run: false,
            accept_data_loss: true,
        }
    }
}
