//! The parts of a settle: values, logs, and what its nacks mean.

use std::collections::BTreeMap;

use super::Engine;
use crate::history::HistoryKey;
use crate::ids::QueueId;
use crate::messages::jobs::JobId;
use crate::messages::settlement::{NackReason, SettlePart, Settlement};
use crate::messages::{DeliveryState, MessageReply, Position, Receipt, Settle, SettleAction};

/// A receipt of the settle that was still live after the nacks that use no attempt.
#[derive(Clone, Copy)]
struct Live {
    position: Position,
    job: Option<JobId>,
    is_ack: bool,
    is_nack: bool,
}

impl Engine<'_> {
    pub(super) fn apply_settlement(&mut self, queue: QueueId, settlement: Settlement) -> MessageReply {
        let Settlement { mut settle, parts } = settlement;
        if parts.is_empty() {
            return self.settle(queue, &settle);
        }
        let given_back = self.apply_early_parts(queue, &settle, &parts);
        let live = Vec::from_iter(settle.receipts.iter().map(|item| self.live(queue, item)));
        for &index in given_back.iter().rev() {
            settle.receipts.remove(index);
        }
        let mut reply = self.settle(queue, &settle);
        if let MessageReply::Settled {
            results,
            dead_letters_due,
        } = &mut reply
        {
            for &index in &given_back {
                results.insert(index, Ok(()));
            }
            let settled = |index: u32| {
                results.get(index as usize)?.ok()?;
                live[index as usize]
            };
            if self.apply_late_parts(queue, &parts, settled) {
                *dead_letters_due = self.tables.has_dead_letters_due(queue);
            }
        }
        reply
    }

    fn live(&self, queue: QueueId, (receipt, action): &(Receipt, SettleAction)) -> Option<Live> {
        self.check_receipt(queue, *receipt).ok()?;
        Some(Live {
            position: receipt.position,
            job: self.tables.job_id_at(queue, receipt.position),
            is_ack: *action == SettleAction::Ack,
            is_nack: matches!(action, SettleAction::Nack { .. }),
        })
    }

    /// Applies what needs its delivery in flight. Returns the indexes of the nacks that used no attempt,
    /// ascending.
    fn apply_early_parts(&mut self, queue: QueueId, settle: &Settle, parts: &[SettlePart]) -> Vec<usize> {
        let mut reasons = BTreeMap::new();
        for part in parts {
            match part {
                SettlePart::Value(..) => {}
                SettlePart::Reason(index, reason) => drop(reasons.insert(*index as usize, *reason)),
                SettlePart::Details(receipt, details) => {
                    if self.check_receipt(queue, *receipt).is_ok() {
                        let key = HistoryKey::of_message(receipt.position);
                        self.histories()
                            .describe(queue, key, receipt.nonce.into(), details.clone());
                    }
                }
                SettlePart::Log(receipt, replaces, block) => {
                    self.write_log(queue, *receipt, *replaces, *block)
                }
                SettlePart::LogLeftOut(receipt) => self.mark_log_gap(queue, *receipt),
                SettlePart::Charge(receipt, charge) => self.apply_charge(queue, *receipt, *charge),
            }
        }
        let given_back = reasons.into_iter().filter_map(|(index, reason)| {
            let (receipt, action) = settle.receipts.get(index)?;
            self.release_nacked(queue, *receipt, action, reason)?;
            Some(index)
        });
        given_back.collect()
    }

    /// Applies what follows from a successful action. Returns whether a message is to become a dead letter.
    fn apply_late_parts(
        &mut self,
        queue: QueueId,
        parts: &[SettlePart],
        settled: impl Fn(u32) -> Option<Live>,
    ) -> bool {
        let mut rejected = Vec::new();
        for part in parts {
            match *part {
                SettlePart::Value(index, block) => {
                    if let Some(Live {
                        job: Some(id),
                        is_ack,
                        ..
                    }) = settled(index)
                    {
                        self.store_value(id, block, is_ack);
                    }
                }
                SettlePart::Reason(index, reason) => {
                    let Some(nacked) = settled(index).filter(|live| live.is_nack) else {
                        continue;
                    };
                    if let Some(id) = nacked.job {
                        self.note_reason(id, reason);
                    }
                    rejected.extend((reason == NackReason::DeadLetter).then_some(nacked.position));
                }
                SettlePart::Details(..)
                | SettlePart::Log(..)
                | SettlePart::LogLeftOut(_)
                | SettlePart::Charge(..) => {}
            }
        }
        let has_rejected = !rejected.is_empty();
        self.reject(queue, rejected);
        has_rejected
    }

    /// Takes the remaining attempts from nacked messages, so that the leader moves them. In a FIFO group only
    /// the leading messages can move, and those behind them get fresh retries.
    fn reject(&mut self, queue: QueueId, mut positions: Vec<Position>) {
        positions.sort_unstable();
        let mut last_in_group = BTreeMap::new();
        for position in positions {
            let (tables, row) = (&*self.tables, &self.tables.queues[&queue].queue);
            let is_waiting = matches!(
                tables.state_at(queue, position),
                Some(DeliveryState::Visible | DeliveryState::Delayed(_))
            );
            if !is_waiting || tables.own_retry(queue, position).limit(&row.settings).is_none() {
                continue;
            }
            if row.is_fifo() {
                let group = tables.messages_from(Position::start_of(position.lane));
                let mut ahead = group.take_while(|message| message.position < position);
                if ahead.any(|message| message.state() != DeliveryState::Exhausted) {
                    continue;
                }
                last_in_group.insert(position.lane, position);
            }
            self.edit_messages(&[position], |_, message| message.state = DeliveryState::Exhausted);
        }
        for position in last_in_group.into_values() {
            self.reset_receives_from(position.successor());
        }
    }
}
