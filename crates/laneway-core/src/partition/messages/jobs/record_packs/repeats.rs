//! The leader looks up the ids that a command would use, because `apply` cannot see into record packs.
//!
//! It also reports the finished records that are still in memory, since an entry in flight may pack them. Any
//! other record stays in memory until the command is applied: a pack is made only from applied state.

use crate::ids::QueueId;
use crate::messages::controls::ControlOp;
use crate::messages::jobs::{JobId, Keep, PackKey, ReadPack, find_entry};
use crate::messages::{MessageCommand, Operation, SendBatch};
use crate::partition::messages::MessageTables;
use crate::state::MessagePart;
use crate::time::WallTime;

impl MessageTables {
    /// Marks the sends of chosen ids that a finished job has, and drops the records that would be restored
    /// under such an id.
    pub fn mark_repeats<E>(
        &self,
        command: &mut MessageCommand,
        now: WallTime,
        read: ReadPack<'_, E>,
    ) -> Result<(), E> {
        let MessageCommand::Queue {
            queue,
            operation: Operation::Control(operation),
            ..
        } = command
        else {
            return Ok(());
        };
        if let ControlOp::SendKept(send, _, keeps) = operation {
            self.mark_repeated_sends(*queue, send, keeps, now, read)?;
        } else if let ControlOp::RestoreJobs(jobs) = operation {
            for job in std::mem::take(jobs) {
                if self.finished_job_sent(job.id, now, read)?.is_none() {
                    jobs.push(job);
                }
            }
        }
        Ok(())
    }

    /// [`Self::mark_repeats`] for one send, such as a transaction's.
    pub fn mark_repeated_sends<E>(
        &self,
        queue: QueueId,
        send: &SendBatch,
        keeps: &mut [Keep],
        now: WallTime,
        read: ReadPack<'_, E>,
    ) -> Result<(), E> {
        for (at, id) in self.chosen_in(queue, send, keeps) {
            if let Some(sent) = self.finished_job_sent(id, now, read)? {
                keeps[at] = Keep::Repeated(sent);
            }
        }
        Ok(())
    }
}

impl MessageTables {
    pub(super) fn chosen_ids(&self, part: &MessagePart) -> impl Iterator<Item = JobId> + use<> {
        let chosen = self.chosen_in(part.queue, &part.send, &part.keeps);
        chosen.into_iter().map(|(_, id)| id)
    }

    /// The chosen ids of a send's new items, with their indexes. Each is alone in its lane.
    fn chosen_in(&self, queue: QueueId, send: &SendBatch, keeps: &[Keep]) -> Vec<(usize, JobId)> {
        let (mut found, mut at) = (Vec::new(), 0);
        for lane in &send.lanes {
            if let ([item], Some(keep)) = (&lane.items[..], keeps.get(at))
                && item.known.is_none()
            {
                found.extend(self.chosen_id(queue, lane.slot, keep).map(|id| (at, id)));
            }
            at += lane.items.len();
        }
        found
    }

    /// When the job was sent, if it is packed or may be.
    fn finished_job_sent<E>(
        &self,
        id: JobId,
        now: WallTime,
        read: ReadPack<'_, E>,
    ) -> Result<Option<WallTime>, E> {
        if let Some(record) = self.live_record(id, now) {
            let may_be_packed = record.may_move_to_disk() || record.member.is_some();
            return Ok(may_be_packed.then_some(record.sent));
        }
        if let Some(packed) = self.live_legacy_job(id, now) {
            return Ok(Some(packed.job.sent()));
        }
        let views = self.packs_with(id.slot(), PackKey::id(id.0), now);
        find_entry(&views, read, |_, _, entry| {
            (entry.kind.is_job() && entry.id == id.0).then_some(entry.sent)
        })
    }
}
