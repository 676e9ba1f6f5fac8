//! The generator's sleeps, wakes, logs and purges of waiting messages.

use laneway_core::command::Block;
use laneway_core::ids::Offset;
use laneway_core::messages::controls::{ControlOp, PurgeWaiting};
use laneway_core::messages::jobs::{JobEnd, JobRecord, NewLog, Sleep, SleepCopy};
use laneway_core::messages::{MessageCommand, Operation, Position};
use laneway_core::time::WallTime;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    /// Mostly `None`, which leaves the step to the other commands.
    pub(super) fn draw_sleep(&mut self) -> Option<MessageCommand> {
        let queue = self.pick(&[self.queues[1], self.queues[1], self.queues[2]]);
        let operation = match self.rng.random_range(0..100) {
            0..15 => {
                let recent = self.receipts.iter().rev().take(8).map(|(_, receipt)| *receipt);
                let receipts = recent.choose_multiple(&mut self.rng, 4);
                let sleeps = receipts.into_iter().map(|receipt| Sleep {
                    receipt,
                    seconds: self.pick(&[0, 1, 3, 600]),
                    copy: self.rng.random_ratio(9, 10).then(|| SleepCopy {
                        tag: self.rng.random(),
                        sent: WallTime(1),
                        block: Block::default(),
                    }),
                });
                ControlOp::Sleep(sleeps.collect())
            }
            15..35 => {
                let tables = self.pair.machine.messages();
                let running = tables
                    .receipts_in_flight(queue)
                    .filter_map(|it| tables.job_id(it.position));
                let id = running.choose(&mut self.rng).filter(|_| self.rng.random());
                let id = id.or_else(|| self.jobs.iter().copied().choose(&mut self.rng))?;
                let at = self.rng.random_range(0..1 << 30);
                ControlOp::Wake(id, Block { at, bytes: 1 })
            }
            35..37 => {
                let any = self.any_message(queue)?.position;
                let step = PurgeWaiting {
                    from: self.pick(&[Position::MIN, any]),
                    messages_max: self.pick(&[2, 5, 100]),
                    includes_delayed: self.rng.random(),
                };
                if self.rng.random_ratio(1, 3) {
                    ControlOp::PurgeGroup(step, self.tenant())
                } else {
                    ControlOp::PurgeWaiting(step)
                }
            }
            37..45 => self.draw_logs(),
            _ => return None,
        };
        Some(MessageCommand::on(queue, Operation::Control(operation)))
    }

    /// Some receipts have ended, and some logs were made from an older frame.
    fn draw_logs(&mut self) -> ControlOp {
        let tables = self.pair.machine.messages();
        let logs = self.receipts.iter().rev().take(6).map(|&(_, receipt)| {
            let job = tables
                .job_id(receipt.position)
                .and_then(|id| tables.stored_job(id));
            let frame = job
                .and_then(|job| job.values()[2])
                .filter(|_| self.rng.random_ratio(3, 4));
            let at = self.rng.random_range(0..1 << 30);
            NewLog {
                receipt,
                replaces: frame.unwrap_or(Offset(u64::MAX)),
                block: Block { at, bytes: 7 },
            }
        });
        ControlOp::StoreLogs(logs.collect())
    }
}

/// The cases that a record shows to be covered.
pub(super) fn cases(record: &JobRecord, is_dormant: bool) -> Vec<String> {
    let sleep = record.sleep_state();
    let has_log = record.details.as_ref().is_some_and(|it| it.argument_bytes == 7);
    let has_gap = record.spec().is_some_and(|spec| spec.log_gap.is_some());
    let is_dead = matches!(record.end, Some((_, JobEnd::DeadLettered)));
    let all = [
        ("dormant with a log", has_log && is_dormant),
        ("dormant with a gap in its log", has_gap && is_dormant),
        ("dead at a binding limit", record.retry().is_binding && is_dead),
        ("asleep and dormant", record.is_asleep() && is_dormant),
        ("asleep after a failure", sleep.saved_receives > Some(0)),
        ("asleep and woken", record.is_asleep() && sleep.unseen.is_some()),
        (
            "with two signals",
            sleep.signal.is_some() && sleep.unseen.is_some(),
        ),
    ];
    all.iter()
        .filter(|it| it.1)
        .map(|(case, _)| format!("job {case}"))
        .collect()
}
