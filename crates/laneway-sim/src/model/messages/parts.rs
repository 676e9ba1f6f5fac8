//! The parts of a settle at feature level 9. Reasons that only the timeline keeps, and the details of errors,
//! are not modelled.

use laneway_core::command::Block;
use laneway_core::ids::Offset;
use laneway_core::messages::DeliveryState::{Delayed, Exhausted, Visible};
use laneway_core::messages::jobs::{JobSpec, LogGap};
use laneway_core::messages::settlement::{NackReason, SettlePart, Settlement};
use laneway_core::messages::{MessageReply, Position, Queue, Receipt, Settle, SettleAction};

use super::MessageModel;

impl MessageModel {
    /// Logs come first, then the nacks that are given back, then the other actions, and then dead letters.
    pub(super) fn settle_with(&mut self, queue: &Queue, settlement: &Settlement) -> MessageReply {
        let Settlement { settle, parts } = settlement;
        let count = settle.receipts.len();
        let (mut values, mut reasons) = (vec![None; count], vec![None; count]);
        for part in parts {
            match *part {
                SettlePart::Value(at, block) => values[at as usize] = Some(block),
                SettlePart::Reason(at, reason) => reasons[at as usize] = Some(reason),
                SettlePart::Log(receipt, replaces, block) => {
                    self.log(queue, receipt, Some((replaces, block)))
                }
                SettlePart::LogLeftOut(receipt) => self.log(queue, receipt, None),
                SettlePart::Charge(receipt, charge) => _ = self.charge(queue, receipt, charge),
                SettlePart::Details(..) => {}
            }
        }
        let mut others = Vec::new();
        for (at, (receipt, action)) in settle.receipts.iter().enumerate() {
            let given_back =
                reasons[at].and_then(|reason| self.give_one_back(queue, *receipt, action, reason));
            others.extend(given_back.is_none().then_some(at));
        }
        let is_rejected = |at: &usize| {
            let (receipt, action) = &settle.receipts[*at];
            reasons[*at] == Some(NackReason::DeadLetter)
                && matches!(action, SettleAction::Nack { .. })
                && self.check_receipt(queue, *receipt).is_ok()
        };
        let rejected: Vec<_> = others.iter().copied().filter(is_rejected).collect();
        let rest = Settle {
            receipts: others.iter().map(|at| settle.receipts[*at].clone()).collect(),
            lenient: settle.lenient,
        };
        let values: Vec<_> = others.iter().map(|at| values[*at]).collect();
        let MessageReply::Settled { results: settled, .. } = self.report(queue, &rest, &values) else {
            unreachable!("a settle has no other reply");
        };
        let mut results = vec![Ok(()); count];
        for (at, result) in others.into_iter().zip(settled) {
            results[at] = result;
        }
        let rejected = rejected.into_iter().filter(|at| results[*at].is_ok());
        self.reject(queue, rejected.map(|at| settle.receipts[at].0.position).collect());
        MessageReply::Settled {
            results,
            dead_letters_due: self.has_dead_letters_due(queue),
        }
    }

    /// A message with a limit loses its remaining attempts, unless it would overtake others of its group.
    fn reject(&mut self, queue: &Queue, mut positions: Vec<Position>) {
        positions.sort_unstable();
        positions.retain(|position| {
            let Some(at) = self.find(queue, *position) else {
                return false;
            };
            let message = &self.messages[at];
            let dies = matches!(message.state, Visible | Delayed(_))
                && super::delivery::limit(queue, self.own_retry(*position)).is_some()
                && self
                    .ahead_of(queue, message)
                    .all(|other| other.state == Exhausted);
            if dies {
                self.messages[at].state = Exhausted;
            }
            dies
        });
        for group in positions
            .chunk_by(|a, b| a.lane == b.lane)
            .filter(|_| queue.is_fifo())
        {
            self.reset_receives(group[group.len() - 1].successor());
        }
    }

    /// A log that is not stored leaves a gap, until a later one of its delivery is.
    fn log(&mut self, queue: &Queue, receipt: Receipt, frame: Option<(Option<Offset>, Block)>) {
        let job = self.open_job(receipt.position);
        let Some(id) = job.filter(|_| self.check_receipt(queue, receipt).is_ok()) else {
            return;
        };
        let current = self.choices.arguments.get(&id).copied();
        let block = frame.filter(|(replaces, _)| replaces.is_none() || *replaces == current);
        let record = self.record_mut(id);
        let Some(JobSpec { log_gap, .. }) = &mut record.spec else {
            return;
        };
        match block {
            None => *log_gap = log_gap.or_else(|| Some(LogGap::of(receipt))),
            Some((_, block)) => {
                log_gap.take_if(|gap| *gap == LogGap::of(receipt));
                record.log = Some(block);
                self.choices.arguments.remove(&id);
            }
        }
    }
}
