//! A dedup file: immutable pages of rows, sorted by key. A *row* records where and when a message was stored,
//! to recognize a repeated push. A lookup checks the filter and index in memory, then reads one page.
//!
//! ```text
//! header  "LWdd" ‖ u8 version ‖ u64 file number ‖ u32 CRC of all before
//! pages   u32 CRC of (file number ‖ page number ‖ rows) ‖ u16 rows ‖ rows; all but the last are full
//!         row (big-endian): 16 bytes key ‖ 40 bits offset ‖ 52 bits wall time ‖ 4 bits window class
//! index   u64 per page: the upper half of its first key
//! filter  see `filter.rs`
//! footer  u64 rows ‖ u64 oldest time ‖ u64 newest time ‖ u64 kept until ‖ u64 filter length
//!         ‖ u32 CRC of index ‖ u32 CRC of filter ‖ u32 CRC of (file number ‖ footer so far) ‖ "ddWL"
//! ```
//!
//! Version 2 adds a u32 queue tag to each row (0 if unknown), and `u32 tag ‖ u64 rows` per queue to the end
//! of the index. Integers are little-endian unless noted, and there is no padding.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::Offset;
use laneway_core::time::WallTime;

use super::DedupKey;
use super::filter::Filter;
use super::memory::{ROW_BYTES, Row, RowValue};
use super::purge::QueueTag;
use crate::codec::checksum;
use crate::failpoint;
use crate::sealed::cursor::{Cursor, Malformed};
use crate::sealed::{self, BytesFile, FileError, SealedWriter, numbered_name};
use crate::version::Format;
use crate::vfs::{Vfs, VfsFile};

pub(crate) const DEDUP_ENDING: &str = ".dedup";

const MAGIC: &[u8; 4] = b"LWdd";
const FOOTER_MAGIC: &[u8; 4] = b"ddWL";
const HEADER_BYTES: u64 = 17;
const FOOTER_BYTES: u64 = 56;

const PAGE_HEADER_BYTES: u64 = 6;
const PAGE_BYTES_MAX: u64 = 4096;

pub(crate) const FORMAT: Format = Format {
    magic: MAGIC,
    version: Layout::Tagged as u8,
    header_bytes: |_| usize::try_from(HEADER_BYTES).ok(),
};

/// The row format of a file. Its number is the file's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Untagged = 1,
    Tagged = 2,
}

impl Layout {
    pub(super) fn new(has_tags: bool) -> Self {
        if has_tags { Self::Tagged } else { Self::Untagged }
    }

    fn row_bytes(self) -> u64 {
        match self {
            Self::Untagged => ROW_BYTES - 4,
            Self::Tagged => ROW_BYTES,
        }
    }

    fn page_rows(self) -> u64 {
        (PAGE_BYTES_MAX - PAGE_HEADER_BYTES) / self.row_bytes()
    }

    pub(super) fn page_bytes(self) -> u64 {
        PAGE_HEADER_BYTES + self.page_rows() * self.row_bytes()
    }
}

/// Name of a dedup file: its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DedupFileName(pub u64);

impl fmt::Display for DedupFileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&numbered_name(self.0, DEDUP_ENDING))
    }
}

fn page_crc(number: u64, page: u64, rows: &[u8]) -> u32 {
    checksum([&number.to_le_bytes()[..], &page.to_le_bytes(), rows])
}

fn footer_crc(number: u64, fields: &[u8]) -> u32 {
    checksum([&number.to_le_bytes()[..], fields])
}

/// The upper half of a key, which is what the page index stores.
fn upper(key: DedupKey) -> u64 {
    u64::try_from(key.0 >> 64).expect("64 bits")
}

/// Writes a dedup file. Rows must be pushed in ascending order of key, without duplicates.
#[derive(Debug)]
pub(super) struct DedupFileWriter {
    name: DedupFileName,
    layout: Layout,
    rows_by_queue: BTreeMap<QueueTag, u64>,
    out: SealedWriter,
    page: Vec<u8>,
    page_rows: u16,
    last_key: Option<DedupKey>,
    index: Vec<u8>,
    filter: Filter,
    summary: Summary,
}

/// The row count and time range that the footer stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Summary {
    rows: u64,
    wall_min: WallTime,
    wall_max: WallTime,
    kept_until: WallTime,
}

impl DedupFileWriter {
    /// Starts a file, with a filter sized for `rows_max` rows.
    pub(super) fn create(
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        name: DedupFileName,
        layout: Layout,
        rows_max: u64,
    ) -> Result<Self, FileError> {
        let mut out = SealedWriter::create(vfs, dir, &name.to_string(), failpoint::DEDUP)?;
        let mut header = MAGIC.to_vec();
        header.push(layout as u8);
        header.extend_from_slice(&name.0.to_le_bytes());
        header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
        out.write(&header)?;
        let summary = Summary {
            rows: 0,
            wall_min: WallTime(u64::MAX),
            wall_max: WallTime(0),
            kept_until: WallTime(0),
        };
        let (page, index, filter) = (Vec::new(), Vec::new(), Filter::for_keys(rows_max));
        Ok(Self {
            name,
            layout,
            rows_by_queue: BTreeMap::new(),
            out,
            page,
            page_rows: 0,
            last_key: None,
            index,
            filter,
            summary,
        })
    }

    pub(super) fn push(&mut self, row: Row) -> Result<(), FileError> {
        // Only in debug builds, because a merge takes its rows from disk.
        debug_assert!(
            self.last_key < Some(row.key),
            "dedup keys are written in ascending order"
        );
        self.last_key = Some(row.key);
        if self.page_rows == 0 {
            self.index.extend_from_slice(&upper(row.key).to_le_bytes());
        }
        self.page.extend_from_slice(&row.key.0.to_be_bytes());
        self.page.extend_from_slice(&row.value.to_bytes());
        if self.layout == Layout::Tagged {
            self.page
                .extend_from_slice(&row.queue.map_or(0, QueueTag::get).to_le_bytes());
        }
        if let Some(queue) = row.queue {
            *self.rows_by_queue.entry(queue).or_default() += 1;
        }
        self.page_rows += 1;
        self.filter.insert(row.key);
        let summary = &mut self.summary;
        summary.rows += 1;
        summary.wall_min = summary.wall_min.min(row.value.wall());
        summary.wall_max = summary.wall_max.max(row.value.wall());
        summary.kept_until = summary.kept_until.max(row.value.kept_until());
        if u64::from(self.page_rows) == self.layout.page_rows() {
            self.end_page()
        } else {
            Ok(())
        }
    }

    fn end_page(&mut self) -> Result<(), FileError> {
        if self.page_rows == 0 {
            return Ok(());
        }
        let page = (self.summary.rows - 1) / self.layout.page_rows();
        self.out
            .write(&page_crc(self.name.0, page, &self.page).to_le_bytes())?;
        self.out.write(&self.page_rows.to_le_bytes())?;
        self.out.write(&self.page)?;
        self.page.clear();
        self.page_rows = 0;
        Ok(())
    }

    /// Makes the file durable under its final name. Without any rows, it returns `None` and leaves no file.
    pub(super) fn finish(mut self) -> Result<Option<DedupFileName>, FileError> {
        if self.summary.rows == 0 {
            return Ok(None);
        }
        self.end_page()?;
        for (queue, rows) in &self.rows_by_queue {
            self.index.extend_from_slice(&queue.get().to_le_bytes());
            self.index.extend_from_slice(&rows.to_le_bytes());
        }
        let filter = self.filter.to_bytes();
        self.out.write(&self.index)?;
        self.out.write(&filter)?;
        let summary = self.summary;
        let filter_bytes = filter.len() as u64;
        let mut footer = Vec::new();
        for number in [
            summary.rows,
            summary.wall_min.0,
            summary.wall_max.0,
            summary.kept_until.0,
            filter_bytes,
        ] {
            footer.extend_from_slice(&number.to_le_bytes());
        }
        footer.extend_from_slice(&crc32fast::hash(&self.index).to_le_bytes());
        footer.extend_from_slice(&crc32fast::hash(&filter).to_le_bytes());
        footer.extend_from_slice(&footer_crc(self.name.0, &footer).to_le_bytes());
        footer.extend_from_slice(FOOTER_MAGIC);
        self.out.write(&footer)?;
        self.out.publish()?;
        Ok(Some(self.name))
    }
}

/// An open dedup file, with its filter and page index in memory.
#[derive(Debug)]
pub(super) struct DedupFile {
    pub(super) name: DedupFileName,
    path: PathBuf,
    file: Arc<dyn VfsFile>,
    pub(super) bytes: u64,
    pub(super) rows: u64,
    pub(super) layout: Layout,
    pub(super) rows_by_queue: Vec<(QueueTag, u64)>,
    pub(super) wall_min: WallTime,
    pub(super) wall_max: WallTime,
    /// When the last of its rows expires.
    pub(super) kept_until: WallTime,
    index: Vec<u64>,
    filter: Filter,
}

impl DedupFile {
    pub(super) fn open(vfs: &dyn Vfs, path: &Path, name: DedupFileName) -> Result<Self, FileError> {
        let file = vfs.open_read(path).map_err(|error| FileError::io(path, error))?;
        let found = Self::read(file, path)?;
        if found.name == name {
            Ok(found)
        } else {
            Err(FileError::damaged(path, 0, "it belongs to another file number"))
        }
    }

    fn read(file: Arc<dyn VfsFile>, path: &Path) -> Result<Self, FileError> {
        let bytes = file.len().map_err(|error| FileError::io(path, error))?;
        let damaged = |at, what| FileError::damaged(path, at, what);
        let section = |at, length| sealed::read_within(&*file, path, bytes, at, length);
        let header = section(0, HEADER_BYTES)?;
        let (layout, number) = decode_header(&header).map_err(|_| damaged(0, "the header is malformed"))?;
        let footer_at = bytes
            .checked_sub(FOOTER_BYTES)
            .ok_or_else(|| damaged(bytes, "it is too short"))?;
        let footer = section(footer_at, FOOTER_BYTES)?;
        let footer =
            decode_footer(&footer, number).map_err(|_| damaged(footer_at, "the footer is malformed"))?;
        let summary = footer.summary;
        let pages = summary.rows.div_ceil(layout.page_rows());
        let index_at = summary
            .rows
            .checked_mul(layout.row_bytes())
            .and_then(|rows| rows.checked_add(pages * PAGE_HEADER_BYTES + HEADER_BYTES))
            .filter(|at| *at <= footer_at)
            .ok_or_else(|| damaged(footer_at, "there are fewer rows than the footer says"))?;
        let filter_at = footer_at.saturating_sub(footer.filter_bytes);
        if summary.rows == 0 || filter_at < index_at + pages * 8 {
            return Err(damaged(footer_at, "the sections do not fit the file"));
        }
        let index = section(index_at, filter_at - index_at)?;
        let filter = section(filter_at, footer.filter_bytes)?;
        if crc32fast::hash(&index) != footer.index_crc || crc32fast::hash(&filter) != footer.filter_crc {
            return Err(damaged(
                index_at,
                "the index's or filter's checksum does not match",
            ));
        }
        let filter =
            Filter::of_bytes(&filter).ok_or_else(|| damaged(filter_at, "the filter is malformed"))?;
        let mut cursor = Cursor::new(&index);
        let malformed = |_| damaged(index_at, "the index is malformed");
        let index = (0..pages)
            .map(|_| cursor.u64())
            .collect::<Result<_, _>>()
            .map_err(malformed)?;
        let rows_by_queue = decode_rows_by_queue(&mut cursor, summary.rows).map_err(malformed)?;
        Ok(Self {
            name: DedupFileName(number),
            path: path.to_owned(),
            file,
            bytes,
            rows: summary.rows,
            layout,
            rows_by_queue,
            wall_min: summary.wall_min,
            wall_max: summary.wall_max,
            kept_until: summary.kept_until,
            index,
            filter,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        u64::try_from(self.index.len() * 8 + self.filter.bytes()).expect("a length fits u64")
    }

    pub(super) fn may_hold(&self, key: DedupKey) -> bool {
        self.filter.may_hold(key)
    }

    /// Looks up a key, which normally reads one page.
    pub(super) fn get(&self, key: DedupKey) -> Result<Option<(Offset, WallTime)>, FileError> {
        let upper = upper(key);
        let mut page = self.index.partition_point(|first| *first <= upper);
        while page > 0 {
            page -= 1;
            let rows = self.page(page)?;
            if let Ok(at) = rows.binary_search_by_key(&key, |row| row.key) {
                return Ok(Some(rows[at].value.found()));
            }
            // The key can be in an earlier page only if this page's first key has the same upper half.
            if self.index[page] < upper {
                break;
            }
        }
        Ok(None)
    }

    pub(super) fn pages(&self) -> usize {
        self.index.len()
    }

    pub(super) fn page(&self, page: usize) -> Result<Vec<Row>, FileError> {
        let number = page as u64;
        let at = HEADER_BYTES + number * self.layout.page_bytes();
        let page_rows = self.layout.page_rows();
        let count = (self.rows - number * page_rows).min(page_rows);
        let damaged = |what| FileError::damaged(&self.path, at, what);
        let bytes = PAGE_HEADER_BYTES + count * self.layout.row_bytes();
        let raw = sealed::read_within(&*self.file, &self.path, self.bytes, at, bytes)?;
        let mut cursor = Cursor::new(&raw);
        let header = (|| Ok::<_, Malformed>((cursor.u32()?, cursor.u16()?)))();
        let (crc, rows_here) = header.map_err(|_| damaged("a page is too short"))?;
        let rows = &raw[raw.len() - cursor.left()..];
        if crc != page_crc(self.name.0, number, rows) || u64::from(rows_here) != count {
            return Err(damaged("a page's checksum does not match"));
        }
        let row_bytes = usize::try_from(self.layout.row_bytes()).expect("a small number");
        let rows: Vec<Row> = rows.chunks_exact(row_bytes).map(decode_row).collect();
        if rows.is_sorted_by(|one, next| one.key < next.key) {
            Ok(rows)
        } else {
            Err(damaged("the rows of a page are not sorted"))
        }
    }
}

fn decode_rows_by_queue(
    cursor: &mut Cursor<'_>,
    mut rows_left: u64,
) -> Result<Vec<(QueueTag, u64)>, Malformed> {
    let mut counts = Vec::new();
    while cursor.left() > 0 {
        let queue = QueueTag::new(cursor.u32()?).ok_or(Malformed)?;
        let rows = cursor.u64()?;
        rows_left = rows_left.checked_sub(rows).ok_or(Malformed)?;
        counts.push((queue, rows));
    }
    Ok(counts)
}

fn decode_row(bytes: &[u8]) -> Row {
    let (key, rest) = bytes.split_at(16);
    let (value, tag) = rest.split_at(12);
    let key = u128::from_be_bytes(key.try_into().expect("sixteen bytes"));
    let value = RowValue::of_bytes(value.try_into().expect("twelve bytes"));
    Row {
        key: DedupKey(key),
        value,
        queue: QueueTag::new(tag.try_into().map_or(0, u32::from_le_bytes)),
    }
}

fn decode_header(header: &[u8]) -> Result<(Layout, u64), Malformed> {
    let mut cursor = Cursor::new(header);
    if cursor.take(4)? != MAGIC {
        return Err(Malformed);
    }
    let layout = match cursor.u8()? {
        1 => Layout::Untagged,
        2 => Layout::Tagged,
        _ => return Err(Malformed),
    };
    let number = cursor.u64()?;
    if cursor.u32()? == crc32fast::hash(&header[..header.len() - 4]) {
        Ok((layout, number))
    } else {
        Err(Malformed)
    }
}

struct Footer {
    summary: Summary,
    filter_bytes: u64,
    index_crc: u32,
    filter_crc: u32,
}

fn decode_footer(footer: &[u8], number: u64) -> Result<Footer, Malformed> {
    let mut cursor = Cursor::new(footer);
    let rows = cursor.u64()?;
    let mut wall = || cursor.u64().map(WallTime);
    let summary = Summary {
        rows,
        wall_min: wall()?,
        wall_max: wall()?,
        kept_until: wall()?,
    };
    let filter_bytes = cursor.u64()?;
    let (index_crc, filter_crc) = (cursor.u32()?, cursor.u32()?);
    let fields = &footer[..footer.len() - cursor.left()];
    if cursor.u32()? != footer_crc(number, fields) || cursor.take(4)? != FOOTER_MAGIC {
        return Err(Malformed);
    }
    Ok(Footer {
        summary,
        filter_bytes,
        index_crc,
        filter_crc,
    })
}

/// Reads arbitrary bytes as a dedup file, every page of it. For fuzzing; never panics.
///
/// Returns the number of rows. Errors: [`FileError::Damaged`] for anything but a whole, consistent file.
pub fn check_dedup_bytes(bytes: &[u8]) -> Result<u64, FileError> {
    let file = DedupFile::read(
        Arc::new(BytesFile(Bytes::copy_from_slice(bytes))),
        Path::new("bytes"),
    )?;
    let mut last = None;
    for page in 0..file.pages() {
        for row in file.page(page)? {
            let known = file.may_hold(row.key) && file.get(row.key)? == Some(row.value.found());
            if last >= Some(row.key) || !known {
                return Err(FileError::damaged(&file.path, 0, "a row cannot be found"));
            }
            last = Some(row.key);
        }
    }
    Ok(file.rows)
}
