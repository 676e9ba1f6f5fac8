//! Damaged data of one node of several: it is moved aside, and the node comes back empty to learn everything
//! from the others.

use std::io;
use std::path::{Path, PathBuf};

use laneway_replica::clock::Clock;
use laneway_replica::partition::OpenError;
use laneway_storage::checkpoint::CheckpointError;
use laneway_storage::dedup::DedupError;
use laneway_storage::payload::{PayloadError, PayloadOpenError};
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::{WalError, WalOpenError};
use laneway_storage::{FileError, failpoint};

use super::StartError;
use crate::cluster::VOTERS_MIN;
use crate::identity::{LOCK_FILE, VOTERS_FILE};
use crate::migrate::fence::OLD_VOTERS_FILE;
use crate::options::NodeConfig;

/// Beginning of the name of the folder that it is moved into.
pub(super) const FOLDER_PREFIX: &str = "damaged-";

/// What is moved: all that belongs to the data generation.
pub(super) const DATA: [&str; 13] = [
    "identity",
    "wal",
    "partitions",
    "catalog",
    "rows",
    crate::level_file::LEVEL_FILE,
    crate::cluster::pending_nodes::FILE,
    crate::cluster::recovery::fence::FILE,
    crate::cluster::restored::FILE,
    laneway_replica::journal::FOLDER,
    super::corruption::FILE,
    // Last: without them a start that finds the rest half moved would not know that the others have
    // everything.
    VOTERS_FILE,
    OLD_VOTERS_FILE,
];

/// Whether the others can give this node its data back: they can if they were enough when it last ran. The
/// cluster file does not tell, as nodes may stand in it before they are added. Blocking.
pub(super) fn can_be_replaced(vfs: &dyn Vfs, config: &NodeConfig, error: &StartError) -> bool {
    if config.peers.is_none() || !is_damage(error) {
        return false;
    }
    let noted = [OLD_VOTERS_FILE, VOTERS_FILE]
        .iter()
        .find_map(|name| vfs.read(&config.data_dir.join(name)).ok());
    let voters = noted.and_then(|text| String::from_utf8(text.to_vec()).ok()?.trim().parse().ok());
    voters.is_some_and(|voters: usize| voters >= VOTERS_MIN)
}

pub(in crate::node) fn is_damage(error: &StartError) -> bool {
    match error {
        StartError::Damaged { .. }
        | StartError::NoIdentity { .. }
        | StartError::NoLog { .. }
        | StartError::MessagesMissing { .. } => true,
        StartError::Partition { damaged, .. } => *damaged,
        StartError::Wal(error) => match error {
            WalOpenError::Damaged { .. }
            | WalOpenError::MissingEntries { .. }
            | WalOpenError::NewestSegmentMissing { .. }
            | WalOpenError::NewestMissing { .. } => true,
            WalOpenError::SegmentBytes { .. }
            | WalOpenError::Locked { .. }
            | WalOpenError::Full { .. }
            | WalOpenError::Io { .. } => false,
        },
        StartError::DataDirInUse { .. }
        | StartError::OtherNode { .. }
        | StartError::PartitionsDiffer { .. }
        | StartError::Option { .. }
        | StartError::Bootstrap(_)
        | StartError::Clock
        | StartError::PeerBelowFloor(_)
        | StartError::PeerPort { .. }
        | StartError::Io { .. } => false,
    }
}

/// Whether the data is not what was written, as opposed to not being readable now.
pub(super) fn partition_is_damaged(error: &OpenError) -> bool {
    let file_is = FileError::is_lasting;
    let log_is = |error: &WalError| matches!(error, WalError::Corrupt { .. });
    match error {
        OpenError::Checkpoint(CheckpointError::File(error))
        | OpenError::Payloads(PayloadError::File(error))
        | OpenError::PayloadFiles(PayloadOpenError::File(error))
        | OpenError::Dedup(DedupError::File(error))
        | OpenError::Generation(error) => file_is(error),
        OpenError::Log(error) | OpenError::Payloads(PayloadError::Wal(error)) => log_is(error),
        OpenError::Checkpoint(CheckpointError::Missing { .. } | CheckpointError::Row { .. })
        | OpenError::Payloads(PayloadError::Damaged { .. })
        | OpenError::Dedup(DedupError::Missing(_))
        | OpenError::Rows { .. }
        | OpenError::LogTooShort { .. }
        | OpenError::CheckpointMissing { .. } => true,
        OpenError::Checkpoint(CheckpointError::NeedsFull | CheckpointError::Overtaken)
        | OpenError::Payloads(
            PayloadError::Rows(_) | PayloadError::RowsMissing { .. } | PayloadError::NotRestored,
        )
        | OpenError::OtherIdentity { .. }
        | OpenError::OneOfSeveral { .. }
        | OpenError::Start(..) => false,
    }
}

/// Whether damaged data was moved into a folder of `dir` that is still there. Blocking.
pub(super) fn is_there(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    let names = vfs.list(dir)?;
    Ok(names.iter().any(|name| name.starts_with(FOLDER_PREFIX)))
}

/// What is damaged, without what else could be done about it: errors say that behind a semicolon.
pub(in crate::node) fn without_advice(error: &str) -> &str {
    error.split_once("; ").map_or(error, |(what, _)| what)
}

/// Moves the data into a folder of its own inside the data directory, and says which. Blocking.
pub(super) fn set_aside(vfs: &dyn Vfs, clock: &dyn Clock, dir: &Path) -> io::Result<PathBuf> {
    let seconds = clock.wall_us() / 1_000_000;
    let _lock = vfs.lock_exclusive(&dir.join(LOCK_FILE))?;
    let aside = dir.join(format!("{FOLDER_PREFIX}{seconds}"));
    vfs.create_dir_all(&aside)?;
    failpoint::hit("aside-begun");
    // The identity goes first: a directory with data and no identity is told apart should this be cut short.
    for name in DATA {
        let from = dir.join(name);
        if vfs.exists(&from)? {
            vfs.rename(&from, &aside.join(name))?;
            failpoint::hit("aside-moved");
        }
    }
    vfs.sync_dir(&aside)?;
    failpoint::hit("aside-folder-synced");
    vfs.sync_dir(dir)?;
    failpoint::hit("aside-synced");
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_read_now_is_no_damage() {
        fn refused() -> FileError {
            FileError::Io {
                file: "f".into(),
                error: io::Error::other("too many open files"),
            }
        }
        fn changed() -> FileError {
            FileError::Damaged {
                file: "f".into(),
                at: 0,
                what: "checksum",
            }
        }
        let of_each_store = |error: fn() -> FileError| {
            [
                OpenError::Checkpoint(error().into()),
                OpenError::Payloads(error().into()),
                OpenError::PayloadFiles(error().into()),
                OpenError::Dedup(error().into()),
                OpenError::Generation(error()),
            ]
        };
        for error in of_each_store(refused) {
            assert!(!partition_is_damaged(&error), "{error}");
        }
        for error in of_each_store(changed) {
            assert!(partition_is_damaged(&error), "{error}");
        }
        assert!(!partition_is_damaged(&OpenError::Log(WalError::Full)));
        assert!(partition_is_damaged(&OpenError::Log(WalError::Corrupt {
            segment: 1,
            at: 0
        })));
    }

    #[test]
    fn damage_that_is_repaired_comes_without_advice() {
        let check = |error: &str, wanted: &str| assert_eq!(without_advice(error), wanted);
        check(
            "f is corrupt; restore the data directory from a backup, or move it",
            "f is corrupt",
        );
        check("f is corrupt", "f is corrupt");
    }
}
