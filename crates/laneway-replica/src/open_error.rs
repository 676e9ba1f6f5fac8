//! Why a partition or the catalog cannot be opened from disk. The messages tell an operator what to do.

use std::path::{Path, PathBuf};

use laneway_core::ids::PartitionId;
use laneway_storage::FileError;
use laneway_storage::checkpoint::CheckpointError;
use laneway_storage::dedup::DedupError;
use laneway_storage::payload::{PayloadError, PayloadOpenError};
use laneway_storage::wal::WalError;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its checkpoint cannot be read.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// Its payload locations cannot be restored.
    #[error(transparent)]
    Payloads(#[from] PayloadError),
    /// Its backlog files cannot be opened.
    #[error(transparent)]
    PayloadFiles(#[from] PayloadOpenError),
    /// Its dedup files cannot be opened.
    #[error(transparent)]
    Dedup(#[from] DedupError),
    /// Its log cannot be reset, after a snapshot or a deletion.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The file that names its current directory, or a snapshot, cannot be accessed.
    #[error(transparent)]
    Generation(#[from] FileError),
    /// The checkpoint's rows contradict each other.
    #[error(
        "the checkpoint in {} is corrupt: {what}; restore the data directory from a backup, or move it aside and start empty",
        .dir.display()
    )]
    Rows { dir: PathBuf, what: String },
    /// The log ends before the checkpoint.
    #[error(
        "the log in {} ends before the checkpoint of partition {partition} at {checkpoint}: log segments are missing; put them back or restore the data directory from a backup",
        .dir.display()
    )]
    LogTooShort {
        dir: PathBuf,
        partition: PartitionId,
        checkpoint: u64,
    },
    /// The log was purged beyond the checkpoint, so a newer checkpoint is missing.
    #[error(
        "partition {partition} lacks entries up to {purged}: the log begins after them, but {}; put the manifest and the checkpoint files beside it back, or restore the data directory from a backup",
        describe_checkpoint(.manifest, *.checkpoint)
    )]
    CheckpointMissing {
        /// The manifest of the partition's checkpoint.
        manifest: PathBuf,
        partition: PartitionId,
        /// The log begins after this entry.
        purged: u64,
        /// Index of the checkpoint, if there is one.
        checkpoint: Option<u64>,
    },
    /// The identity file belongs to another data directory.
    #[error(
        "the data of partition {partition} in {} was written under another identity; put the identity file back that belongs to this data directory",
        .dir.display()
    )]
    OtherIdentity { dir: PathBuf, partition: PartitionId },
    /// The group has other members, but this node was started without peers.
    #[error(
        "partition {partition} has members on other nodes ({nodes:?}), and this node was started as a cluster of its own; start it with `laneway serve` and the cluster file that lists them under [[nodes]]"
    )]
    OneOfSeveral {
        partition: PartitionId,
        /// The node numbers of the other members.
        nodes: Vec<u16>,
    },
    /// Its actor or group does not start.
    #[error("partition {0} does not start: {1}")]
    Start(PartitionId, String),
}

fn describe_checkpoint(manifest: &Path, checkpoint: Option<u64>) -> String {
    match checkpoint {
        Some(index) => format!(
            "the checkpoint that {} names ends at {index} and is an older one",
            manifest.display()
        ),
        None => format!("{} is missing", manifest.display()),
    }
}
