//! The generator's edited replays.

use laneway_core::command::Block;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::EditedReplay;
use laneway_core::messages::{MessageCommand, Operation, Transfer};
use rand::Rng;

use super::generator::{DLQ, Generator};

impl Generator {
    /// Mostly `None`. Some of the messages are no dead letters, and some go to another queue than their own.
    pub(super) fn draw_edited_replay(&mut self) -> Option<MessageCommand> {
        let holder = self.pick(&[self.queues[DLQ], self.queues[DLQ], self.queues[1]]);
        if !self.rng.random_ratio(1, 15) || self.pair.machine.messages().queue(holder).is_none() {
            return None;
        }
        let receipt = self.any_message(holder)?;
        let target = self.pick(&[self.queues[1], self.queues[1], self.queues[2]]);
        let to = Some((target, Block::default()));
        let at = self.rng.random_range(0..1 << 30);
        let edit = EditedReplay {
            transfer: Transfer { receipt, to },
            key: self.moved_keys([receipt.position]).pop(),
            arguments: Block { at, bytes: 9 },
            is_truncated: self.rng.random(),
        };
        let operation = Operation::Control(ControlOp::ReplayEdited(Box::new(edit)));
        Some(MessageCommand::on(holder, operation))
    }
}
