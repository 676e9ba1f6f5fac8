//! Packing the records of unread jobs and dead letters, and waking them.
//!
//! **Invariants.** A dormant job reads as it did in its own row. Any edit wakes it first, except the loss of
//! its message, so a purge or a mass expiry makes no rows. At most one pack of a span has messages.

mod due;
pub(super) mod index;
mod query;

use super::tags::free_number;
use crate::messages::jobs::{DormantJobPack, JobId, JobRecord, MakeJobsDormant, NewAttempts};
use crate::messages::{MessageKey, Position};
use crate::partition::messages::Engine;

/// Where a dormant job is, until its pack changes.
#[derive(Clone, Copy)]
pub(super) struct Place {
    number: u32,
    at: usize,
}

impl Engine<'_> {
    pub(crate) fn make_jobs_dormant(&mut self, command: &MakeJobsDormant) {
        for new in &command.attempts {
            self.store_attempts(new);
        }
        for span in &command.spans {
            let awake = self.tables.index.jobs.by_position.range(span.span());
            let fitting = awake.filter(|(_, id)| self.tables.records[*id].fits_pack());
            let jobs: Vec<_> = fitting.map(|(position, id)| (*position, *id)).collect();
            for (position, id) in jobs {
                self.make_dormant(position, id);
            }
        }
    }

    /// Gives a job its own row, if it is dormant.
    pub(super) fn wake_job(&mut self, id: JobId) {
        let Some(place @ Place { number, at }) = self.tables.find_dormant(id) else {
            return;
        };
        let record = self.tables.dormant_record(place);
        let others = self.tables.dormant[&number].ids.iter().copied();
        let index = &mut self.tables.index.jobs;
        index
            .dormant
            .ids
            .remove(id, number, others.filter(|other| *other != id));
        index.count_record(&record, false);
        self.edit_pack(number, |pack| pack.remove(at));
        self.insert_record(id, record);
    }

    /// Like [`Self::edit_record`], for the edit that takes a job's message. A dormant job stays in its pack
    /// if it still fits.
    pub(crate) fn edit_ending(&mut self, id: JobId, edit: impl FnOnce(&mut JobRecord)) {
        let Some(place) = self.tables.find_dormant(id) else {
            return self.edit_record(id, edit);
        };
        let mut record = self.tables.dormant_record(place);
        let old_end = record.end;
        edit(&mut record);
        if record.fits_pack() {
            let queue = (record.queue, &*record.project, &*record.queue_name);
            for (end, exists) in [(record.end, true), (old_end, false)] {
                let counters = &mut self.tables.index.jobs.counters;
                counters.adjust(queue, end.map(|(_, end)| end), 1, exists);
            }
            self.edit_pack(place.number, |pack| pack.replace(place.at, &record));
            if record.family().is_some() {
                self.tables.classify_family(id);
            }
        } else {
            self.edit_record(id, |woken| *woken = record);
        }
    }

    fn store_attempts(&mut self, new: &NewAttempts) {
        let is_unchanged = self.tables.records.get(&new.id).is_some_and(|record| {
            record.fits_pack_without_attempts()
                && record.idle_from() == Some(new.ended)
                && record.attempts == new.receives
        });
        if !is_unchanged {
            return;
        }
        let frame = self.values().store(new.id.slot(), new.block);
        let mut old = None;
        self.edit_record(new.id, |record| {
            old = record.move_attempts_to(frame, new.block.bytes)
        });
        if let Some(old) = old {
            self.values().release(new.id.slot(), old);
        }
    }

    fn make_dormant(&mut self, position: Position, id: JobId) {
        let span = position.span().start;
        let known = self.tables.index.jobs.dormant.spans.get(&span).copied();
        let number = known.unwrap_or_else(|| {
            let number = free_number(&self.tables.dormant, id);
            self.touch(MessageKey::DormantJobPack(number));
            self.tables
                .dormant
                .insert(number, Box::new(DormantJobPack::new(span)));
            number
        });
        let record = self.take_record(id);
        self.edit_pack(number, |pack| pack.insert(position.offset, id, &record));
        let index = &mut self.tables.index.jobs;
        index.dormant.ids.set(id, number, true);
        index.count_record(&record, true);
    }

    /// Removes the pack if the edit leaves it empty.
    fn edit_pack(&mut self, number: u32, edit: impl FnOnce(&mut DormantJobPack)) {
        self.touch(MessageKey::DormantJobPack(number));
        let pack = self
            .tables
            .dormant
            .get_mut(&number)
            .expect("the caller found the pack");
        let index = &mut self.tables.index.jobs.dormant;
        index.set_pack(number, pack, false);
        edit(pack);
        index.set_pack(number, pack, true);
        if pack.ids.is_empty() {
            self.remove_row(MessageKey::DormantJobPack(number));
        }
    }
}
