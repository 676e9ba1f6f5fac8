//! The frame of a record pack. A reader walks its entries without decoding their bodies, and a merge copies
//! them.
//!
//! ```text
//! frame  "recs" ‖ entries
//! entry  u8 kind, plus 128 for a chosen id and 64 for lists ‖ u8 labels ‖ u128 id ‖ u64 time ‖ u64 sent
//!        ‖ u64 expires ‖ u32 length of the body ‖ 4 bytes for each label ‖ body ‖ lists, if it has any
//! lists  u32 length ‖ the job's output and memos
//! ```
//!
//! Integers are little-endian.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{JobId, JobKey, JobRecord, JobState, PackFilter, PackKey, PackSummary};
use crate::time::WallTime;

/// Tells a record pack from other payloads.
const MARK: &[u8] = b"recs";

const HEADER_BYTES: usize = 46;
const CHOSEN: u8 = 128;
const HAS_LISTS: u8 = 64;

/// The hash of something that a listing selects by. Two texts may share one, so a reader checks the body too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label([u8; 4]);

impl Label {
    pub fn new(kind: u8, text: &[u8]) -> Self {
        let [a, b, c, d, ..] = xxh3_64_with_seed(text, kind.into()).to_le_bytes();
        Self([a, b, c, d])
    }

    pub fn queue(name: &str) -> Self {
        Self::new(0, name.as_bytes())
    }

    pub fn name(name: &str) -> Self {
        Self::new(1, name.as_bytes())
    }

    pub fn tenant(tenant: &str) -> Self {
        Self::new(2, tenant.as_bytes())
    }

    pub fn state(state: JobState) -> Self {
        Self::new(3, &[state as u8])
    }

    pub fn to_bytes(self) -> [u8; 4] {
        self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A job outside any workflow.
    Job = 0,
    /// A job of a workflow.
    Member = 1,
    Workflow = 2,
}

impl EntryKind {
    pub fn is_job(self) -> bool {
        self != Self::Workflow
    }

    fn of(number: u8) -> Option<Self> {
        [Self::Job, Self::Member, Self::Workflow]
            .into_iter()
            .find(|kind| *kind as u8 == number)
    }
}

/// One record in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackEntry<'a> {
    pub kind: EntryKind,
    /// The sender chose its id.
    pub is_chosen: bool,
    pub id: u128,
    /// Its place in a listing.
    pub time: WallTime,
    pub sent: WallTime,
    pub expires: WallTime,
    pub labels: &'a [[u8; 4]],
    pub body: &'a [u8],
    /// The job's output and memos. Empty if it has none, or if they have kept their row. Needs feature level
    /// 10.
    pub lists: &'a [u8],
}

impl<'a> PackEntry<'a> {
    /// The entry of a job that has ended. It overwrites `labels`.
    pub fn of_job(id: JobId, record: &JobRecord, body: &'a [u8], labels: &'a mut Vec<[u8; 4]>) -> Self {
        let (time, end) = record.end.expect("only a job that has ended is packed");
        let always = [
            Label::queue(&record.queue_name),
            Label::name(record.name()),
            Label::state(end.state()),
        ];
        labels.clear();
        labels.extend(
            always
                .into_iter()
                .chain(record.tenant().map(Label::tenant))
                .map(Label::to_bytes),
        );
        Self {
            kind: EntryKind::Job,
            is_chosen: record.spec().is_some_and(|spec| spec.chosen_id.is_some()),
            id: id.0,
            time,
            sent: record.sent,
            expires: time.plus_seconds(record.keep_seconds.into()),
            labels,
            body,
            lists: &[],
        }
    }

    pub fn key(&self) -> JobKey {
        (self.time, JobId(self.id))
    }

    pub fn has(&self, label: Label) -> bool {
        self.labels.contains(&label.0)
    }

    /// Takes an entry from the start of `rest`.
    fn parse(rest: &mut &'a [u8]) -> Option<Self> {
        let mut header = rest.split_off(..HEADER_BYTES)?;
        let (kind, labels) = (header.get_u8(), usize::from(header.get_u8()));
        Some(Self {
            kind: EntryKind::of(kind & !(CHOSEN | HAS_LISTS))?,
            is_chosen: kind & CHOSEN != 0,
            id: header.get_u128_le(),
            time: WallTime(header.get_u64_le()),
            sent: WallTime(header.get_u64_le()),
            expires: WallTime(header.get_u64_le()),
            labels: rest.split_off(..4 * labels)?.as_chunks().0,
            body: rest.split_off(..header.get_u32_le() as usize)?,
            lists: if kind & HAS_LISTS == 0 {
                &[]
            } else {
                let length = rest.try_get_u32_le().ok()?;
                rest.split_off(..length as usize)?
            },
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the frame is not a pack of records")]
pub struct MalformedPack;

/// A frame whose entries are all well-formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackFrame(Bytes);

impl PackFrame {
    pub fn new(payload: Bytes) -> Result<Self, MalformedPack> {
        let mut rest = payload.strip_prefix(MARK).ok_or(MalformedPack)?;
        while !rest.is_empty() {
            PackEntry::parse(&mut rest).ok_or(MalformedPack)?;
        }
        Ok(Self(payload))
    }

    /// Also the deleted and expired ones.
    pub fn entries(&self) -> impl Iterator<Item = PackEntry<'_>> {
        let mut rest = &self.0[MARK.len()..];
        std::iter::from_fn(move || PackEntry::parse(&mut rest))
    }
}

/// Builds a frame and its summary.
#[derive(Debug)]
pub struct PackWriter {
    frame: Vec<u8>,
    summary: PackSummary,
    keys: Vec<PackKey>,
    labels: BTreeSet<[u8; 4]>,
}

impl Default for PackWriter {
    fn default() -> Self {
        Self {
            frame: MARK.to_vec(),
            summary: PackSummary {
                oldest: WallTime(u64::MAX),
                ..PackSummary::default()
            },
            keys: Vec::new(),
            labels: BTreeSet::new(),
        }
    }
}

impl PackWriter {
    pub fn push(&mut self, entry: &PackEntry<'_>) {
        let Self { frame, summary, .. } = self;
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a record is far below 4 GiB");
        let chosen = if entry.is_chosen { CHOSEN } else { 0 };
        let has_lists = if entry.lists.is_empty() { 0 } else { HAS_LISTS };
        frame.put_u8(entry.kind as u8 | chosen | has_lists);
        frame.put_u8(u8::try_from(entry.labels.len()).expect("an entry has few labels"));
        frame.put_u128_le(entry.id);
        frame.put_u64_le(entry.time.0);
        frame.put_u64_le(entry.sent.0);
        frame.put_u64_le(entry.expires.0);
        frame.put_u32_le(length(entry.body));
        frame.put_slice(entry.labels.as_flattened());
        frame.put_slice(entry.body);
        if !entry.lists.is_empty() {
            frame.put_u32_le(length(entry.lists));
            frame.put_slice(entry.lists);
        }
        summary.count = summary.count.checked_add(1).expect("a pack has few entries");
        summary.oldest = summary.oldest.min(entry.time);
        summary.newest = summary.newest.max(entry.time);
        summary.expires = summary.expires.max(entry.expires);
        summary.has_chosen |= entry.is_chosen;
        self.keys.push(PackKey::id(entry.id));
        self.labels.extend(entry.labels);
    }

    pub fn finish(mut self) -> (Vec<u8>, PackSummary) {
        let labels = self.labels.into_iter().map(|label| PackKey::label(Label(label)));
        self.keys.extend(labels);
        self.summary.filter = PackFilter::new(self.keys);
        (self.frame, self.summary)
    }
}
