//! Reads a debug journal, also while it is being written. Only one record at a time is held in memory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::vec;

use laneway_core::ids::PartitionId;
use laneway_core::journal::{Record, Summary};
use laneway_raft::node_number;
use laneway_storage::codec;
use laneway_storage::vfs::{Vfs, VfsFile};

use super::{LINE_HEADER_BYTES, Line, STOPPED_FILE, file, folder, numbers};

const READ_BYTES: usize = 256 * 1024;

/// The journal of one partition replica, as far as it was written when it was opened.
#[derive(Debug)]
pub struct Journal {
    vfs: Arc<dyn Vfs>,
    partition: PartitionId,
    /// Each with its length.
    files: Vec<(PathBuf, u64)>,
    stopped: bool,
}

/// Opens the journal of `partition` in a data directory, whether or not the node runs. One that was never
/// written is empty. This and all reads block.
pub fn read_journal(vfs: Arc<dyn Vfs>, data_dir: &Path, partition: PartitionId) -> io::Result<Journal> {
    let folder = folder(data_dir, partition);
    let mut files = Vec::new();
    for number in numbers(&*vfs, &folder)? {
        let path = file(&folder, number);
        let bytes = vfs.open_read(&path)?.len()?;
        files.push((path, bytes));
    }
    let stopped = vfs.exists(&folder.join(STOPPED_FILE))?;
    Ok(Journal {
        vfs,
        partition,
        files,
        stopped,
    })
}

impl Journal {
    /// Reads all files, and counts their records, gaps and torn ends.
    pub fn summary(&self) -> io::Result<Summary> {
        let mut summary = Summary {
            partition: self.partition.0,
            stopped: self.stopped,
            ..Summary::default()
        };
        let mut lines = self.lines();
        while let Some(line) = lines.next_line()? {
            match line {
                Line::Opened { raft_id } => {
                    summary.node = node_number(raft_id);
                    summary.opened += 1;
                }
                Line::Entry(record) => summary.count(record.index),
            }
        }
        summary.torn = lines.torn;
        Ok(summary)
    }

    /// The records with an index of at least `from`, in the order of writing. Ends after the first error.
    pub fn records(&self, from: u64) -> Records {
        Records {
            lines: Some(self.lines()),
            from,
        }
    }

    fn lines(&self) -> Lines {
        Lines {
            vfs: Arc::clone(&self.vfs),
            files: self.files.clone().into_iter(),
            open: None,
            torn: 0,
        }
    }
}

/// See [`Journal::records`].
#[derive(Debug)]
pub struct Records {
    lines: Option<Lines>,
    from: u64,
}

impl Iterator for Records {
    type Item = io::Result<Record>;

    fn next(&mut self) -> Option<io::Result<Record>> {
        loop {
            match self.lines.as_mut()?.next_line() {
                Ok(Some(Line::Entry(record))) if record.index >= self.from => return Some(Ok(record)),
                Ok(Some(Line::Entry(_) | Line::Opened { .. })) => {}
                Ok(None) => return None,
                Err(error) => {
                    self.lines = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

#[derive(Debug)]
struct Lines {
    vfs: Arc<dyn Vfs>,
    files: vec::IntoIter<(PathBuf, u64)>,
    open: Option<OpenFile>,
    torn: u64,
}

impl Lines {
    /// The next complete line. The rest of a file after a torn line is skipped.
    fn next_line(&mut self) -> io::Result<Option<Line>> {
        loop {
            let Some(open) = &mut self.open else {
                let Some((path, bytes)) = self.files.next() else {
                    return Ok(None);
                };
                self.open = Some(OpenFile::new(self.vfs.open_read(&path)?, bytes));
                continue;
            };
            if let Some(line) = open.next_line()? {
                return Ok(Some(line));
            }
            // The newest file's last line may still be being written.
            self.torn += u64::from(open.is_torn() && self.files.len() > 0);
            self.open = None;
        }
    }
}

#[derive(Debug)]
struct OpenFile {
    file: Arc<dyn VfsFile>,
    /// The file position of the next read.
    at: u64,
    end: u64,
    /// Not yet decoded: `buffer[used..]`.
    buffer: Vec<u8>,
    used: usize,
}

impl OpenFile {
    fn new(file: Arc<dyn VfsFile>, end: u64) -> Self {
        Self {
            file,
            at: 0,
            end,
            buffer: Vec::new(),
            used: 0,
        }
    }

    /// `None` at the end of the file, or at a torn line.
    fn next_line(&mut self) -> io::Result<Option<Line>> {
        if !self.fill(LINE_HEADER_BYTES)? {
            return Ok(None);
        }
        let header = &self.buffer[self.used..];
        let number =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (bytes, checksum) = (number(0) as usize, number(4));
        // A crash can leave a file extended with zeros.
        if bytes == 0 || !self.fill(LINE_HEADER_BYTES + bytes)? {
            return Ok(None);
        }
        let from = self.used + LINE_HEADER_BYTES;
        let body = &self.buffer[from..from + bytes];
        if codec::checksum([body]) != checksum {
            return Ok(None);
        }
        let line = codec::decode(body).map_err(io::Error::other)?;
        self.used = from + bytes;
        Ok(Some(line))
    }

    /// Whether bytes follow the last complete line.
    fn is_torn(&self) -> bool {
        self.at < self.end || self.used < self.buffer.len()
    }

    /// Reads until `bytes` are buffered. Returns false if the file is too short.
    fn fill(&mut self, bytes: usize) -> io::Result<bool> {
        let buffered = self.buffer.len() - self.used;
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        if buffered >= bytes {
            return Ok(true);
        }
        if buffered.saturating_add(left) < bytes {
            return Ok(false);
        }
        self.buffer.drain(..self.used);
        self.used = 0;
        let read = left.min(READ_BYTES.max(bytes - buffered));
        self.buffer.resize(buffered + read, 0);
        self.file.read_exact_at(&mut self.buffer[buffered..], self.at)?;
        self.at += u64::try_from(read).expect("a length fits u64");
        Ok(true)
    }
}
