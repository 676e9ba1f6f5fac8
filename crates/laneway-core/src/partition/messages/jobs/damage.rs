//! Finding the records that depend on certain frames of the value lanes, because those are damaged.

use std::collections::BTreeSet;

use crate::ids::{Offset, Slot};
use crate::messages::jobs::{JobId, LegacyPack, PackSource};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

impl MessageTables {
    pub fn legacy_pack_at(&self, slot: Slot, frame: Offset) -> Option<&LegacyPack> {
        let mut packs = self.legacy_packs.values().map(|pack| &**pack);
        packs.find(|pack| (pack.slot, pack.frame) == (slot, frame))
    }

    /// The project's jobs that have a value in one of the frames, and that may be deleted. It visits every
    /// record in memory.
    pub fn deletable_jobs_with(
        &self,
        project: &str,
        frames: &BTreeSet<(Slot, Offset)>,
        now: WallTime,
    ) -> Vec<JobId> {
        let slots: BTreeSet<Slot> = frames.iter().map(|(slot, _)| *slot).collect();
        let ids = self.records.keys().copied().chain(self.dormant_from(JobId(0)));
        let is_lost = |id: &JobId| {
            self.stored_job(*id).is_some_and(|record| {
                *record.project == *project
                    && record.frames().any(|frame| frames.contains(&(id.slot(), frame)))
                    && self.is_deletable(&record, 0, now)
            })
        };
        ids.filter(|id| slots.contains(&id.slot()))
            .filter(is_lost)
            .collect()
    }

    /// The frames of its slot that packing a source depends on. A workflow's parts depend on each other.
    pub fn source_frames(&self, source: PackSource) -> Vec<Offset> {
        let of_job = |id| self.stored_job(id).into_iter().flat_map(|record| record.frames());
        match source {
            PackSource::Record((_, id)) => of_job(id).collect(),
            PackSource::LegacyPack { frame, .. } | PackSource::Pack { frame, .. } => vec![frame],
            PackSource::Workflow(part) => self.members_in_memory(part.id).flat_map(of_job).collect(),
            PackSource::Lists { .. } => Vec::new(),
        }
    }
}
