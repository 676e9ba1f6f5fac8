//! Finding a message by its id after it has moved to another queue, where its place no longer follows from
//! the id.
//!
//! The leader that copies a message puts a tag of its id into the rank of its [`Age`]. That needs feature
//! level 4, because earlier releases would sort such an age differently.

use std::cmp::Ordering;
use std::ops::Range;

use super::MessageTables;
use super::index::{Index, PageSummary, QueueIndex};
use crate::ids::{LaneId, MessageId, Offset, QueueId};
use crate::messages::controls::id_tag;
use crate::messages::{Age, Delivery, DeliveryState, PAGE_OFFSETS, Position};
use crate::time::WallTime;

/// Marks a rank whose next 31 bits are the order, and whose last 32 are the tag. No offset or time has this
/// bit.
const TAGGED: u64 = 1 << 63;
const TAG_BITS: u32 = 32;
const TAG_MASK: u64 = TAGGED | ((1 << TAG_BITS) - 1);

/// The key of a dead letter without an age.
const NO_AGE: u64 = 0;

/// A moved message's entry in the index: its tag, or else the time of its age.
type Entry = (u64, Position);

fn tag(id: MessageId) -> u64 {
    (id_tag(id) | TAGGED) & TAG_MASK
}

impl Age {
    /// The same age with a tag of the message's id. It keeps its place among all ages of other ranks.
    #[must_use]
    pub fn tagged(self, id: MessageId) -> Self {
        if self.rank.0 & TAGGED != 0 {
            return self;
        }
        let rank = Offset(self.rank.0 << TAG_BITS | tag(id));
        Self { rank, ..self }
    }

    fn sort_key(self) -> (WallTime, u64, Offset) {
        let order = match self.rank.0 & TAGGED {
            0 => self.rank.0,
            _ => (self.rank.0 & !TAGGED) >> TAG_BITS,
        };
        (self.since, order, self.rank)
    }
}

impl Ord for Age {
    fn cmp(&self, other: &Age) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Age {
    fn partial_cmp(&self, other: &Age) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The entries of one page.
pub(super) fn entries(
    page: Position,
    records: &[Delivery],
    summary: PageSummary,
    are_dead_letters: bool,
) -> Vec<Entry> {
    if summary.age.is_none() && !are_dead_letters {
        return Vec::new();
    }
    let entry = |record: &Delivery| {
        let key = match record.age {
            _ if record.state == DeliveryState::Done => return None,
            Some(age) if age.rank.0 & TAGGED != 0 => age.rank.0 & TAG_MASK,
            Some(age) => age.since.0,
            None if are_dead_letters => NO_AGE,
            None => return None,
        };
        let offset = record.offset;
        Some((key, Position { offset, ..page }))
    };
    records.iter().filter_map(entry).collect()
}

impl Index {
    pub(super) fn replace_moved(&mut self, queue: QueueId, old: &[Entry], new: &[Entry]) {
        // Most edits change one end of a page, or only the states of its messages.
        let same = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[same..], &new[same..]);
        for entry in old.iter().filter(|entry| !new.contains(entry)) {
            self.queue_mut(queue).moved.remove(entry);
        }
        for entry in new.iter().filter(|entry| !old.contains(entry)) {
            self.queue_mut(queue).moved.insert(*entry);
        }
    }
}

impl QueueIndex {
    fn moved_within(&self, keys: Range<u64>) -> impl DoubleEndedIterator<Item = Position> {
        let entries = (keys.start, Position::MIN)..(keys.end, Position::MIN);
        self.moved.range(entries).map(|(_, position)| *position)
    }
}

impl MessageTables {
    /// The moved messages whose tag is that of `id`. Only the stored message can tell whether it has the id.
    pub fn moved_with_tag(&self, queue: QueueId, id: MessageId) -> impl Iterator<Item = Position> {
        let (index, tag) = (self.index.queues.get(&queue), tag(id));
        index
            .into_iter()
            .flat_map(move |index| index.moved_within(tag..tag + 1))
    }

    /// Moved messages without a tag: those whose retention began within `times`, latest first, and then the
    /// dead letters without an age that may have come since the start of `times`.
    pub fn moved_without_tag(
        &self,
        queue: QueueId,
        times: Range<WallTime>,
    ) -> impl Iterator<Item = Position> {
        let (start, times) = (times.start, times.start.0..times.end.0);
        self.index.queues.get(&queue).into_iter().flat_map(move |index| {
            let lanes = index.unread_dead_letters.iter();
            let lanes = lanes.filter(move |lane| self.lanes[*lane].newest >= start);
            index
                .moved_within(times.clone())
                .rev()
                .chain(index.moved_within(NO_AGE..NO_AGE + 1))
                .chain(lanes.flat_map(move |lane| self.unread_in(*lane)))
        })
    }

    /// The job rows of all queues.
    pub fn control_rows(&self) -> usize {
        self.controls.len()
    }

    /// The messages without a record. It passes over full pages without looking at their records.
    fn unread_in(&self, lane: LaneId) -> impl Iterator<Item = Position> {
        let row = &self.lanes[&lane];
        let first = Position {
            lane,
            offset: row.next,
        };
        let pages = std::iter::successors(Some(first.page()), |page| {
            let offset = page.offset.plus(PAGE_OFFSETS);
            Some(Position { offset, ..*page })
        });
        let has_gap = |page: &Position| {
            let page = self.pages.get(page);
            page.is_none_or(|page| page.len() as u64 + page.hole_count() < PAGE_OFFSETS)
        };
        pages
            .take_while(move |page| page.offset < row.tail)
            .filter(has_gap)
            .flat_map(|page| (page.offset.0..page.offset.0 + PAGE_OFFSETS).map(Offset))
            .map(move |offset| Position { lane, offset })
            .filter(move |at| (row.next..row.tail).contains(&at.offset) && self.record(*at).is_none())
            .filter(move |at| !self.has_hole_at(*at))
            .take(usize::try_from(row.unread).unwrap_or(usize::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tagged_ages_keep_their_order_and_are_tagged_once() {
        let age = |rank, id| {
            let (since, rank) = (WallTime(9), Offset(rank));
            Age { since, rank }.tagged(MessageId(id))
        };
        assert!((0..100).all(|rank| age(rank, rank.into()) < age(rank + 1, 7)));
        assert_eq!(age(5, 1).tagged(MessageId(1)), age(5, 1));
        let plain = |rank| Age {
            rank: Offset(rank),
            ..age(0, 0)
        };
        assert!(plain(4) < age(5, 1) && age(5, 1) < plain(6));
        // The rank is stored, so its form must never change.
        assert_eq!(age(5, 1).rank.0, 0x8000_0005_8cf5_2011);
    }
}
