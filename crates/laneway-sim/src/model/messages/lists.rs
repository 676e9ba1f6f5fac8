//! A job's output and memos. The model keeps them in the record, so they last exactly as long, unless they
//! move to its pack.

use std::collections::BTreeMap;

use laneway_core::command::Block;
use laneway_core::ids::{LaneId, Offset, Slot};
use laneway_core::messages::controls::Unchanged;
use laneway_core::messages::jobs::{
    Append, AppendError, EARLY_MEMOS_MAX, JobId, JobLists, ListKind, NewRecordPack, OUTPUT_BYTES_MAX,
    PackSource,
};
use laneway_core::messages::{MessageReply, Queue};
use laneway_core::partition::PartitionMachine;
use laneway_core::reply::StoreChange;

use super::MessageModel;
use super::lockstep::same;

/// The number of entries and the block of each append, by [`ListKind`].
pub(super) type Lists = [Vec<(u32, Block)>; 2];

fn length(list: &[(u32, Block)]) -> u32 {
    list.iter().map(|(count, _)| count).sum()
}

impl MessageModel {
    pub(super) fn append_entries(&mut self, queue: &Queue, appends: &[Append]) -> MessageReply {
        MessageReply::Appended(appends.iter().map(|it| self.append_to_job(queue, it)).collect())
    }

    fn append_to_job(&mut self, queue: &Queue, append: &Append) -> Result<(), AppendError> {
        self.check_receipt(queue, append.receipt)
            .map_err(AppendError::Receipt)?;
        let id = self.open_job(append.receipt.position).ok_or(AppendError::NoJob)?;
        let (is_raised, has_room) = (self.keeps_jobs, self.has_room_for_keys(id, append.count as usize));
        let lists = &mut self.record_mut(id).lists;
        let emitted = length(&lists[ListKind::Output as usize]);
        let list = &mut lists[append.kind as usize];
        let bytes: u64 = list.iter().map(|(_, block)| u64::from(block.bytes)).sum();
        let fits = match append.kind {
            ListKind::Output => bytes + u64::from(append.block.bytes) <= OUTPUT_BYTES_MAX,
            ListKind::Memos if is_raised => has_room,
            ListKind::Memos => length(list) + append.count <= EARLY_MEMOS_MAX,
        };
        match length(list) {
            stored if append.at + append.count <= stored => {}
            stored if append.at != stored => return Err(AppendError::Misplaced(stored)),
            _ if append.output_needed > emitted => return Err(AppendError::OutputMissing),
            _ if !fits => return Err(AppendError::Full),
            _ => list.push((append.count, append.block)),
        }
        Ok(())
    }

    /// Lists that a pack names leave their lanes if their job moves to it, and they must be unchanged.
    pub(super) fn pack_lists(&mut self, packs: &[NewRecordPack]) {
        for source in packs.iter().flat_map(|pack| &pack.plan.sources) {
            if let PackSource::Lists { job, memos, .. } = *source
                && self.choices.packed.contains(&job)
            {
                let lists = std::mem::take(&mut self.record_mut(job).lists);
                if length(&lists[ListKind::Memos as usize]) != memos {
                    self.objections
                        .push(format!("job {job} was packed with forgotten memos"));
                }
            }
        }
    }

    pub(super) fn forget(&mut self, id: JobId, with_output: bool) -> MessageReply {
        match self.records.get_mut(&id) {
            Some(record) if record.row.end.is_none() => {
                return MessageReply::Changed(vec![Err(Unchanged::InFlight)]);
            }
            Some(record) => {
                record.lists[ListKind::Memos as usize].clear();
                record.waits.clear();
                if with_output {
                    record.lists = Lists::default();
                }
                record.forget_children();
            }
            None => {}
        }
        MessageReply::Changed(vec![Ok(self.now.wall)])
    }
}

/// What the engine has told the payload store to keep in the lanes of lists.
#[derive(Debug, Default)]
pub(super) struct ListStore(BTreeMap<LaneId, Vec<(Offset, u32, Block)>>);

impl ListStore {
    pub(super) fn observe(&mut self, change: &StoreChange) {
        match *change {
            StoreChange::Stored {
                lane,
                offset_first,
                count,
                block,
                ..
            } if JobLists::base_of(lane).is_some() => {
                self.0.entry(lane).or_default().push((offset_first, count, block));
            }
            StoreChange::HeadMoved { lane, head } => {
                if let Some(runs) = self.0.get_mut(&lane) {
                    runs.retain(|(offset, ..)| *offset >= head);
                }
            }
            StoreChange::LaneDropped { lane } => _ = self.0.remove(&lane),
            _ => {}
        }
    }

    pub(super) fn split_off(&mut self, is_moved: impl Fn(Slot) -> bool) -> Self {
        Self(self.0.extract_if(.., |lane, _| is_moved(lane.slot())).collect())
    }

    /// Each job has exactly its entries, and no others are kept beyond their time.
    pub(super) fn compare(&self, machine: &PartitionMachine, model: &MessageModel) -> Result<(), String> {
        let (tables, mut owned) = (machine.messages(), 0);
        for (id, record) in &model.records {
            for kind in [ListKind::Output, ListKind::Memos] {
                let (expected, lists) = (&record.lists[kind as usize], tables.job_lists(*id));
                let runs = lists.and_then(|lists| self.0.get(&lists.lane(kind)));
                owned += usize::from(runs.is_some());
                if model.job(*id).is_none() {
                    continue;
                }
                let list = lists.map(|lists| lists.list(kind)).unwrap_or_default();
                let placed = (0..expected.len()).map(|at| {
                    (
                        list.offset(length(&expected[..at])),
                        expected[at].0,
                        expected[at].1,
                    )
                });
                same("entries", runs.cloned().unwrap_or_default(), placed.collect())?;
                same("length of a list", list.length, length(expected))?;
                if let Some(lists) = lists.filter(|_| runs.is_some()) {
                    let span = machine.payload_span(lists.lane(kind));
                    same("span of a list", span, Some((list.offset(0), list.tail())))?;
                }
            }
        }
        let heads = machine.heads().map(|(lane, _)| lane);
        let lanes = Vec::from_iter(heads.filter(|lane| JobLists::base_of(*lane).is_some()));
        same("lanes of lists", lanes, self.0.keys().copied().collect())?;
        if tables.expired_lists(model.now.wall).is_none() {
            same("lanes of lists that have a job", self.0.len(), owned)?;
        }
        Ok(())
    }
}
