//! The generator's named waits and wakes.

use laneway_core::command::Block;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{JobRecord, NamedWake, NewWait, WaitKind, WaitState};
use laneway_core::messages::{MessageCommand, Operation};
use rand::Rng;

use super::generator::Generator;

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Generator {
    /// Gives names to most sleeps and wakes.
    pub(super) fn draw_wait(&mut self) -> Option<MessageCommand> {
        let Some(mut command) = self.draw_sleep() else {
            return self.draw_lists();
        };
        if let MessageCommand::Queue {
            operation: Operation::Control(operation),
            ..
        } = &mut command
            && self.rng.random_ratio(5, 6)
        {
            match operation {
                ControlOp::Sleep(sleeps) => {
                    *operation = ControlOp::Wait(sleeps.iter().map(|it| (*it, self.draw_keys())).collect());
                }
                ControlOp::Wake(id, Block { at, .. }) => {
                    *operation = ControlOp::WakeNamed(NamedWake {
                        id: *id,
                        name: self.pick(&NAMES).into(),
                        value: Block { at: *at, bytes: 3 },
                    });
                }
                _ => {}
            }
        }
        Some(command)
    }

    fn draw_keys(&mut self) -> Vec<NewWait> {
        let kinds = [
            WaitKind::Wake,
            WaitKind::Wake,
            WaitKind::Wake,
            WaitKind::Sleep,
            WaitKind::Children,
        ];
        Vec::from_iter((0..self.rng.random_range(0..4)).map(|_| NewWait {
            key: self.pick(&NAMES).into(),
            kind: self.pick(&kinds),
            timeout_seconds: self.pick(&[None, Some(0), Some(2), Some(600)]),
        }))
    }
}

/// The cases that a record shows to be covered.
pub(super) fn cases(record: &JobRecord, is_dormant: bool) -> Vec<String> {
    let each = record.waits().iter().map(|wait| match wait.state {
        WaitState::Open(Some(_)) if is_dormant => "dormant with a deadline",
        WaitState::Open(_) => "with an open wait",
        WaitState::Woken(_) if is_dormant => "dormant with a value",
        WaitState::Woken(_) if wait.is_awaited => "woken by name",
        WaitState::Woken(_) => "with a kept value",
        WaitState::TimedOut => "with a timeout",
    });
    each.map(|case| format!("job {case}")).collect()
}
