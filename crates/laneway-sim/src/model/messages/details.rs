//! What feature level 5 adds to jobs: chosen ids, own retries, and packs, which change nothing that a reader
//! sees.

use laneway_core::ids::Slot;
use laneway_core::messages::jobs::{JobEnd, JobId, JobKey, JobRetry, Keep};
use laneway_core::messages::{MessageReply, Position, Queue};
use laneway_core::time::WallTime;

use super::records::Record;
use super::{Message, MessageModel};

impl MessageModel {
    /// When the job with this chosen id was sent, if it still has its record.
    pub(super) fn sent_before(&self, queue: &Queue, slot: Slot, keep: &Keep) -> Option<WallTime> {
        if let Keep::Repeated(sent) = keep {
            return Some(*sent);
        }
        let id = JobId::of_chosen(&queue.project, keep.options()?.spec.chosen_id?);
        let record = self.job(id.in_slot(slot))?;
        let step_us = if record.is_packed && !record.is_on_disk {
            1000
        } else {
            1
        };
        Some(WallTime(record.row.sent.0 / step_us * step_us))
    }

    /// A dead letter is no attempt of its job.
    pub(super) fn open_job(&self, position: Position) -> Option<JobId> {
        self.job_at(position)
            .filter(|id| self.records[id].row.end.is_none())
    }

    pub(super) fn own_retry(&self, position: Position) -> JobRetry {
        let spec = self
            .open_job(position)
            .and_then(|id| self.records[&id].spec.as_ref());
        spec.map(|spec| spec.retry).unwrap_or_default()
    }

    pub(super) fn is_spent(&self, queue: &Queue, message: &Message) -> bool {
        message.receives > 0 && message.is_spent(queue, self.own_retry(message.position))
    }

    /// A detailed record takes the error at once.
    pub(super) fn note_error(&mut self, position: Position, error: &str) {
        if let Some(id) = self
            .open_job(position)
            .filter(|id| self.records[id].spec.is_some())
        {
            self.record_mut(id).row.error = Some(error.into());
        }
    }

    pub(super) fn pack_jobs(&mut self, to_disk: bool) {
        for id in std::mem::take(&mut self.choices.packed) {
            let Record {
                row,
                is_packed,
                is_on_disk,
                ..
            } = self.record_mut(id);
            *is_packed = true;
            *is_on_disk = to_disk;
            let may_change = row.end.is_none_or(|(_, end)| end == JobEnd::DeadLettered);
            if may_change || row.member.is_some() || row.position.is_some() {
                self.objections
                    .push(format!("job {id} was packed and may still change"));
            }
        }
    }

    /// An entry whose job has expired may have the id of a later job.
    pub(super) fn delete_packed(&mut self) -> MessageReply {
        let ids = std::mem::take(&mut self.choices.packed);
        self.records
            .retain(|id, record| !(record.is_on_disk && ids.contains(id)));
        self.packed_workflows.retain(|id, _| !ids.contains(&JobId(id.0)));
        MessageReply::Purged(ids.len() as u64)
    }

    /// Newest first.
    pub(super) fn listing(&self, project: &str, on_disk: bool) -> Vec<JobKey> {
        let live = self
            .records
            .keys()
            .filter_map(|id| Some((*id, &self.job(*id).filter(|it| it.is_on_disk == on_disk)?.row)));
        let own = live.filter(|(_, row)| *row.project == *project);
        let mut keys: Vec<_> = own
            .map(|(id, row)| (row.end.map_or(row.sent, |end| end.0), id))
            .collect();
        keys.sort_unstable_by(|a, b| b.cmp(a));
        keys
    }
}
