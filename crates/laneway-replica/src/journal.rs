//! The debug journal of a partition replica: every entry that it applied, with the replies.
//!
//! It is off unless `debug_journal_bytes_max` is set. It is never synced, and its failure never stops the
//! replica. Each opening of the replica starts a new file, so a torn write is always at the end of a file. A
//! file is a sequence of `u32 LE length ‖ u32 LE checksum ‖ line`, and its first line names the writer.

mod read;
mod write;

use std::io;
use std::path::{Path, PathBuf};

use laneway_core::ids::PartitionId;
use laneway_core::journal::Record;
use laneway_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};

pub use read::{Journal, Records, read_journal};
pub(crate) use write::JournalWriter;

/// The directory of all journals, within the data directory.
pub const FOLDER: &str = "journal";

/// Marks a journal that reached its size limit or had a disk error. It contains that limit, or 0.
const STOPPED_FILE: &str = "stopped";

const FILE_END: &str = ".journal";

/// A line's length and checksum.
const LINE_HEADER_BYTES: usize = 8;

/// One record of a journal file.
#[derive(Debug, Serialize, Deserialize)]
enum Line {
    /// The first line of a file.
    Opened {
        raft_id: u64,
    },
    Entry(Record),
}

/// Why there is no journal to read.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(
        "this node keeps no journal: set debug_journal_bytes_max in [storage] of its file and start it again; what it applied before is not told"
    )]
    Off,
    #[error("there is no partition {partition}: this cluster has {partitions}, from 0")]
    NoPartition { partition: u16, partitions: usize },
    #[error("the journal cannot be read: {0}")]
    Io(#[from] io::Error),
}

fn folder(data_dir: &Path, partition: PartitionId) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{:04}", partition.0))
}

/// The numbers of the journal's files, ascending.
fn numbers(vfs: &dyn Vfs, folder: &Path) -> io::Result<Vec<u64>> {
    if !vfs.exists(folder)? {
        return Ok(Vec::new());
    }
    let names = vfs.list(folder)?;
    let number = |name: &String| name.strip_suffix(FILE_END)?.parse().ok();
    let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn file(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:08}{FILE_END}"))
}

#[cfg(test)]
mod tests;
