//! Legacy packs: applying their commands, and finding and removing their jobs.
//!
//! **Invariant.** A pack takes the oldest records of its [`Group`], which ended before the present entry. So
//! the packs of a group do not overlap, and a listing reads them one after another.

use super::index::Group;
use super::tags::{free_number, tag};
use crate::ids::{Offset, Slot};
use crate::messages::MessageKey;
use crate::messages::jobs::{JobId, JobKey, LegacyJob, LegacyPack, NewLegacyPack};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// A job with its legacy pack.
#[derive(Clone, Copy)]
pub(crate) struct FoundLegacyJob<'a> {
    number: u32,
    pub(crate) pack: &'a LegacyPack,
    pub(crate) job: LegacyJob,
}

impl FoundLegacyJob<'_> {
    pub(super) fn is_live(self, now: WallTime) -> bool {
        now < self.pack.expires(self.job.ended)
    }
}

impl MessageTables {
    /// Whether a `Trim` would remove a pack.
    pub fn has_expired_pack(&self, now: WallTime) -> bool {
        self.expired_legacy_pack(now).is_some() || self.expired_record_pack(now).is_some()
    }

    pub fn legacy_jobs(&self) -> usize {
        self.legacy_packs.values().map(|pack| pack.jobs.len()).sum()
    }
}

impl MessageTables {
    pub(crate) fn legacy_pack_slot(&self, number: u32) -> Slot {
        self.legacy_packs[&number].slot
    }

    pub(crate) fn expired_legacy_pack(&self, now: WallTime) -> Option<u32> {
        let &(expires, number) = self.index.jobs.expiring_legacy_packs.first()?;
        (expires <= now).then_some(number)
    }

    /// The packed jobs whose ids begin like this one, also the expired ones.
    pub(super) fn legacy_jobs_like(&self, id: JobId) -> impl Iterator<Item = FoundLegacyJob<'_>> {
        let numbers = self.index.jobs.legacy_ids.packs_like(id);
        numbers.flat_map(move |number| {
            let pack = &*self.legacy_packs[&number];
            let jobs = pack.jobs.iter().filter(move |job| tag(job.id) == tag(id));
            jobs.map(move |&job| FoundLegacyJob { number, pack, job })
        })
    }

    pub(crate) fn live_legacy_job(&self, id: JobId, now: WallTime) -> Option<FoundLegacyJob<'_>> {
        self.legacy_jobs_like(id)
            .find(|it| it.job.id == id && it.is_live(now))
    }

    /// Ascending by id.
    pub(super) fn legacy_jobs_from(&self, from: JobId) -> impl Iterator<Item = FoundLegacyJob<'_>> {
        let like = move |id| self.legacy_jobs_like(id).map(|it| (it.job.id, it));
        self.index.jobs.legacy_ids.ascending(from, like)
    }

    /// The pack of these records without its frame, unless they have changed since the leader read them.
    fn new_legacy_pack(&self, new: &NewLegacyPack, now: WallTime) -> Option<LegacyPack> {
        let (&first, &(newest, _)) = new.jobs.first().zip(new.jobs.last())?;
        let record = self.records.get(&first.1)?;
        let group = Group::of(first.1, record);
        let (end, (slot, keep_seconds)) = group.end.zip(group.packing)?;
        let oldest = self.index.jobs.groups[&group].iter().take(new.jobs.len());
        if newest >= now || !oldest.eq(&new.jobs) {
            return None;
        }
        let packed = |key: &JobKey| {
            let record = &self.records[&key.1];
            LegacyJob::new(*key, record.sent, record.name())
        };
        Some(LegacyPack {
            slot,
            queue: record.queue,
            project: record.project.clone(),
            queue_name: record.queue_name.clone(),
            keep_seconds,
            end,
            frame: Offset(0),
            bytes_each: new.block.bytes.div_ceil(u32::try_from(new.jobs.len()).ok()?),
            first,
            newest,
            jobs: new.jobs.iter().map(packed).collect(),
        })
    }
}

impl Engine<'_> {
    pub(crate) fn store_legacy_pack(&mut self, new: &NewLegacyPack) {
        let Some(mut pack) = self.tables.new_legacy_pack(new, self.now.wall) else {
            return;
        };
        new.jobs.iter().for_each(|(_, id)| self.remove_record(*id));
        pack.frame = self.values().store(pack.slot, new.block);
        let number = free_number(&self.tables.legacy_packs, pack.first.1);
        self.touch(MessageKey::LegacyPack(number));
        self.tables.index.jobs.set_legacy_pack(number, &pack, true);
        self.tables.legacy_packs.insert(number, Box::new(pack));
    }

    pub(crate) fn remove_legacy_pack(&mut self, number: u32) {
        let pack = &self.tables.legacy_packs[&number];
        let (slot, frame) = (pack.slot, pack.frame);
        self.tables.index.jobs.set_legacy_pack(number, pack, false);
        self.values().release(slot, frame);
        self.remove_row(MessageKey::LegacyPack(number));
    }

    /// Does nothing unless the job is packed.
    pub(super) fn remove_legacy_job(&mut self, id: JobId) {
        let Some(number) = self
            .tables
            .legacy_jobs_like(id)
            .find(|it| it.job.id == id)
            .map(|it| it.number)
        else {
            return;
        };
        if self.tables.legacy_packs[&number].jobs.len() == 1 {
            return self.remove_legacy_pack(number);
        }
        self.touch(MessageKey::LegacyPack(number));
        let pack = self
            .tables
            .legacy_packs
            .get_mut(&number)
            .expect("it was found above");
        pack.jobs.retain(|job| job.id != id);
        if pack.jobs.len() * 2 < pack.jobs.capacity() {
            pack.jobs.shrink_to_fit();
        }
        let index = &mut self.tables.index.jobs;
        index.count_legacy_jobs(pack, 1, false);
        index
            .legacy_ids
            .remove(id, number, pack.jobs.iter().map(|job| job.id));
    }
}
