//! Releasing, rescheduling and cancelling messages. A message changes lanes as a copy, which the leader
//! makes.

use crate::history::HistoryKey;
use crate::ids::QueueId;
use crate::messages::controls::{Controls, Requeue, RequeueTo, SCHEDULED_GROUP, Unchanged};
use crate::messages::{DeliveryState, LaneName, Position};
use crate::partition::messages::Engine;
use crate::time::WallTime;

impl Engine<'_> {
    /// Returns when the message is due.
    pub(crate) fn requeue(&mut self, queue: QueueId, copy: Requeue) -> Result<WallTime, Unchanged> {
        let message = self.tables.idle_message(queue, copy.from)?;
        let (name, now) = (&self.tables.lanes[&copy.from.lane].name, self.now.wall);
        let (group, due) = match copy.to {
            RequeueTo::Ready(group) => (
                group,
                message.due().filter(|due| *due <= now).ok_or(Unchanged::Gone)?,
            ),
            RequeueTo::Later(_) if name.source.is_some() => return Err(Unchanged::DeadLetter),
            RequeueTo::Later(_) if self.tables.waits_for_step(copy.from) => return Err(Unchanged::InFlight),
            RequeueTo::Later(due) => (SCHEDULED_GROUP.to_owned(), due.resolve(now)),
        };
        let name = LaneName {
            slot: name.slot,
            source: None,
            group,
        };
        let row = Controls {
            tag: copy.tag,
            sent: copy.sent,
            due,
            ..self.take_controls(copy.from).unwrap_or_default()
        };
        let history = self.histories().take(HistoryKey::of_message(copy.from));
        let saved_receives = self.tables.saved_receives(copy.from);
        let id = self.detach_job(copy.from, queue);
        self.edit_messages(&[copy.from], |_, record| record.state = DeliveryState::Done);
        let position = self.append_moved(queue, name, None, copy.block);
        self.add_controls(position, &[row], true);
        self.resume_job(id, position);
        if let Some((id, receives)) = id.zip(saved_receives) {
            self.carry_sleep(id, position, receives);
        }
        if let Some(history) = history {
            self.histories().put(HistoryKey::of_message(position), history);
        }
        Ok(due)
    }

    pub(super) fn cancel(&mut self, queue: QueueId, position: Position) -> Result<WallTime, Unchanged> {
        self.tables.idle_message(queue, position)?;
        self.edit_messages(&[position], |_, record| record.state = DeliveryState::Done);
        Ok(self.now.wall)
    }
}
