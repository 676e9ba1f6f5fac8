//! The generator's output and memos.

use laneway_core::command::Block;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{Append, ListKind};
use laneway_core::messages::{MessageCommand, Operation};
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    /// Mostly `None`, which leaves the step to the other commands.
    pub(super) fn draw_lists(&mut self) -> Option<MessageCommand> {
        let queue = self.pick(&[self.queues[1], self.queues[1], self.queues[2]]);
        let operation = match self.rng.random_range(0..100) {
            0..25 => self.draw_appends(),
            25..29 => ControlOp::ForgetMemos(self.jobs.iter().copied().choose(&mut self.rng)?),
            29 => ControlOp::ForgetLists(self.jobs.iter().copied().choose(&mut self.rng)?),
            30..50 => return self.draw_sleep(),
            _ => return None,
        };
        Some(MessageCommand::on(queue, Operation::Control(operation)))
    }

    /// Some receipts have ended. Some appends are repeats, leave a gap, or exceed a limit.
    fn draw_appends(&mut self) -> ControlOp {
        let receipts = Vec::from_iter(self.receipts.iter().rev().take(6).map(|(_, receipt)| *receipt));
        let appends = receipts.into_iter().map(|receipt| {
            let kind = self.pick(&[ListKind::Output, ListKind::Memos]);
            let tables = self.pair.machine.messages();
            let lists = tables
                .job_id(receipt.position)
                .and_then(|id| tables.job_lists(id));
            let length = lists.map_or(0, |lists| lists.list(kind).length);
            Append {
                receipt,
                kind,
                at: self.pick(&[length, length, length, length + 1, length.saturating_sub(2)]),
                count: self.pick(&[1, 2, 3, 600]),
                output_needed: self.pick(&[0, 0, 0, 2]),
                block: Block {
                    at: self.rng.random_range(0..1 << 30),
                    bytes: self.pick(&[9, 9, 9, 40 << 20]),
                },
            }
        });
        ControlOp::Append(appends.collect())
    }
}
