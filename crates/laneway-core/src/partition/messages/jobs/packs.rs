//! The packs that 0.5 to 0.8 wrote: applying their commands, and finding and removing their jobs.
//!
//! **Invariant.** A pack takes the oldest records of its [`Group`], which ended before the present entry. So
//! the packs of a group do not overlap, and a listing reads them one after another.

use super::index::Group;
use super::tags::{free_number, tag};
use crate::ids::{Offset, Slot};
use crate::messages::MessageKey;
use crate::messages::jobs::{JobId, JobKey, JobPack, NewPack, PackedJob};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// A packed job with its pack.
#[derive(Clone, Copy)]
pub(crate) struct Packed<'a> {
    number: u32,
    pub(crate) pack: &'a JobPack,
    pub(crate) job: PackedJob,
}

impl Packed<'_> {
    pub(super) fn is_live(self, now: WallTime) -> bool {
        now < self.pack.expires(self.job.ended)
    }
}

impl MessageTables {
    /// Whether a `Trim` would remove a pack.
    pub fn has_expired_pack(&self, now: WallTime) -> bool {
        self.expired_pack(now).is_some() || self.expired_record_pack(now).is_some()
    }

    pub fn packed_jobs(&self) -> usize {
        self.packs.values().map(|pack| pack.jobs.len()).sum()
    }
}

impl MessageTables {
    pub(crate) fn pack_slot(&self, number: u32) -> Slot {
        self.packs[&number].slot
    }

    pub(crate) fn expired_pack(&self, now: WallTime) -> Option<u32> {
        let &(expires, number) = self.index.jobs.expiring_packs.first()?;
        (expires <= now).then_some(number)
    }

    /// The packed jobs whose ids begin like this one, also the expired ones.
    pub(super) fn packed_like(&self, id: JobId) -> impl Iterator<Item = Packed<'_>> {
        let numbers = self.index.jobs.packed_ids.packs_like(id);
        numbers.flat_map(move |number| {
            let pack = &*self.packs[&number];
            let jobs = pack.jobs.iter().filter(move |job| tag(job.id) == tag(id));
            jobs.map(move |&job| Packed { number, pack, job })
        })
    }

    pub(crate) fn live_packed(&self, id: JobId, now: WallTime) -> Option<Packed<'_>> {
        self.packed_like(id).find(|it| it.job.id == id && it.is_live(now))
    }

    /// Ascending by id.
    pub(super) fn packed_from(&self, from: JobId) -> impl Iterator<Item = Packed<'_>> {
        let like = move |id| self.packed_like(id).map(|it| (it.job.id, it));
        self.index.jobs.packed_ids.ascending(from, like)
    }

    /// The pack of these records without its frame, unless they have changed since the leader read them.
    fn new_pack(&self, new: &NewPack, now: WallTime) -> Option<JobPack> {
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
            PackedJob::new(*key, record.sent, record.name())
        };
        Some(JobPack {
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
    pub(crate) fn pack_jobs(&mut self, new: &NewPack) {
        let Some(mut pack) = self.tables.new_pack(new, self.now.wall) else {
            return;
        };
        new.jobs.iter().for_each(|(_, id)| self.remove_record(*id));
        pack.frame = self.values().store(pack.slot, new.block);
        let number = free_number(&self.tables.packs, pack.first.1);
        self.touch(MessageKey::JobPack(number));
        self.tables.index.jobs.set_pack(number, &pack, true);
        self.tables.packs.insert(number, Box::new(pack));
    }

    pub(crate) fn remove_pack(&mut self, number: u32) {
        let pack = &self.tables.packs[&number];
        let (slot, frame) = (pack.slot, pack.frame);
        self.tables.index.jobs.set_pack(number, pack, false);
        self.values().release(slot, frame);
        self.remove_row(MessageKey::JobPack(number));
    }

    /// Does nothing unless the job is packed.
    pub(super) fn remove_packed(&mut self, id: JobId) {
        let Some(number) = self
            .tables
            .packed_like(id)
            .find(|it| it.job.id == id)
            .map(|it| it.number)
        else {
            return;
        };
        if self.tables.packs[&number].jobs.len() == 1 {
            return self.remove_pack(number);
        }
        self.touch(MessageKey::JobPack(number));
        let pack = self.tables.packs.get_mut(&number).expect("it was found above");
        pack.jobs.retain(|job| job.id != id);
        if pack.jobs.len() * 2 < pack.jobs.capacity() {
            pack.jobs.shrink_to_fit();
        }
        let index = &mut self.tables.index.jobs;
        index.count_packed(pack, 1, false);
        index
            .packed_ids
            .remove(id, number, pack.jobs.iter().map(|job| job.id));
    }
}
