//! A table of numbered rows that holds the usual ones in a few dozen bytes each, and rebuilds them on demand.
//!
//! Rows with neighbouring numbers share a page. A packed row is a list of varints: its words, each XORed with
//! that of the page's first row, and then the place of its text. This form is never stored or sent.

mod forms;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::ops::Range;
use std::sync::OnceLock;

use crate::memory::{ROW_BYTES, count, row_bytes};
use crate::rows::RowKey;
use crate::time::LeaseTime;

const PAGE_ROWS: u64 = 64;

/// The longest request id. With it, a packed row and its index entry take about [`ROW_BYTES`].
const TEXT_BYTES_MAX: usize = 64;

/// A row's numbers, starting with [`KeptRow::kept`].
pub(super) type Words = [u64; 7];

pub(super) trait KeptRow: Clone + Hash {
    fn row_key(number: u64) -> RowKey;

    fn kept(&self) -> LeaseTime;

    /// `None` unless [`Self::unpack`] would rebuild exactly this row.
    fn pack(&self) -> Option<(Words, &str)>;

    fn unpack(words: Words, text: &str) -> Self;
}

#[derive(Debug)]
pub(super) struct KeptTable<R> {
    /// By row number over [`PAGE_ROWS`]. No page is empty.
    pages: BTreeMap<u64, Box<Page<R>>>,
    /// The rows that have no packed form. Their pages only mark them as present.
    whole: BTreeMap<u64, R>,
    len: usize,
}

/// Rows expire in order, so the bytes of a removed row stay until its page is dropped.
#[derive(Debug)]
struct Page<R> {
    /// One bit for each row.
    present: u64,
    /// Where each packed row begins in `bytes`.
    starts: [u16; 64],
    base: Words,
    bytes: Vec<u8>,
    /// The parts of one request follow each other, and share its id.
    last_text: Range<usize>,
    /// Filled only by [`KeptTable::get_ref`].
    unpacked: OnceLock<BTreeMap<u64, R>>,
}

impl<R: KeptRow> KeptTable<R> {
    pub(super) fn new() -> Self {
        Self {
            pages: BTreeMap::new(),
            whole: BTreeMap::new(),
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.page_with(number).is_some()
    }

    pub(super) fn get(&self, number: u64) -> Option<Cow<'_, R>> {
        match self.whole.get(&number) {
            Some(row) => Some(Cow::Borrowed(row)),
            None => Some(Cow::Owned(self.page_with(number)?.unpack(number))),
        }
    }

    /// Keeps the row's whole page unpacked, in memory that no account counts. Prefer [`Self::get`].
    pub(super) fn get_ref(&self, number: u64) -> Option<&R> {
        let page = self.page_with(number)?;
        let unpack = || {
            let numbers = page.numbers(number / PAGE_ROWS);
            let packed = numbers.filter(|number| !self.whole.contains_key(number));
            packed.map(|number| (number, page.unpack(number))).collect()
        };
        let whole = self.whole.get(&number);
        whole.or_else(|| page.unpacked.get_or_init(unpack).get(&number))
    }

    pub(super) fn first(&self) -> Option<u64> {
        let (at, page) = self.pages.first_key_value()?;
        Some(at * PAGE_ROWS + u64::from(page.present.trailing_zeros()))
    }

    /// When the first row was kept. Every entry asks, so this unpacks only one word.
    pub(super) fn first_kept(&self) -> Option<LeaseTime> {
        let number = self.first()?;
        if let Some(row) = self.whole.get(&number) {
            return Some(row.kept());
        }
        let (_, page) = self.pages.first_key_value()?;
        Some(LeaseTime(
            page.base[0] ^ read_varint(&mut page.bytes_from(number)),
        ))
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (u64, Cow<'_, R>)> {
        self.numbers_from(0)
            .filter_map(move |number| Some((number, self.get(number)?)))
    }

    /// The keys beyond `after`, which may be a key of any table.
    pub(super) fn keys_after(&self, after: Option<RowKey>) -> impl Iterator<Item = RowKey> {
        let from = if after < Some(R::row_key(0)) {
            0
        } else if let Some(key @ (RowKey::Request(number) | RowKey::Settled(number))) = after
            && key == R::row_key(number)
        {
            number
        } else {
            u64::MAX
        };
        let keys = self.numbers_from(from / PAGE_ROWS).map(R::row_key);
        keys.skip_while(move |key| Some(*key) <= after)
    }

    /// The estimated memory of a row, or 0 if it does not exist.
    pub(super) fn bytes_of(&self, number: u64) -> u64 {
        if self.contains(number) {
            row_bytes(self.whole.get(&number)).max(ROW_BYTES)
        } else {
            0
        }
    }

    pub(super) fn insert(&mut self, number: u64, row: R) {
        self.remove(number);
        if let Some(mut last) = self.pages.last_entry()
            && *last.key() < number / PAGE_ROWS
        {
            // A copy frees the spare capacity, which the allocator would keep after `shrink_to_fit`.
            let full = last.get_mut();
            full.bytes = full.bytes.as_slice().into();
        }
        let page = self
            .pages
            .entry(number / PAGE_ROWS)
            .or_insert_with(|| Box::new(Page::new()));
        page.present |= 1 << slot(number);
        page.unpacked.take();
        self.len += 1;
        match row.pack().and_then(|(words, text)| page.append(words, text)) {
            Some(start) => page.starts[slot(number)] = start,
            None => drop(self.whole.insert(number, row)),
        }
    }

    pub(super) fn remove(&mut self, number: u64) {
        let page = self.pages.get_mut(&(number / PAGE_ROWS));
        let Some(page) = page.filter(|page| page.has(number)) else {
            return;
        };
        page.present &= !(1 << slot(number));
        if page.present == 0 {
            self.pages.remove(&(number / PAGE_ROWS));
        }
        self.whole.remove(&number);
        self.len -= 1;
    }

    fn page_with(&self, number: u64) -> Option<&Page<R>> {
        let page: &Page<R> = self.pages.get(&(number / PAGE_ROWS))?;
        page.has(number).then_some(page)
    }

    fn numbers_from(&self, first_page: u64) -> impl Iterator<Item = u64> {
        self.pages
            .range(first_page..)
            .flat_map(|(at, page)| page.numbers(*at))
    }
}

impl<R: KeptRow> Page<R> {
    fn new() -> Self {
        Self {
            present: 0,
            starts: [0; 64],
            base: Words::default(),
            bytes: Vec::new(),
            last_text: 0..0,
            unpacked: OnceLock::new(),
        }
    }

    fn has(&self, number: u64) -> bool {
        self.present & (1 << slot(number)) != 0
    }

    fn numbers(&self, page: u64) -> impl Iterator<Item = u64> {
        let numbers = (0..PAGE_ROWS).map(move |slot| page * PAGE_ROWS + slot);
        numbers.filter(move |number| self.has(*number))
    }

    /// Returns where the row starts, or `None` if it does not fit.
    fn append(&mut self, words: Words, text: &str) -> Option<u16> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        if self.bytes.is_empty() {
            self.base = words;
        }
        if self.bytes[self.last_text.clone()] != *text.as_bytes() {
            self.last_text = self.bytes.len()..self.bytes.len() + text.len();
            self.bytes.extend_from_slice(text.as_bytes());
        }
        let start = u16::try_from(self.bytes.len()).ok()?;
        for (word, base) in words.into_iter().zip(self.base) {
            write_varint(&mut self.bytes, word ^ base);
        }
        write_varint(&mut self.bytes, count(self.last_text.start));
        write_varint(&mut self.bytes, count(text.len()));
        Some(start)
    }

    fn unpack(&self, number: u64) -> R {
        let mut bytes = self.bytes_from(number);
        let words = self.base.map(|base| base ^ read_varint(&mut bytes));
        let mut read_size = || usize::try_from(read_varint(&mut bytes)).expect("it was a size");
        let start = read_size();
        let text = &self.bytes[start..start + read_size()];
        R::unpack(words, str::from_utf8(text).expect("it was a string"))
    }

    fn bytes_from(&self, number: u64) -> std::slice::Iter<'_, u8> {
        self.bytes[usize::from(self.starts[slot(number)])..].iter()
    }
}

fn slot(number: u64) -> usize {
    usize::try_from(number % PAGE_ROWS).expect("a page has few rows")
}

fn write_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
}

fn read_varint(bytes: &mut std::slice::Iter<'_, u8>) -> u64 {
    let mut value = 0;
    for (at, byte) in bytes.enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            break;
        }
    }
    value
}
