//! An index file lists the blocks of several backlog files, sorted by lane and end offset. It is immutable,
//! and is searched in place, so opening it reads nothing.
//!
//! ```text
//! page   u32 CRC of (salt ‖ page number ‖ rest) ‖ u64 bytes ‖ u64 messages of all earlier blocks ‖ entries
//! entry  u64 lane ‖ u64 first offset ‖ u64 newest time ‖ u64 file ‖ u32 messages ‖ u32 position ‖ u32 bytes
//! ```
//!
//! Integers are little-endian, and all pages but the last are full. The salt is a checksum of the backlog
//! files' fingerprints, so the pages of another index file are rejected. `list.rs` has the format's version.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use laneway_core::ids::{LaneId, Offset};
use laneway_core::time::WallTime;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::backlog::{BacklogEntry, Fingerprint};
use crate::codec::{self, checksum};
use crate::failpoint;
use crate::payload::PayloadError;
use crate::rows::RowStoreError;
use crate::sealed::{self, FileError, SealedWriter, numbered_name};
use crate::vfs::{Vfs, VfsFile};

pub(crate) const INDEX_ENDING: &str = ".index";

pub(super) const ENTRY_BYTES: usize = 44;
const PAGE_HEADER_BYTES: usize = 20;
const PAGE_ENTRIES: usize = 92;
const PAGE_BYTES: usize = PAGE_HEADER_BYTES + PAGE_ENTRIES * ENTRY_BYTES;
const CACHED_PAGES: usize = 8;

/// Stands for the last lane of a page that was never read.
const UNKNOWN: u64 = u64::MAX;

/// A block, and the number of its backlog file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) block: BacklogEntry,
    pub(super) file: u64,
}

/// What the list stores about an index file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) number: u64,
    pub(super) files: Vec<Fingerprint>,
    pub(super) entries: usize,
    /// How many offsets a block can start before an earlier entry of its lane. 0 unless files overlap.
    overlap: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes: u64,
    pub(super) messages: u64,
}

#[derive(Debug)]
pub(super) struct IndexFile {
    pub(super) description: Description,
    path: PathBuf,
    file: Arc<dyn VfsFile>,
    salt: u32,
    /// The last lane of each page. Searches fill it in, and soon read only one page each.
    last_lanes: OnceLock<Vec<AtomicU64>>,
    cache: Mutex<[Option<(usize, Bytes)>; CACHED_PAGES]>,
    is_damaged: AtomicBool,
}

impl IndexFile {
    /// Durably writes the sorted `entries` of the backlog files `files`.
    pub(super) fn write(
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        number: u64,
        files: Vec<Fingerprint>,
        entries: impl Iterator<Item = Result<Entry, PayloadError>>,
    ) -> Result<Self, PayloadError> {
        let mut out = SealedWriter::create(vfs, dir, &numbered_name(number, INDEX_ENDING), failpoint::INDEX)?;
        let salt = salt_of(&files);
        let mut description = Description {
            number,
            files,
            entries: 0,
            overlap: 0,
        };
        let mut totals = Totals::default();
        let mut highest = (LaneId(0), Offset(0));
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            let page_number = description.entries / PAGE_ENTRIES;
            let mut page = Vec::with_capacity(PAGE_BYTES);
            page.put_u64_le(totals.bytes);
            page.put_u64_le(totals.messages);
            for entry in entries.by_ref().take(PAGE_ENTRIES) {
                let entry = entry?;
                entry.encode(&mut page);
                totals.add(&entry.block);
                highest = highest.max((entry.block.lane, entry.block.first));
                description.overlap = description.overlap.max(highest.1.0 - entry.block.first.0);
                description.entries += 1;
            }
            out.write(&page_crc(salt, page_number, &page))?;
            out.write(&page)?;
        }
        out.publish()?;
        Ok(Self::open(&**vfs, dir, description)?)
    }

    pub(super) fn open(vfs: &dyn Vfs, dir: &Path, description: Description) -> Result<Self, FileError> {
        let path = dir.join(numbered_name(description.number, INDEX_ENDING));
        Ok(Self {
            file: vfs
                .open_read(&path)
                .map_err(|error| FileError::io(&path, error))?,
            salt: salt_of(&description.files),
            description,
            path,
            last_lanes: OnceLock::new(),
            cache: Mutex::default(),
            is_damaged: AtomicBool::new(false),
        })
    }

    /// Whether a page could not be read. Maintenance then replaces the file.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// The position after the entries of lower lanes, and after those of `lane` for which `is_before` holds.
    pub(super) fn position(
        &self,
        lane: LaneId,
        is_before: impl Fn(&BacklogEntry) -> bool,
    ) -> Result<usize, PayloadError> {
        let precedes = |block: BacklogEntry| block.lane < lane || block.lane == lane && is_before(&block);
        let entries = self.description.entries;
        let pages = entries.div_ceil(PAGE_ENTRIES);
        let last_lanes = self
            .last_lanes
            .get_or_init(|| (0..pages).map(|_| AtomicU64::new(UNKNOWN)).collect());
        let mut low = 0;
        let mut high = pages;
        while low < high {
            let middle = low.midpoint(high);
            let last_lane = last_lanes[middle].load(Ordering::Relaxed);
            let page_precedes = if last_lane == UNKNOWN || last_lane == lane.0 {
                let last = self.entry(entries.min((middle + 1) * PAGE_ENTRIES) - 1)?.block;
                last_lanes[middle].store(last.lane.0, Ordering::Relaxed);
                precedes(last)
            } else {
                last_lane < lane.0
            };
            if page_precedes {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        if low == pages {
            return Ok(entries);
        }
        let within = entries_of(&self.page(low)?).partition_point(|raw| precedes(Entry::decode(raw).block));
        Ok(low * PAGE_ENTRIES + within)
    }

    /// Visits the lane's entries that overlap `range`. When `wants_more` returns false, the range is cut at
    /// the end of that entry. Returns the range's end.
    pub(super) fn visit(
        &self,
        lane: LaneId,
        mut range: Range<Offset>,
        mut wants_more: impl FnMut(&Entry) -> bool,
    ) -> Result<Offset, PayloadError> {
        if range.is_empty() {
            return Ok(range.end);
        }
        for entry in self.entries_from(self.position(lane, |block| block.end() <= range.start)?) {
            let entry = entry?;
            if entry.block.lane != lane || entry.block.first >= range.end.plus(self.description.overlap) {
                break;
            }
            if entry.block.first < range.end && !wants_more(&entry) {
                range.end = range.end.min(entry.block.end());
            }
        }
        Ok(range.end)
    }

    pub(super) fn entry(&self, position: usize) -> Result<Entry, PayloadError> {
        let page = self.page(position / PAGE_ENTRIES)?;
        Ok(Entry::decode(&entries_of(&page)[position % PAGE_ENTRIES]))
    }

    pub(super) fn entries_from(&self, position: usize) -> impl Iterator<Item = Result<Entry, PayloadError>> {
        (position..self.description.entries).map(|position| self.entry(position))
    }

    /// The totals of a range of entries, which must not be empty. It reads at most two pages.
    pub(super) fn totals(&self, positions: Range<usize>) -> Result<Totals, PayloadError> {
        let before = |position: usize| {
            let page = self.page(position / PAGE_ENTRIES)?;
            let mut header = &page[4..];
            let mut totals = Totals {
                bytes: header.get_u64_le(),
                messages: header.get_u64_le(),
            };
            for raw in &entries_of(&page)[..position % PAGE_ENTRIES] {
                totals.add(&Entry::decode(raw).block);
            }
            Ok::<_, PayloadError>(totals)
        };
        let last = positions.end - 1;
        let mut totals = Totals::default();
        if positions.start < last {
            let start = before(positions.start)?;
            totals = before(last)?;
            totals.bytes -= start.bytes;
            totals.messages -= start.messages;
        }
        totals.add(&self.entry(last)?.block);
        Ok(totals)
    }

    fn page(&self, number: usize) -> Result<Bytes, PayloadError> {
        if let Some((cached, page)) = &self.cache.lock()[number % CACHED_PAGES]
            && *cached == number
        {
            return Ok(page.clone());
        }
        let page = self.read_page(number).map_err(|_| {
            if !self.is_damaged.swap(true, Ordering::Relaxed) {
                tracing::warn!(file = %self.path.display(), page = number, "an index file is unreadable, and will be rebuilt");
            }
            // Not a `FileError`, which would report the replica as corrupt.
            let what = format!("{} is unreadable until it is rebuilt", self.path.display());
            RowStoreError::from(std::io::Error::other(what))
        })?;
        self.cache.lock()[number % CACHED_PAGES] = Some((number, page.clone()));
        Ok(page)
    }

    fn read_page(&self, number: usize) -> Result<Bytes, FileError> {
        let entries = (self.description.entries - number * PAGE_ENTRIES).min(PAGE_ENTRIES);
        let at = (number * PAGE_BYTES) as u64;
        let bytes = (PAGE_HEADER_BYTES + entries * ENTRY_BYTES) as u64;
        let page = sealed::read_within(&*self.file, &self.path, u64::MAX, at, bytes)?;
        if page[..4] != page_crc(self.salt, number, &page[4..]) {
            return Err(FileError::damaged(
                &self.path,
                at,
                "a page's checksum does not match",
            ));
        }
        Ok(page)
    }
}

impl Entry {
    /// The sort key. Times rise with end offsets, also where blocks overlap.
    pub(super) fn key(&self) -> (LaneId, Offset, u64) {
        (self.block.lane, self.block.end(), self.file)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let block = &self.block;
        for field in [block.lane.0, block.first.0, block.wall_last.0, self.file] {
            out.put_u64_le(field);
        }
        for field in [block.count, block.at, block.bytes] {
            out.put_u32_le(field);
        }
    }

    fn decode(mut raw: &[u8]) -> Self {
        let lane = LaneId(raw.get_u64_le());
        let first = Offset(raw.get_u64_le());
        let wall_last = WallTime(raw.get_u64_le());
        let file = raw.get_u64_le();
        let block = BacklogEntry {
            lane,
            first,
            wall_last,
            count: raw.get_u32_le(),
            at: raw.get_u32_le(),
            bytes: raw.get_u32_le(),
        };
        Self { block, file }
    }
}

impl Totals {
    fn add(&mut self, block: &BacklogEntry) {
        self.bytes += u64::from(block.bytes);
        self.messages += u64::from(block.count);
    }
}

fn entries_of(page: &[u8]) -> &[[u8; ENTRY_BYTES]] {
    page[PAGE_HEADER_BYTES..].as_chunks().0
}

fn salt_of(files: &[Fingerprint]) -> u32 {
    crc32fast::hash(&codec::encode(&files))
}

fn page_crc(salt: u32, number: usize, rest: &[u8]) -> [u8; 4] {
    checksum([&salt.to_le_bytes()[..], &(number as u64).to_le_bytes(), rest]).to_le_bytes()
}
