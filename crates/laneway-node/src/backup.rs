//! Online backup, restore, and recovery from a lost quorum.
//!
//! A backup holds a snapshot of each Raft group and its log up to one moment common to all groups. That is
//! the state which a power loss at that moment would have left, so open transactions and redrives finish or
//! abort as after any restart.
//!
//! Restore and recovery both leave one stopped node as the only voter of a cluster with a new id.

pub mod archive;
mod archive_table;
pub(crate) mod create;
pub(crate) mod cut;
pub(crate) mod hand_over;
pub(crate) mod log;
pub(crate) mod offline;
mod recover;
pub(crate) mod restore;
pub(crate) mod source;

pub use self::cut::Moment;
pub use self::hand_over::{FenceRow, HandOverError};
pub use self::restore::restore_on;
use laneway_raft::FeatureLevel;
pub use laneway_storage::backup::{BackupError, BackupHeader, BackupSummary, verify};

pub use self::create::Backup;
pub use self::offline::{OfflineError, PartitionState};
pub use self::recover::Recovery;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::options::NodeLimits;

/// Among a backup's settings if its cluster required credentials.
const AUTHENTICATION: &str = "authentication";

/// Among a backup's settings since release 0.4. The key is worded for the releases before that, which print
/// an unknown setting as one that the backup needs.
pub const FEATURE_LEVEL: &str = "a newer release of Laneway, with feature level";

/// Why this release cannot restore the backup, if a newer one wrote it.
pub fn too_new(header: &BackupHeader) -> Option<String> {
    let latest = FeatureLevel::LATEST;
    let (_, level) = header.settings.iter().find(|(key, _)| key == FEATURE_LEVEL)?;
    (*level > u64::from(latest.0)).then(|| {
        format!(
            "the backup is too new: it has feature level {level}, and this release supports up to {latest}; restore it with the release that wrote it, or a newer one"
        )
    })
}

/// With other values, replaying the log could give other results than clients were told.
fn replay_settings(initial_partitions: u16, limits: &NodeLimits) -> Vec<(String, u64)> {
    let settings = [
        ("partitions", initial_partitions.into()),
        ("limits.lanes_max", limits.lanes_max.into()),
        ("limits.queues_max", limits.queues_max.into()),
        ("limits.groups_max", limits.groups_max.into()),
        ("limits.kept_answers_max", limits.kept_answers_max.into()),
        ("limits.kept_answer_ms", limits.kept_answer_ms),
    ];
    settings.map(|(key, value)| (key.to_owned(), value)).into()
}

fn interrupted(reason: impl std::fmt::Display) -> RequestError {
    RequestError::of(
        ErrorClass::Unavailable,
        ErrorCode::Retry,
        format!("the backup was interrupted: {reason}"),
    )
}
