//! Lets a retry-only queue find out that its consumers work again.
//!
//! A queue whose failing messages fill the node's memory delivers only their retries (`backpressure.rs`). If
//! those can never succeed, it would stay so for ever, although its other messages might. So it still
//! delivers a few new messages as trials, which are called *probes*. It earns one after each interval, and
//! more with each ack, so deliveries pick up as soon as consumers succeed.

use std::time::Duration;

use laneway_core::command::{Ack, AckStatus, Command};
use laneway_core::ids::QueueId;
use laneway_core::messages::{MessageCommand, Receipt, SettleAction};
use laneway_core::partition::PartitionMachine;
use laneway_core::state::StateCommand;
use tokio::time::Instant;

const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// The interval between timed probes is the time since the last ack divided by this. It grows while consumers
/// fail, because each failed probe takes more memory.
const INTERVAL_DIVISOR: u32 = 8;

/// The most probes that a queue can have earned and not yet used in one partition.
const SAVED_MAX: u32 = 100;

/// The probes that one queue may deliver in this partition.
#[derive(Debug)]
pub(super) struct Probes {
    /// The probes that an ack earns: two normally, and fewer when memory is tight. In that case the interval
    /// also grows beyond `INTERVAL_MAX`, so failing probes take very little memory but never end altogether.
    pub(super) per_ack: u32,
    saved: u32,
    last_ack: Instant,
    last_timed: Instant,
}

impl Probes {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            per_ack: 0,
            saved: 0,
            last_ack: now,
            last_timed: now,
        }
    }

    pub(super) fn available(&self) -> u32 {
        self.saved
    }

    /// Uses up to `wanted` probes, and returns their number.
    pub(super) fn take(&mut self, wanted: u32) -> u32 {
        let count = wanted.min(self.available());
        self.saved -= count;
        count
    }

    pub(super) fn on_ack(&mut self, now: Instant) {
        self.saved = SAVED_MAX.min(self.saved + self.per_ack);
        self.last_ack = now;
    }

    /// Earns a timed probe if the interval has passed. The caller must call this every second.
    pub(super) fn tick(&mut self, now: Instant) {
        let mut interval = INTERVAL_MIN.max((now - self.last_ack) / INTERVAL_DIVISOR);
        if self.per_ack > 1 {
            interval = interval.min(INTERVAL_MAX);
        }
        let is_in_use = self.saved == 0 || self.last_ack > self.last_timed;
        if is_in_use && now - self.last_timed >= interval {
            self.saved = SAVED_MAX.min(self.saved + 1);
            self.last_timed = now;
        }
    }
}

/// Returns a queue's id once for each of its messages, or batches of a lane, that `command` is about to ack.
/// An ack that is a repeat, or whose lease has been replaced, earns no probe and is left out.
pub(super) fn acked_queues(machine: &PartitionMachine, command: &Command) -> Vec<QueueId> {
    let of_receipt = |queue: QueueId, receipt: &Receipt| {
        let message = machine.messages().message_at(queue, receipt.position)?;
        (message.receipt() == *receipt).then_some(queue)
    };
    let of_lane = |ack: &Ack| {
        let end = machine.group(ack.lane, &ack.group)?.lease?.batch_end;
        let mut offsets = ack.items.iter().flat_map(|item| &item.candidates);
        let completes = offsets.any(|offset| offset.plus(1) == end)
            && ack.items.iter().all(|item| item.status == AckStatus::Completed);
        machine
            .lane(ack.lane)
            .filter(|_| completes)
            .map(|lane| lane.queue)
    };
    let mut queues = Vec::new();
    let lane_acks: &[Ack] = match command {
        Command::Ack(ack) => std::slice::from_ref(ack),
        Command::Bundle(bundle) => &bundle.acks,
        Command::BundleV2(bundle) => &bundle.command.acks,
        Command::PrepareBundle(prepare) => &prepare.bundle.acks,
        Command::PrepareBundleV2(prepare) => &prepare.command.bundle.acks,
        Command::State(StateCommand::Transact(transaction)) => &transaction.lanes.bundle().acks,
        Command::State(StateCommand::TransactMessages(transaction, parts)) => {
            for part in parts {
                queues.extend(
                    part.acks
                        .iter()
                        .filter_map(|receipt| of_receipt(part.queue, receipt)),
                );
            }
            &transaction.lanes.bundle().acks
        }
        Command::Messages(MessageCommand::Queue { queue, operation, .. }) => {
            let receipts = operation
                .as_settle()
                .into_iter()
                .flat_map(|settle| &settle.receipts);
            let acks = receipts.filter(|(_, action)| *action == SettleAction::Ack);
            queues.extend(acks.filter_map(|(receipt, _)| of_receipt(*queue, receipt)));
            &[]
        }
        _ => &[],
    };
    queues.extend(lane_acks.iter().filter_map(of_lane));
    queues
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The probes of a consumer that acks none for this long.
    fn failed_probes(per_ack: u32, seconds: u64) -> u32 {
        let start = Instant::now();
        let mut probes = Probes::new(start);
        probes.per_ack = per_ack;
        let taken = (1..=seconds).map(|second| {
            probes.tick(start + Duration::from_secs(second));
            probes.take(100)
        });
        taken.sum()
    }

    #[test]
    fn failing_probes_become_rare_but_never_end() {
        assert_eq!(failed_probes(2, 60), 6);
        assert_eq!(failed_probes(2, 7_200) - failed_probes(2, 3_600), 12);
        let second_day = failed_probes(1, 2 * 86_400) - failed_probes(1, 86_400);
        assert!((5..=6).contains(&second_day), "{second_day}");
    }

    #[test]
    fn acks_earn_probes_up_to_a_limit() {
        for (per_ack, acks, earned) in [(2, 3, 6), (1, 3, 3), (0, 3, 0), (2, 80, 100)] {
            let now = Instant::now();
            let mut probes = Probes::new(now);
            probes.per_ack = per_ack;
            (0..acks).for_each(|_| probes.on_ack(now));
            assert_eq!([probes.take(999), probes.take(999)], [earned, 0]);
        }
    }
}
