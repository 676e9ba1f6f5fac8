//! Gives a poll at another node its turn while a send still commits, which saves it a round trip. Polls at
//! the leader's own node are woken in `gather.rs`.
//!
//! **Invariant.** The queue's true count is published once the send's entry is applied or has failed.

use std::collections::BTreeMap;

use laneway_core::ids::QueueId;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{Operation, SendItem};

use super::Running;
use super::ready::messages_key;

/// The queues whose turn was given for a send in flight.
#[derive(Debug, Default)]
pub(super) struct EarlyTurns(BTreeMap<QueueId, EarlyTurn>);

#[derive(Debug)]
struct EarlyTurn {
    proposal: u64,
    is_taken: bool,
}

impl EarlyTurns {
    /// Whether to propose a receive although nothing is ready yet. True once for each turn.
    pub(super) fn take(&mut self, queue: QueueId) -> bool {
        let turn = self.0.get_mut(&queue);
        turn.is_some_and(|turn| !std::mem::replace(&mut turn.is_taken, true))
    }
}

impl Running {
    /// Call for each operation of the entry being built. A wrong guess costs one empty receive.
    pub(super) fn give_early_turn(&mut self, queue: QueueId, operation: &Operation) {
        if self.brings_first_message(queue, operation)
            && !self.early_turns.0.contains_key(&queue)
            && self.ready.sink.offer_early(self.id, queue)
        {
            let turn = EarlyTurn {
                proposal: self.driver.next_proposal(),
                is_taken: false,
            };
            self.early_turns.0.insert(queue, turn);
        }
    }

    /// Marks the queues for publishing whose turns came with the entries up to `proposal`.
    pub(super) fn end_early_turns(&mut self, proposal: u64) {
        let turns = &mut self.early_turns.0;
        let ended: Vec<_> = turns
            .extract_if(.., |_, turn| turn.proposal <= proposal)
            .collect();
        for (queue, _) in ended {
            self.touch_ready(messages_key(queue));
        }
    }

    /// A FIFO queue is left out, because the message may wait behind its group's earlier one.
    fn brings_first_message(&self, queue: QueueId, operation: &Operation) -> bool {
        let Some(send) = operation.as_send().filter(|_| self.may_lease_with_send(queue)) else {
            return false;
        };
        let Some(row) = self.machine.messages().queue(queue).filter(|row| !row.is_fifo()) else {
            return false;
        };
        let is_scheduled = matches!(
            operation,
            Operation::Control(ControlOp::Send(_, controls) | ControlOp::SendKept(_, controls, _))
                if controls.iter().any(|control| control.due.is_some())
        );
        let is_ready = |item: &SendItem| {
            item.known.is_none() && item.delay_seconds.unwrap_or(row.settings.delay_seconds) == 0
        };
        !is_scheduled && send.lanes.iter().flat_map(|lane| &lane.items).any(is_ready)
    }
}
