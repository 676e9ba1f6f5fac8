//! A page of delivery records in memory.
//!
//! A *hole* is a message that was deleted while it was unread, behind another unread one. Its row has a blank
//! `Done` record until the lane's `next` passes it, which in a paused lane may be never. That record
//! outweighs the message, so memory keeps one bit in its place. Rows and edits still see the record.

use std::ops::Deref;

use super::MessageTables;
use crate::ids::{Offset, QueueId};
use crate::messages::{Delivery, DeliveryState, PAGE_OFFSETS, Position};

const _: () = assert!(PAGE_OFFSETS <= u32::BITS as u64);

/// Reads as its records without the holes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    records: Vec<Delivery>,
    holes: u32,
}

impl Deref for Page {
    type Target = Vec<Delivery>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Page {
    pub(super) fn from_row(records: Vec<Delivery>) -> Self {
        let mut page = Self { records, holes: 0 };
        page.compact();
        page
    }

    /// `first` is the page's first offset, here and below.
    pub(super) fn to_row(&self, first: Offset) -> Vec<Delivery> {
        let entries = self.entries(first);
        entries
            .map(|(offset, record)| record.cloned().unwrap_or_else(|| hole(offset)))
            .collect()
    }

    /// The records with the holes, for an edit. [`Self::compact`] must follow if there were or are any.
    pub(super) fn expand(&mut self, first: Offset) -> &mut Vec<Delivery> {
        if self.holes != 0 {
            self.records = self.to_row(first);
            self.holes = 0;
        }
        &mut self.records
    }

    pub(super) fn compact(&mut self) {
        for record in self.records.extract_if(.., |record| is_hole(record)) {
            self.holes |= bit(record.offset);
        }
        self.records.shrink_to_fit();
    }

    pub(super) fn hole_count(&self) -> u64 {
        self.holes.count_ones().into()
    }

    /// Ascending. A hole has no record.
    pub(super) fn entries(&self, first: Offset) -> impl Iterator<Item = (Offset, Option<&Delivery>)> {
        let (mut records, mut holes) = (self.records.iter().peekable(), self.holes);
        std::iter::from_fn(move || {
            let hole = (holes != 0).then(|| first.plus(holes.trailing_zeros().into()));
            if let Some(record) = records.next_if(|record| hole.is_none_or(|hole| record.offset < hole)) {
                return Some((record.offset, Some(record)));
            }
            holes &= holes.wrapping_sub(1);
            Some((hole?, None))
        })
    }
}

impl MessageTables {
    pub(super) fn has_hole_at(&self, position: Position) -> bool {
        let page = self.pages.get(&position.page());
        page.is_some_and(|page| page.holes & bit(position.offset) != 0)
    }

    /// The records and holes of one lane, from a position on.
    pub(super) fn entries_from(&self, from: Position) -> impl Iterator<Item = (Offset, Option<&Delivery>)> {
        let pages = self.pages.range(from.page()..=Position::end_of(from.lane));
        pages
            .flat_map(|(first, page)| page.entries(first.offset))
            .skip_while(move |(offset, _)| *offset < from.offset)
    }

    /// The queue's delivery records that count towards its limits.
    pub fn limited_records(&self, queue: QueueId) -> u64 {
        self.index.queues.get(&queue).map_or(0, |index| {
            index.counts.tracked - if self.has_free_cancels { index.holes } else { 0 }
        })
    }

    /// Whether `FreeCancels` would make a difference.
    pub fn needs_free_cancels(&self) -> bool {
        !self.has_free_cancels
            && (self.dormant_jobs() > 0 || self.index.queues.values().any(|index| index.holes > 0))
    }
}

pub(super) fn is_hole(record: &Delivery) -> bool {
    record.state == DeliveryState::Done && *record == hole(record.offset)
}

fn hole(offset: Offset) -> Delivery {
    Delivery::new(offset, DeliveryState::Done)
}

fn bit(offset: Offset) -> u32 {
    1 << (offset.0 % PAGE_OFFSETS)
}
