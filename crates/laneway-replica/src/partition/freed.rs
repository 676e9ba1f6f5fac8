//! Saves a commit when a consumer acks and asks for more at once. A leader normally proposes no *claim*, a
//! request to lease messages, while every lane is leased. These checks predict that an ack in the `draft`,
//! the entry being built, frees a lane, so that the claim can follow it. A wrong guess costs one empty claim.

use laneway_core::command::Command;
use laneway_core::ids::QueueId;
use laneway_core::messages::MessageCommand;

use super::running::{Draft, Running};

impl Running {
    /// Whether `draft` acks for `group` in a lane that has messages beyond its leased batch.
    pub(super) fn frees_lane(&self, draft: &Draft, queue: QueueId, group: &str) -> bool {
        draft.commands.iter().any(|command| {
            let Command::Ack(ack) = command else {
                return false;
            };
            let lane = self.machine.lane(ack.lane);
            let Some(lane) = lane.filter(|lane| lane.queue == queue && ack.group == group) else {
                return false;
            };
            let lease = self.machine.group(ack.lane, group).and_then(|view| view.lease);
            lease.is_some_and(|lease| lease.batch_end < lane.tail)
        })
    }

    /// Whether `draft` settles a message in a FIFO group that has unread messages.
    pub(super) fn frees_fifo_group(&self, draft: &Draft, id: QueueId) -> bool {
        let tables = self.machine.messages();
        let has_unread = |lane| tables.lane(id, lane).is_some_and(|lane| lane.unread > 0);
        tables.queue(id).is_some_and(|queue| queue.is_fifo())
            && draft.commands.iter().any(|command| match command {
                Command::Messages(MessageCommand::Queue { queue, operation, .. }) if *queue == id => {
                    let mut receipts = operation
                        .as_settle()
                        .into_iter()
                        .flat_map(|settle| &settle.receipts);
                    receipts.any(|(receipt, _)| has_unread(receipt.position.lane))
                }
                _ => false,
            })
    }
}
