//! Storing record packs, deleting their entries, and removing them.
//!
//! **Invariant.** `apply` does not know which ids a pack holds. The leader keeps a live id from being used
//! twice, in `repeats.rs`.

mod due;
mod query;
mod repeats;

use std::collections::{BTreeMap, BTreeSet};

use super::index::JobIndex;
use crate::ids::{Offset, QueueId, Slot};
use crate::messages::jobs::{
    JobId, Label, NewRecordPack, PACK_BYTES_MAX, PACK_ENTRIES_MAX, PackId, PackPlan, PackSource,
    PackedEntries, RecordPack,
};
use crate::messages::{MessageKey, MessageReply};
use crate::partition::messages::index::set_member;
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// What a pack counts towards its project's stored bytes, beside its frame.
const ROW_BYTES: u64 = 384;

/// Packs that may be merged: a slot, a `keep`, and the hash of a project.
type MergeKey = (Slot, u32, Label);

fn merge_key(slot: Slot, keep_seconds: u32, project: &str) -> MergeKey {
    (slot, keep_seconds, Label::name(project))
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct RecordPackIndex {
    expiring: BTreeSet<(WallTime, PackId)>,
    /// The packs that are less than half full.
    small: BTreeSet<(MergeKey, Offset)>,
}

impl JobIndex {
    pub(super) fn set_record_pack(&mut self, id: PackId, pack: &RecordPack, exists: bool) {
        let (index, bytes) = (&mut self.record_packs, pack.remaining_bytes());
        set_member(&mut index.expiring, (pack.summary.expires, id), exists);
        if usize::from(pack.remaining()) < PACK_ENTRIES_MAX / 2 && bytes < PACK_BYTES_MAX / 2 {
            let key = merge_key(id.slot, pack.keep_seconds, &pack.project);
            set_member(&mut index.small, (key, id.frame), exists);
        }
        if exists {
            self.value_bytes += bytes;
        } else {
            self.value_bytes -= bytes;
        }
        self.count_stored(&pack.project, ROW_BYTES + bytes, exists);
    }
}

impl MessageTables {
    pub(crate) fn expired_record_pack(&self, now: WallTime) -> Option<PackId> {
        let &(expires, id) = self.index.jobs.record_packs.expiring.first()?;
        (expires <= now).then_some(id)
    }
}

impl Engine<'_> {
    pub(crate) fn store_pack(&mut self, NewRecordPack { plan, summary, block }: NewRecordPack) {
        let Some(queue) = self.owner_of(&plan).filter(|_| summary.is_sound()) else {
            return;
        };
        plan.sources
            .iter()
            .for_each(|source| self.remove_source(plan.slot, *source));
        if summary.count == 0 {
            return;
        }
        let id = PackId {
            slot: plan.slot,
            frame: self.values().store(plan.slot, block),
        };
        let pack = RecordPack {
            project: plan.project,
            keep_seconds: plan.keep_seconds,
            queue,
            bytes: block.bytes,
            summary,
            deleted: Box::default(),
        };
        self.touch(MessageKey::RecordPack(id));
        self.tables.index.jobs.set_record_pack(id, &pack, true);
        self.tables.record_packs.insert(id, Box::new(pack));
    }

    /// The queue with the most of its records. `None` if a source has changed since the leader read it.
    fn owner_of(&self, plan: &PackPlan) -> Option<QueueId> {
        if !plan.sources.is_sorted_by(|a, b| a < b) {
            return None;
        }
        // The commit of a transaction looks for its chosen ids only in memory.
        let parts = self.state.messages.values().flat_map(|prepared| &prepared.parts);
        let reserved: BTreeSet<JobId> = parts.flat_map(|part| self.tables.chosen_ids(part)).collect();
        let mut records: BTreeMap<QueueId, usize> = BTreeMap::new();
        for source in &plan.sources {
            let (queue, count) = self.source_weight(plan, *source, &reserved)?;
            *records.entry(queue).or_default() += count;
        }
        records
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(queue, _)| queue)
    }

    /// The source's queue and its number of records, if it may move to this pack.
    fn source_weight(
        &self,
        plan: &PackPlan,
        source: PackSource,
        reserved: &BTreeSet<JobId>,
    ) -> Option<(QueueId, usize)> {
        let belongs = |slot, project: &str, keep_seconds| {
            (slot, project, keep_seconds) == (plan.slot, &*plan.project, plan.keep_seconds)
        };
        match source {
            PackSource::Record((ended, id)) => {
                let record = self.tables.records.get(&id)?;
                // Until its millisecond is over, a send with the same key would get the same id.
                let fits = ended.0 / 1000 < self.now.wall.0 / 1000
                    && record.end?.0 == ended
                    && record.may_move_to_disk()
                    && belongs(id.slot(), &record.project, record.keep_seconds)
                    && !reserved.contains(&id);
                fits.then_some((record.queue, 1))
            }
            PackSource::LegacyPack { number, frame, jobs } => {
                let pack = self.tables.legacy_packs.get(&number)?;
                let fits = (pack.frame, pack.jobs.len()) == (frame, jobs.into())
                    && belongs(pack.slot, &pack.project, pack.keep_seconds)
                    && pack.jobs.iter().all(|job| !reserved.contains(&job.id));
                fits.then_some((pack.queue, jobs.into()))
            }
            PackSource::Pack { frame, remaining } => {
                let slot = plan.slot;
                let pack = self.tables.record_packs.get(&PackId { slot, frame })?;
                let fits = pack.remaining() == remaining && belongs(slot, &pack.project, pack.keep_seconds);
                fits.then_some((pack.queue, remaining.into()))
            }
            PackSource::Workflow(part) => self.tables.part_weight(part, plan, self.now.wall),
            PackSource::Lists { job, .. } => {
                let lists = self.tables.job_lists(job)?;
                let fits = job.slot() == plan.slot && lists.pack_source(job) == source;
                fits.then_some((lists.queue, 0))
            }
        }
    }

    fn remove_source(&mut self, slot: Slot, source: PackSource) {
        match source {
            PackSource::Record((_, id)) => self.remove_record(id),
            PackSource::LegacyPack { number, .. } => self.remove_legacy_pack(number),
            PackSource::Pack { frame, .. } => self.remove_record_pack(PackId { slot, frame }),
            PackSource::Workflow(part) => self.remove_part(part),
            // These come last, so the record has left memory.
            PackSource::Lists { job, .. } => self.remove_lists_of_packed(job),
        }
    }

    /// Leaves those of a job that is in memory.
    fn remove_lists_of_packed(&mut self, id: JobId) {
        if self.tables.job_lists(id).is_some_and(|it| it.expires.is_some()) {
            self.remove_lists(id);
        }
    }

    pub(crate) fn remove_record_pack(&mut self, id: PackId) {
        let pack = &self.tables.record_packs[&id];
        self.tables.index.jobs.set_record_pack(id, pack, false);
        self.values().release(id.slot, id.frame);
        self.remove_row(MessageKey::RecordPack(id));
    }

    /// Replies with the number of entries that it deleted.
    pub(crate) fn delete_packed(
        &mut self,
        PackedEntries { pack: id, entries }: &PackedEntries,
    ) -> MessageReply {
        let Some(mut pack) = self.tables.record_packs.get(id).cloned() else {
            return MessageReply::Purged(0);
        };
        let mut count = 0;
        for (_, job) in entries.iter().filter(|(index, _)| pack.delete(*index)) {
            count += 1;
            // The entry may have expired since the leader read it, and a later job may have its id.
            self.remove_lists_of_packed(JobId(*job));
        }
        if pack.remaining() == 0 {
            self.remove_record_pack(*id);
        } else {
            self.touch(MessageKey::RecordPack(*id));
            let MessageTables {
                record_packs, index, ..
            } = self.tables;
            index.jobs.set_record_pack(*id, &record_packs[id], false);
            index.jobs.set_record_pack(*id, &pack, true);
            record_packs.insert(*id, pack);
        }
        MessageReply::Purged(count)
    }
}
