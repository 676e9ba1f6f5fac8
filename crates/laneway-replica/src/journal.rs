//! The journal of a partition replica: every entry that it applied, with its answers, for those who look for faults.
//!
//! A debugging aid beside the data: off unless `debug_journal_bytes_max` is set, never synced, bounded, and never a reason to
//! stop. Each opening of the replica writes a file of its own, so that bytes torn by the end of a process stand at the end of a
//! file: `u32 LE length ‖ u32 LE checksum ‖ line`, one line after the other, the first one telling who writes.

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

/// Folder of all journals in a data directory.
pub const FOLDER: &str = "journal";

/// Says that no more is written: the bound is reached, or the disk failed.
const STOPPED_FILE: &str = "stopped";

/// How names of files with lines end.
const FILE_END: &str = ".journal";

/// Length and checksum.
const LINE_HEADER_BYTES: usize = 8;

/// What a file consists of.
#[derive(Debug, Serialize, Deserialize)]
enum Line {
    /// First: the replica was opened, by this generation of a node's data.
    Opened {
        raft_id: u64,
    },
    Entry(Record),
}

/// Why there is no journal to read.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The node writes none.
    #[error(
        "this node keeps no journal: set debug_journal_bytes_max in [storage] of its file and start it again; what it applied before is not told"
    )]
    Off,
    /// There is no such partition.
    #[error("there is no partition {partition}: this cluster has {partitions}, from 0")]
    NoPartition {
        /// As asked for.
        partition: u16,
        /// How many there are.
        partitions: usize,
    },
    /// Its files cannot be read.
    #[error("the journal cannot be read: {0}")]
    Io(#[from] io::Error),
}

fn folder(data_dir: &Path, partition: PartitionId) -> PathBuf {
    data_dir.join(FOLDER).join(format!("{:04}", partition.0))
}

/// Numbers of the files with lines, ascending.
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
