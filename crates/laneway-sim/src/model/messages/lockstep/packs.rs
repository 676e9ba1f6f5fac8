//! Record packs. A test without a node lets the lockstep play the leader, which writes and searches the
//! frames. The model never sees a frame, so it checks what that leader finds.

use std::convert::Infallible;

use laneway_core::command::Block;
use laneway_core::messages::MessageCommand;
use laneway_core::messages::jobs::{
    JobFilter, JobId, JobKey, NewRecordPack, PackEntry, PackFrame, PackId, PackKey, PackPlan, PackQuery,
    PackSource, PackWriter, PackedEntries, find_entry,
};
use laneway_core::state::MessagePart;

use super::{Lockstep, same};

impl Lockstep {
    /// Makes the pack as a leader would, and returns whether the engine took it.
    pub fn store_pack(&mut self, plan: PackPlan) -> Result<bool, String> {
        let (tables, now, slot) = (self.machine.messages(), self.model.now.wall, plan.slot);
        let (mut writer, mut ids) = (PackWriter::default(), Vec::new());
        for source in &plan.sources {
            match *source {
                PackSource::Record((_, id)) => ids.push(id),
                PackSource::Workflow(part) => self.write_part(part, &mut writer)?,
                // The model checks these, and has no payloads to copy.
                PackSource::Lists { .. } => {}
                PackSource::LegacyPack { number, .. } => {
                    let jobs = tables.legacy_pack(number).into_iter().flat_map(|pack| &pack.jobs);
                    ids.extend(jobs.map(|job| job.id));
                }
                PackSource::Pack { frame, .. } => {
                    if let Some(view) = tables.pack_view(PackId { slot, frame }, now) {
                        view.entries(&self.frames[&view.id])
                            .for_each(|(_, entry)| writer.push(&entry));
                    }
                }
            }
        }
        for id in ids {
            let Some(record) = self.model.job(id).filter(|it| it.row.end.is_some()) else {
                continue;
            };
            let mut labels = Vec::new();
            let entry = PackEntry::of_job(id, &record.row, &[], &mut labels);
            let is_chosen = record.spec.as_ref().is_some_and(|spec| spec.chosen_id.is_some());
            writer.push(&PackEntry { is_chosen, ..entry });
        }
        let (frame, summary) = writer.finish();
        let bytes = u32::try_from(frame.len()).map_err(|error| error.to_string())?;
        let block = Block { at: 0, bytes };
        self.apply(&MessageCommand::StorePacks(vec![NewRecordPack {
            plan,
            summary,
            block,
        }]))?;
        let mut packs = self.machine.messages().record_packs();
        let Some((id, _)) = packs.find(|(id, _)| !self.frames.contains_key(id)) else {
            return Ok(false);
        };
        let frame = PackFrame::new(frame.into()).map_err(|error| error.to_string())?;
        self.frames.insert(id, frame);
        Ok(true)
    }

    /// Where a leader would find the job.
    pub fn find_packed(&self, id: JobId) -> Option<PackedEntries> {
        let tables = self.machine.messages();
        let views = tables.packs_with(id.slot(), PackKey::id(id.0), self.model.now.wall);
        let Ok(found) = find_entry(&views, &mut |id| self.read(id), |pack, index, entry| {
            let entries = vec![(index, entry.id)];
            (entry.id == id.0).then_some(PackedEntries { pack, entries })
        });
        found
    }

    /// The parts as a leader would propose them.
    pub(super) fn planned_parts(&self, parts: &[MessagePart]) -> Vec<MessagePart> {
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let mut parts = parts.to_vec();
        for MessagePart {
            queue, send, keeps, ..
        } in parts.iter_mut().filter(|_| self.has_frames())
        {
            let Ok(()) = tables.mark_repeated_sends(*queue, send, keeps, now, &mut |id| self.read(id));
        }
        parts
    }

    /// The command as a leader would propose it.
    pub(super) fn planned(&self, mut command: MessageCommand) -> MessageCommand {
        if self.has_frames() {
            let (tables, now) = (self.machine.messages(), self.model.now.wall);
            let Ok(()) = tables.mark_repeats(&mut command, now, &mut |id| self.read(id));
        }
        command
    }

    /// False if a node is the leader.
    pub(super) fn has_frames(&self) -> bool {
        !self.frames.is_empty()
    }

    pub(super) fn read(&self, id: PackId) -> Result<PackFrame, Infallible> {
        Ok(self.frames[&id].clone())
    }

    /// The jobs of entries that a command is about to delete.
    pub(super) fn deleted_by(&self, command: &MessageCommand) -> Vec<JobId> {
        let MessageCommand::DeletePacked(PackedEntries { pack, entries }) = command else {
            return Vec::new();
        };
        let pack = self.machine.messages().record_pack(*pack);
        let held = entries
            .iter()
            .filter(|(index, _)| pack.is_some_and(|pack| pack.holds(*index)));
        held.map(|(_, id)| JobId(*id)).collect()
    }

    /// The jobs that have left the engine's memory with the last command.
    pub(super) fn newly_on_disk(&self) -> Vec<JobId> {
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let is_new = |id: &JobId| {
            self.model.job(*id).is_some_and(|it| !it.is_on_disk) && tables.locate_job(*id, now).is_none()
        };
        self.model.records.keys().copied().filter(is_new).collect()
    }

    pub(super) fn compare_on_disk(&self, id: JobId) -> Result<(), String> {
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let is_live = self.model.job(id).is_some();
        same(
            "a job is in memory and on disk",
            tables.locate_job(id, now).is_some(),
            false,
        )?;
        if self.has_frames() {
            return same("a job on disk is found", self.find_packed(id).is_some(), is_live);
        }
        let may_be_found = !tables.packs_with(id.slot(), PackKey::id(id.0), now).is_empty();
        same("a job on disk is lost", is_live && !may_be_found, false)
    }

    pub(super) fn list_on_disk(&self, filter: &JobFilter) -> Vec<JobKey> {
        let (mut query, mut listed) = (PackQuery::of_jobs(filter), Vec::new());
        loop {
            let scan = self
                .machine
                .messages()
                .packs_to_list(query.clone(), 2, self.model.now.wall);
            let Ok((page, end)) = scan.list(&mut |id| self.read(id), |entry| {
                Ok(entry.kind.is_job().then_some(()))
            });
            listed.extend(page.into_iter().map(|(key, ())| key));
            let Some(end) = end else { return listed };
            query.before = end;
        }
    }
}
