//! Writes the *debug journal*: an optional record of the entries that a replica applied and their replies,
//! which `laneway ctl debug journal` prints. The partition's actor writes once for each batch of entries.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::PartitionId;
use laneway_core::journal::{Applied, Position, Record, Stored, payload_hash};
use laneway_core::reply::{Reply, StoreChange};
use laneway_core::time::Stamps;
use laneway_storage::codec;
use laneway_storage::vfs::{Vfs, VfsFile};

use super::{Line, STOPPED_FILE, file, folder, numbers};

/// A buffer of this size is written without waiting for the end of the batch.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// Writes the journal of one opening of a replica.
#[derive(Debug)]
pub(crate) struct JournalWriter {
    vfs: Arc<dyn Vfs>,
    folder: PathBuf,
    partition: PartitionId,
    /// `None` once the journal is stopped.
    file: Option<Arc<dyn VfsFile>>,
    at: u64,
    bytes_max: u64,
    /// What is left of `bytes_max`, counting the files of earlier openings too.
    bytes_left: u64,
    buffer: Vec<u8>,
    /// The commands of the entry being applied.
    applied: Vec<Applied>,
}

impl JournalWriter {
    /// Starts a new file, or returns `None` if `bytes_max` is 0. A disk error is logged, and stops the
    /// journal. Blocking.
    pub(crate) fn open(
        vfs: &Arc<dyn Vfs>,
        data_dir: &Path,
        partition: PartitionId,
        raft_id: u64,
        bytes_max: u64,
    ) -> Option<Self> {
        if bytes_max == 0 {
            return None;
        }
        let mut writer = Self {
            vfs: Arc::clone(vfs),
            folder: folder(data_dir, partition),
            partition,
            file: None,
            at: 0,
            bytes_max,
            bytes_left: bytes_max,
            buffer: Vec::new(),
            applied: Vec::new(),
        };
        match writer.begin(raft_id) {
            Ok(()) => writer.flush(),
            Err(error) => writer.fail(&error),
        }
        Some(writer)
    }

    fn begin(&mut self, raft_id: u64) -> io::Result<()> {
        self.vfs.create_dir_all(&self.folder)?;
        let numbers = numbers(&*self.vfs, &self.folder)?;
        for number in &numbers {
            let bytes = self.vfs.open_read(&file(&self.folder, *number))?.len()?;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
        }
        let stopped = self.folder.join(STOPPED_FILE);
        if self.vfs.exists(&stopped)? {
            let bound = String::from_utf8(self.vfs.read(&stopped)?).ok();
            let bound: u64 = bound.and_then(|bound| bound.trim().parse().ok()).unwrap_or(0);
            if self.bytes_max <= bound {
                return Ok(());
            }
            // The limit was raised, or the disk may work again. The missed entries show as a gap.
            self.vfs.remove(&stopped)?;
        }
        let next = numbers.last().map_or(1, |last| last + 1);
        self.file = Some(self.vfs.create(&file(&self.folder, next))?);
        self.line(&Line::Opened { raft_id });
        Ok(())
    }

    /// Records a command of the entry being applied, and its result. `blob` holds the entry's payloads.
    pub(crate) fn applied(&mut self, command: Command, reply: Reply, changes: &[StoreChange], blob: &Bytes) {
        if self.file.is_some() {
            let stored = stored(changes, blob);
            self.applied.push(Applied {
                command,
                reply,
                stored,
            });
        }
    }

    /// Finishes the record of the entry that was just applied.
    pub(crate) fn entry(&mut self, position: Position, stamps: Stamps) {
        let record = Record {
            partition: position.partition.0,
            term: position.term,
            index: position.index,
            lease_us: stamps.lease.0,
            wall_us: stamps.wall.0,
            commands: std::mem::take(&mut self.applied),
        };
        self.line(&Line::Entry(record));
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            self.flush();
        }
    }

    fn line(&mut self, line: &Line) {
        if self.file.is_none() {
            return;
        }
        let body = codec::encode(line);
        let bytes = u32::try_from(body.len()).expect("an entry is far below 4 GiB");
        self.buffer.extend_from_slice(&bytes.to_le_bytes());
        self.buffer
            .extend_from_slice(&codec::checksum([&body[..]]).to_le_bytes());
        self.buffer.extend_from_slice(&body);
    }

    /// Writes the buffer without a sync, so it survives a crash of the process but maybe not a power loss.
    pub(crate) fn flush(&mut self) {
        let Some(file) = &self.file else { return };
        let bytes = u64::try_from(self.buffer.len()).expect("a length fits u64");
        if bytes > self.bytes_left {
            let why = "it is as large as debug_journal_bytes_max allows";
            return self.stop(why, self.bytes_max);
        }
        match file.write_at(&self.buffer, self.at) {
            Ok(()) => {
                self.at += bytes;
                self.bytes_left -= bytes;
                self.buffer.clear();
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Stops the journal until the replica is next opened.
    fn fail(&mut self, error: &io::Error) {
        self.stop(&error.to_string(), 0);
    }

    /// Stops the journal and marks it as stopped. A later opening resumes it only with a limit above `bound`.
    fn stop(&mut self, why: &str, bound: u64) {
        self.file = None;
        self.buffer = Vec::new();
        self.applied = Vec::new();
        tracing::warn!(partition = %self.partition, why, "the debug journal has stopped; the partition keeps running");
        let stopped = self.vfs.create(&self.folder.join(STOPPED_FILE));
        let marked = stopped.and_then(|file| file.write_at(bound.to_string().as_bytes(), 0));
        if let Err(error) = marked {
            tracing::warn!(partition = %self.partition, %error, "cannot mark the debug journal as stopped");
        }
    }
}

/// The messages that a command appended.
fn stored(changes: &[StoreChange], blob: &Bytes) -> Vec<Stored> {
    let mut stored = Vec::new();
    for change in changes {
        let StoreChange::Stored { block, .. } = change else {
            continue;
        };
        let frames = blob.slice(block.at as usize..(block.at + block.bytes) as usize);
        for frame in codec::frames(&frames).flatten() {
            stored.push(Stored {
                transaction_id: frame.transaction_id.to_string(),
                payload_hash: payload_hash(&frame.payload),
            });
        }
    }
    stored
}
