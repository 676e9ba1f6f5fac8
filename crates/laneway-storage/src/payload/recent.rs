//! Loads the stored bytes of runs, and keeps the latest for the rest of one call.
//!
//! A checksum covers a whole backlog block or WAL entry, so reading one message loads all its neighbours.
//! What is kept cannot become stale, because stored bytes never change and a file's id is never reused.

use std::collections::VecDeque;
use std::ops::Range;

use super::index::{Extent, FileId};
use super::read::Source;
use super::{PayloadError, PayloadStore};
use crate::wal::part_of;

/// Keeps the linear search short.
const BLOCKS_MAX: usize = 32;

/// An LRU cache of blocks and entries, with the most recently used one last. The default keeps only that one.
#[derive(Debug, Default)]
pub(super) struct RecentBlocks {
    blocks: VecDeque<Loaded>,
    /// The limit for all but the last.
    bytes_max: u64,
}

#[derive(Debug)]
struct Loaded {
    file: FileId,
    range: Range<u64>,
    source: Source,
}

impl RecentBlocks {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            blocks: VecDeque::new(),
            bytes_max,
        }
    }

    /// Returns the stored bytes of an extent's whole run.
    pub(super) fn read(&mut self, store: &PayloadStore, extent: &Extent) -> Result<Source, PayloadError> {
        let (at, bytes) = (u64::from(extent.run.at), store.stored_bytes_max(extent));
        if let FileId::Segment(segment) = extent.file
            && let Some(block) = store.shared.wal.large_block(segment, extent.run.at, bytes)?
        {
            return Ok(Source::Pieces(segment, block));
        }
        let found = self.blocks.iter().rposition(|block| {
            let Range { start, end } = block.range;
            // A compressed block is followed by others within its plain length.
            let is_within = matches!(block.source, Source::Log(..)) && start < at;
            block.file == extent.file && (start == at || is_within) && at + u64::from(bytes) <= end
        });
        let block = match found.and_then(|found| self.blocks.remove(found)) {
            Some(block) => block,
            None => {
                self.evict();
                load(store, extent, bytes)?
            }
        };
        let source = match &block.source {
            Source::Log(segment, body) => Source::Log(*segment, part_of(body, at - block.range.start, bytes)),
            Source::Block(..) | Source::Pieces(..) => block.source.clone(),
        };
        self.blocks.push_back(block);
        Ok(source)
    }

    fn evict(&mut self) {
        let bytes = |block: &Loaded| block.range.end - block.range.start;
        while self.blocks.len() >= BLOCKS_MAX || self.blocks.iter().map(bytes).sum::<u64>() > self.bytes_max {
            self.blocks.pop_front();
        }
    }
}

impl PayloadStore {
    /// How many bytes to read for an extent's run, whose own length is the plain one.
    pub(super) fn stored_bytes_max(&self, Extent { run, file, .. }: &Extent) -> u32 {
        match *file {
            FileId::Segment(segment) => self.shared.wal.stored_bytes_max(segment, run.at, run.bytes),
            FileId::Backlog(_) => run.bytes,
        }
    }
}

fn load(store: &PayloadStore, extent: &Extent, bytes: u32) -> Result<Loaded, PayloadError> {
    let at = u64::from(extent.run.at);
    let (range, source) = match extent.file {
        FileId::Segment(segment) => {
            let (start, body) = store.shared.wal.read_around(segment, at, bytes)?;
            (start..start + body.len() as u64, Source::Log(segment, body))
        }
        FileId::Backlog(number) => {
            let file = store.open_file(number)?;
            let block = file.block(extent.run.at, bytes)?;
            (at..at + u64::from(bytes), Source::Block(file, block))
        }
    };
    Ok(Loaded {
        file: extent.file,
        range,
        source,
    })
}
