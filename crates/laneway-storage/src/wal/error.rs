//! The errors of WAL operations, and of opening a WAL.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use laneway_core::ids::PartitionId;

use super::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

/// Why an operation of the log failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// A write or sync has failed. This is permanent for the whole node, and unacknowledged writes may or may
    /// not be on disk. Restart the process, which recovers what is there.
    #[error("the log has failed and accepts no more writes: {reason}")]
    Failed {
        /// The first error.
        reason: Arc<str>,
    },
    /// The disk has no room for another segment. The entries are not in the log, nor are the partition's
    /// entries that were queued after them. Votes, truncations and purges still work.
    #[error("the disk has no space for another segment of the log")]
    Full,
    #[error("the log is closed")]
    Closed,
    /// A bug in the caller: entries must follow the last one without a gap.
    #[error("entry {found} of partition {partition} does not follow the log, which continues at {expected}")]
    Gap {
        partition: PartitionId,
        expected: u64,
        found: u64,
    },
    /// An entry's body or a vote exceeds its size limit.
    #[error("a record of {bytes} bytes is over the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The entry is purged.
    #[error("entry {index} of partition {partition} is purged, the log begins at {first}")]
    Purged {
        partition: PartitionId,
        index: u64,
        first: u64,
    },
    /// The segment never existed or was released.
    #[error("there is no log segment {segment}")]
    NoSegment { segment: u64 },
    /// The bytes on disk are not those that were written. Stop the partition; never skip the entry.
    #[error("log segment {segment} is corrupt at byte {at}")]
    Corrupt {
        segment: u64,
        /// File position.
        at: u64,
    },
    /// A read or a release failed.
    #[error("log segment {segment}: {reason}")]
    Io {
        segment: u64,
        /// The operating system's error.
        reason: Arc<str>,
    },
}

/// Why a log could not be opened. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum WalOpenError {
    /// An option is out of its range.
    #[error("wal segment size {bytes} is not between {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX} bytes")]
    SegmentBytes { bytes: u64 },
    /// Another process has the log open.
    #[error("{} is locked: another process uses this data directory; stop it first", path.display())]
    Locked { path: PathBuf },
    /// No room for the first segment.
    #[error("no space for a log segment of {bytes} bytes in {}: free some space and start again", dir.display())]
    Full {
        dir: PathBuf,
        /// Bytes needed.
        bytes: u64,
    },
    /// Corruption that a crash cannot explain. Acknowledged data may be lost, so the file is left untouched.
    #[error(
        "{} is corrupt at byte {at}: {what}; do not edit or delete it: restore this node's data directory from a backup, or move the directory aside and start with an empty one, which loses its data",
        file.display()
    )]
    Damaged { file: PathBuf, at: u64, what: String },
    /// A segment is missing that held entries which were neither purged nor truncated.
    #[error(
        "a log segment is missing from {}: it held entries {first} to {last} of partition {partition}; put the file back, or restore this node's data directory from a backup",
        dir.display()
    )]
    MissingEntries {
        dir: PathBuf,
        partition: PartitionId,
        first: u64,
        /// Inclusive.
        last: u64,
    },
    /// The newest segment is missing, so acknowledged entries may be lost.
    #[error(
        "{} is missing: {} names it as the newest log segment, which holds the entries acknowledged last; put the file back with all that were removed along with it, or restore this node's data directory from a backup, or move the directory aside and start with an empty one, which loses its data",
        file.display(),
        newest.display()
    )]
    NewestSegmentMissing {
        file: PathBuf,
        /// The file that names it.
        newest: PathBuf,
    },
    /// The file `newest` is missing, so a missing last segment could not be detected.
    #[error(
        "{} is missing, though the log segments beside it were written with it: newer segments may be gone as well, and the entries acknowledged last with them; put the file back with all that were removed along with it, or restore this node's data directory from a backup, or move the directory aside and start with an empty one, which loses its data",
        newest.display()
    )]
    NewestMissing { newest: PathBuf },
    /// A file system call failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}
