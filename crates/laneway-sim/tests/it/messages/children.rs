//! The generator's children, and the sleeps that wait for them.

use laneway_core::command::Block;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{
    Bond, JobEnd, JobRecord, Lifetime, NewChildren, NewWait, Sleep, SleepCopy, WaitKind,
};
use laneway_core::messages::workflows::{NewJob, NewJobs, WorkflowCommand};
use laneway_core::messages::{MessageCommand, Operation, Receipt};
use laneway_core::time::WallTime;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    /// Mostly for a job that is running. `None` leaves the step to the other commands.
    pub(super) fn draw_children(&mut self) -> Option<MessageCommand> {
        let (queue, tables) = (self.queues[1], self.pair.machine.messages());
        let running = tables
            .receipts_in_flight(queue)
            .filter(|it| tables.job_id(it.position).is_some());
        let running = running
            .choose(&mut self.rng)
            .filter(|_| self.rng.random_ratio(9, 10));
        let receipt =
            running.or_else(|| Some(self.receipts.iter().rev().take(8).choose(&mut self.rng)?.1))?;
        let id = tables.job_id(receipt.position);
        let (key, count) = self.pick(&[("a", 1), ("a", 1), ("a", 1), ("b", 2), ("b", 2), ("b", 3)]);
        let is_sent = id.and_then(|id| self.pair.machine.messages().children_have_ended(id, key));
        match self.rng.random_range(0..100) {
            0..18 => Some(self.send_children(receipt, key, count)),
            18..36 if is_sent.is_some() => Some(self.await_children(receipt, key)),
            36..50 => self.draw_wait().or_else(|| self.draw_edited_replay()),
            _ => None,
        }
    }

    fn send_children(&mut self, receipt: Receipt, key: &str, count: u32) -> MessageCommand {
        let at = self.pick(&[0, 0, 0, 1]);
        let size = self.pick(&[1, count, count]);
        let jobs = Vec::from_iter((0..size).map(|_| NewJob {
            step: 0,
            key: None,
            queue: self.pick(&[self.queues[1], self.queues[1], self.queues[1], self.queues[2]]),
            seed: self.rng.random(),
            priority: self.pick(&[0, 9]),
            delay_seconds: self.pick(&[None, Some(0), Some(0), Some(2)]),
            block: Block::default(),
        }));
        let lifetimes = Vec::from_iter((0..size).map(|_| Lifetime {
            keep_seconds: self.pick(&[None, Some(1)]),
            ttl_ms: self.pick(&[None, None, None, Some(3_000)]),
        }));
        MessageCommand::Workflow(WorkflowCommand::SendChildren(Box::new(NewChildren {
            queue: self.queues[1],
            receipt,
            key: key.into(),
            count,
            at,
            options: (0..size).map(|_| self.options()).collect(),
            jobs: NewJobs {
                version: self.pair.machine.catalog_version(),
                jobs,
            },
            lifetimes,
        })))
    }

    fn await_children(&mut self, receipt: Receipt, key: &str) -> MessageCommand {
        let copy = SleepCopy {
            tag: self.rng.random(),
            sent: WallTime(1),
            block: Block::default(),
        };
        let sleep = Sleep {
            receipt,
            seconds: 86_400,
            copy: Some(copy),
        };
        let wait = NewWait {
            key: key.into(),
            kind: WaitKind::Children,
            timeout_seconds: None,
        };
        let operation = ControlOp::Wait(vec![(sleep, vec![wait])]);
        MessageCommand::on(self.queues[1], Operation::Control(operation))
    }
}

/// The cases that a record shows to be covered.
pub(super) fn cases(record: &JobRecord, is_dormant: bool) -> Vec<String> {
    let (end, is_parent) = (record.end.map(|(_, end)| end), record.children_sent() > 0);
    let bond = record.parent().map(|parent| parent.bond);
    let all = [
        ("held after its end", bond == Some(Bond::Held) && end.is_some()),
        ("replayed as a child", bond == Some(Bond::Replayed)),
        (
            "cancelled as a child",
            bond == Some(Bond::Released) && end == Some(JobEnd::Cancelled),
        ),
        (
            "as a grandchild",
            record.parent().is_some_and(|parent| parent.depth > 1),
        ),
        ("dormant as a parent", is_parent && is_dormant),
        ("dead as a parent", is_parent && end == Some(JobEnd::DeadLettered)),
        ("in a workflow as a parent", is_parent && record.member.is_some()),
        (
            "with forgotten children",
            record.family().is_some_and(|it| it.forgotten > 0),
        ),
    ];
    let seen = all.iter().filter(|it| it.1);
    seen.map(|(case, _)| format!("job {case}")).collect()
}
