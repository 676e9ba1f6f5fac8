//! A *run* locates consecutive messages of one lane. This file has the run and a lane's sorted list of runs,
//! of which the payload index is made. The *head* is the lane's lowest retained offset.
//!
//! Both are compact, because they take most of a node's memory under a large backlog. A single run is stored
//! inline. Longer lists are split into chunks of at most [`CHUNK_RUNS`] runs, so that no change copies a
//! whole list, and memory is freed as the head advances.

use std::collections::VecDeque;
use std::ops::Range;

use laneway_core::ids::{LANE_SEQUENCE_BITS, OFFSET_MAX, Offset};
use laneway_core::time::WallTime;

const CHUNK_RUNS: usize = 256;

/// The most runs that one call of [`LaneRuns::pop_below`] removes.
const POP_RUNS: usize = 4096;

/// The low bits of [`Run::start`] hold the skip count, and the others hold the first offset.
const SKIP_BITS: u32 = 24;

const _: () = assert!(OFFSET_MAX.leading_zeros() >= SKIP_BITS && SKIP_BITS >= LANE_SEQUENCE_BITS);

/// Most messages that one stored run may hold.
pub(crate) const RUN_MESSAGES_MAX: u32 = (1 << SKIP_BITS) - 1;

/// An index into the payload index's table of data files. It is reused after its file is forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileSlot(pub(crate) u32);

/// Consecutive messages of one lane that are stored together in a WAL segment or backlog file.
///
/// A run can be clipped, for example when the head moves into it. It then still locates all the stored bytes,
/// but covers only `count` messages from offset `first`, which come after `skip` others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The first offset and the skip count, packed to keep a run at 32 bytes.
    start: u64,
    /// Timestamp of the newest message.
    pub(crate) wall_last: WallTime,
    /// The number of messages covered.
    pub(crate) count: u32,
    /// Position of the stored bytes in the file.
    pub(crate) at: u32,
    /// Stored bytes without compression, those of skipped messages included.
    pub(crate) bytes: u32,
    pub(crate) file: FileSlot,
}

impl Run {
    pub(crate) fn new(first: Offset, skip: u32, count: u32, wall_last: WallTime, location: Location) -> Self {
        assert!(first.0 <= OFFSET_MAX, "offset {first} is out of range");
        assert!(
            skip <= RUN_MESSAGES_MAX,
            "{skip} messages before the first of a run"
        );
        let start = first.0 << SKIP_BITS | u64::from(skip);
        Self {
            start,
            wall_last,
            count,
            at: location.at,
            bytes: location.bytes,
            file: location.file,
        }
    }

    pub(crate) fn first(&self) -> Offset {
        Offset(self.start >> SKIP_BITS)
    }

    /// The number of stored messages before the first covered one.
    pub(crate) fn skip(&self) -> u32 {
        u32::try_from(self.start & u64::from(RUN_MESSAGES_MAX)).expect("masked to 24 bits")
    }

    /// The offset after the last covered message.
    pub(crate) fn end(&self) -> Offset {
        self.first().plus(u64::from(self.count))
    }

    pub(crate) fn location(&self) -> Location {
        Location {
            file: self.file,
            at: self.at,
            bytes: self.bytes,
        }
    }

    /// The part within `[from, to)`, or `None` if that is empty.
    pub(crate) fn clipped(&self, from: Offset, to: Offset) -> Option<Self> {
        let first = self.first().max(from);
        let end = self.end().min(to);
        let count = end.0.checked_sub(first.0).filter(|count| *count > 0)?;
        let skip = u64::from(self.skip()) + (first.0 - self.first().0);
        let skip = u32::try_from(skip).expect("at most the messages of a run");
        let count = u32::try_from(count).expect("at most the messages of a run");
        Some(Self::new(first, skip, count, self.wall_last, self.location()))
    }

    /// The average size of the run's stored messages. A pin is charged this much.
    pub(crate) fn message_bytes(&self) -> u32 {
        (self.bytes / self.skip().saturating_add(self.count).max(1)).max(1)
    }

    /// Estimated bytes of the part within `[from, to)`.
    pub(crate) fn bytes_within(&self, from: Offset, to: Offset) -> u64 {
        match self.clipped(from, to) {
            Some(part) if part.skip() == 0 && part.count == self.count => u64::from(self.bytes),
            Some(part) => u64::from(part.count) * u64::from(self.message_bytes()),
            None => 0,
        }
    }
}

/// Where the bytes of a run are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) file: FileSlot,
    pub(crate) at: u32,
    pub(crate) bytes: u32,
}

/// The runs of one lane: at least one, sorted, not overlapping.
#[derive(Debug)]
pub(crate) enum LaneRuns {
    One(Run),
    Many(Box<RunList>),
}

const _: () = assert!(size_of::<Run>() == 32 && size_of::<LaneRuns>() <= 40);

/// The result of [`LaneRuns::pop_below`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Popped {
    /// The removed runs, which were entirely below the head.
    pub(crate) removed: Vec<Run>,
    /// The first remaining run as it was before clipping, if it was clipped.
    pub(crate) clipped: Option<Run>,
    /// No run is left, so the caller must drop the list.
    pub(crate) empty: bool,
    /// The limit was reached, so the caller must call again.
    pub(crate) more: bool,
}

impl LaneRuns {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(list) => list.len,
        }
    }

    /// Stored bytes of all runs.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::One(run) => u64::from(run.bytes),
            Self::Many(list) => list.bytes,
        }
    }

    pub(crate) fn first(&self) -> &Run {
        match self {
            Self::One(run) => run,
            Self::Many(list) => list
                .chunks
                .front()
                .and_then(VecDeque::front)
                .expect("a lane has a run"),
        }
    }

    pub(crate) fn last(&self) -> &Run {
        match self {
            Self::One(run) => run,
            Self::Many(list) => list
                .chunks
                .back()
                .and_then(VecDeque::back)
                .expect("a lane has a run"),
        }
    }

    /// Appends a run that comes after all others.
    pub(crate) fn push(&mut self, run: Run) {
        assert!(self.last().end() <= run.first(), "runs do not overlap");
        self.edit_list(|list| list.push(run));
    }

    /// Inserts a run in order. It must not overlap another.
    pub(crate) fn insert(&mut self, run: Run) {
        let next = self.from(run.first()).next();
        assert!(
            next.is_none_or(|next| run.end() <= next.first()),
            "runs do not overlap"
        );
        self.edit_list(|list| list.insert(run));
    }

    /// The run that holds `offset`.
    pub(crate) fn find(&self, offset: Offset) -> Option<&Run> {
        self.from(offset).next().filter(|run| run.first() <= offset)
    }

    /// Runs that end above `offset`, in order.
    pub(crate) fn from(&self, offset: Offset) -> RunIter<'_> {
        match self {
            Self::One(run) => RunIter::One(Some(run).filter(|run| run.end() > offset)),
            Self::Many(list) => list.iter_from(list.position(|run| run.end() <= offset)),
        }
    }

    /// Runs whose newest message is not older than `wall`, in order.
    pub(crate) fn since(&self, wall: WallTime) -> RunIter<'_> {
        match self {
            Self::One(run) => RunIter::One(Some(run).filter(|run| run.wall_last >= wall)),
            Self::Many(list) => list.iter_from(list.position(|run| run.wall_last < wall)),
        }
    }

    /// The run before the first one whose newest message is not older than `wall`.
    pub(crate) fn last_older_than(&self, wall: WallTime) -> Option<&Run> {
        match self {
            Self::One(run) => Some(run).filter(|run| run.wall_last < wall),
            Self::Many(list) => {
                let (chunk, at) = list.position(|run| run.wall_last < wall);
                match at.checked_sub(1) {
                    Some(at) => list.chunks[chunk].get(at),
                    None => chunk.checked_sub(1).and_then(|chunk| list.chunks[chunk].back()),
                }
            }
        }
    }

    /// Removes up to [`POP_RUNS`] runs below `head`, and clips the run that contains it.
    pub(crate) fn pop_below(&mut self, head: Offset) -> Popped {
        let mut popped = Popped::default();
        while self.first().end() <= head {
            popped.removed.push(*self.first());
            match self {
                Self::One(_) => popped.empty = true,
                Self::Many(list) => {
                    list.pop_front();
                    popped.empty = list.len == 0;
                }
            }
            popped.more = popped.removed.len() >= POP_RUNS && !popped.empty;
            if popped.empty || popped.more {
                break;
            }
        }
        if popped.empty {
            return popped;
        }
        self.shrink();
        let front = *self.first();
        if let Some(rest) = front.clipped(head, front.end()).filter(|rest| *rest != front) {
            popped.clipped = Some(front);
            match self {
                Self::One(run) => *run = rest,
                Self::Many(list) => *list.chunks[0].front_mut().expect("a lane has a run") = rest,
            }
        }
        popped
    }

    /// Replaces the runs in `range` that `old` selects with `new`, which must cover the range. An old run
    /// that extends past the range keeps that part. `new` is clipped to the first replaced offset, because
    /// the messages before it were deleted meanwhile.
    pub(crate) fn replace(
        &mut self,
        range: Range<Offset>,
        old: impl Fn(&Run) -> bool,
        new: &[Run],
    ) -> Replaced {
        let affected: Vec<Run> = self
            .from(range.start)
            .take_while(|run| run.first() < range.end)
            .filter(|run| old(run))
            .copied()
            .collect();
        let Some(lowest) = affected.first().map(Run::first) else {
            return Replaced::default();
        };
        let lowest = lowest.max(range.start);
        let mut replaced = Replaced::default();
        let mut put: Vec<Run> = new
            .iter()
            .filter_map(|run| run.clipped(lowest, run.end()))
            .collect();
        assert!(
            put.last().is_some_and(|run| run.end() == range.end),
            "the new runs cover the range {range:?}"
        );
        replaced.added.clone_from(&put);
        for run in &affected {
            match run.clipped(range.end, run.end()) {
                Some(rest) => put.push(rest),
                None => replaced.removed.push(*run),
            }
        }
        self.edit_list(|list| list.splice(&affected, &put));
        replaced
    }

    /// Removes and returns the run that starts at `first`. With `true` it was the last: drop the list.
    pub(crate) fn take(&mut self, first: Offset) -> (Option<Run>, bool) {
        let Some(run) = self.find(first).copied().filter(|run| run.first() == first) else {
            return (None, false);
        };
        if let Self::One(_) = self {
            return (Some(run), true);
        }
        self.edit_list(|list| list.splice(&[run], &[]));
        (Some(run), false)
    }

    /// Applies `change` to the runs as a list, and stores a single remaining run inline again.
    fn edit_list(&mut self, change: impl FnOnce(&mut RunList)) {
        if let Self::One(run) = self {
            // Allocate exactly, because many lanes have only two or three runs.
            let mut list = Box::new(RunList {
                chunks: VecDeque::with_capacity(1),
                len: 0,
                bytes: 0,
            });
            list.push(*run);
            *self = Self::Many(list);
        }
        if let Self::Many(list) = self {
            change(list);
        }
        self.shrink();
    }

    fn shrink(&mut self) {
        if self.len() == 1 {
            *self = Self::One(*self.first());
        }
    }
}

/// The runs that [`LaneRuns::replace`] removed and added.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) removed: Vec<Run>,
    pub(crate) added: Vec<Run>,
}

/// A list of runs in chunks. No chunk is empty.
#[derive(Debug)]
pub(crate) struct RunList {
    chunks: VecDeque<VecDeque<Run>>,
    len: usize,
    bytes: u64,
}

impl RunList {
    /// The chunk and index of the first run for which `before` is false, as in `partition_point`.
    fn position(&self, before: impl Fn(&Run) -> bool) -> (usize, usize) {
        let chunk = self
            .chunks
            .partition_point(|chunk| chunk.back().is_some_and(&before));
        let at = self
            .chunks
            .get(chunk)
            .map_or(0, |chunk| chunk.partition_point(&before));
        (chunk, at)
    }

    fn iter_from(&self, (chunk, at): (usize, usize)) -> RunIter<'_> {
        RunIter::Many {
            list: self,
            chunk,
            at,
        }
    }

    fn push(&mut self, run: Run) {
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_RUNS) {
            Some(chunk) => chunk.push_back(run),
            None => self.chunks.push_back(VecDeque::from([run])),
        }
        self.len += 1;
        self.bytes += u64::from(run.bytes);
    }

    fn insert(&mut self, run: Run) {
        let (chunk, at) = self.position(|other| other.first() < run.first());
        if chunk == self.chunks.len() {
            return self.push(run);
        }
        self.chunks[chunk].insert(at, run);
        self.len += 1;
        self.bytes += u64::from(run.bytes);
        if self.chunks[chunk].len() > CHUNK_RUNS {
            let upper = self.chunks[chunk].split_off(CHUNK_RUNS / 2);
            self.chunks.insert(chunk + 1, upper);
        }
    }

    fn pop_front(&mut self) {
        let Some(chunk) = self.chunks.front_mut() else {
            return;
        };
        if let Some(run) = chunk.pop_front() {
            self.len -= 1;
            self.bytes -= u64::from(run.bytes);
        }
        if chunk.is_empty() {
            self.chunks.pop_front();
        } else if chunk.len() * 4 <= chunk.capacity() {
            chunk.shrink_to(chunk.len() * 2);
        }
        if self.chunks.len() * 4 <= self.chunks.capacity() {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }

    /// Removes the runs `old`, which are sorted but need not be adjacent, and inserts `new`.
    fn splice(&mut self, old: &[Run], new: &[Run]) {
        let (Some(front), Some(back)) = (old.first(), old.last()) else {
            return;
        };
        let (low, _) = self.position(|run| run.first() < front.first());
        let (high, _) = self.position(|run| run.first() < back.first());
        // Include a short previous chunk, or repeated splices would leave many tiny chunks.
        let low = if low > 0 && self.chunks[low - 1].len() < CHUNK_RUNS / 2 {
            low - 1
        } else {
            low
        };
        let mut gone = old.iter().peekable();
        let mut kept: Vec<Run> = Vec::new();
        for run in self.chunks.drain(low..=high).flatten() {
            self.len -= 1;
            self.bytes -= u64::from(run.bytes);
            if gone.peek().is_some_and(|other| **other == run) {
                gone.next();
            } else {
                kept.push(run);
            }
        }
        debug_assert!(gone.next().is_none(), "every replaced run was there");
        let at = kept.partition_point(|run| run.first() < front.first());
        kept.splice(at..at, new.iter().copied());
        kept.sort_unstable_by_key(Run::first);
        debug_assert!(
            kept.is_sorted_by(|run, next| run.end() <= next.first()),
            "runs do not overlap"
        );
        self.len += kept.len();
        self.bytes += kept.iter().map(|run| u64::from(run.bytes)).sum::<u64>();
        for (index, chunk) in kept.chunks(CHUNK_RUNS).enumerate() {
            self.chunks.insert(low + index, chunk.iter().copied().collect());
        }
    }
}

/// An iterator over a lane's runs, in order.
#[derive(Debug)]
pub(crate) enum RunIter<'a> {
    One(Option<&'a Run>),
    Many {
        list: &'a RunList,
        chunk: usize,
        at: usize,
    },
}

impl<'a> Iterator for RunIter<'a> {
    type Item = &'a Run;

    fn next(&mut self) -> Option<&'a Run> {
        match self {
            Self::One(run) => run.take(),
            Self::Many { list, chunk, at } => {
                let runs = list.chunks.get(*chunk)?;
                let run = runs.get(*at);
                *at += 1;
                if *at >= runs.len() {
                    *chunk += 1;
                    *at = 0;
                }
                run
            }
        }
    }
}

#[cfg(test)]
mod tests;
