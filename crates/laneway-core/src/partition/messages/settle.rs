//! How a delivery ends: by ack, nack, release or its deadline.

use std::sync::Arc;

use super::edit::search;
use super::expiring::Unpadded;
use super::{Engine, MessageTables, plus_seconds};
use crate::history::HistoryKey;
use crate::ids::QueueId;
use crate::messages::jobs::JobRetry;
use crate::messages::{
    Delivery, DeliveryState, MessageKey, MessageReply, NONCE_INDEX_MASK, PAGE_OFFSETS, Position, Receipt,
    ReceiptError, Settings, Settle, SettleAction, VISIBILITY_SECONDS_MAX,
};
use crate::partition::history::Ending;
use crate::time::LeaseTime;

type SettleResult = Result<(), ReceiptError>;

/// What decides about a message's retries.
type Rules<'a> = (JobRetry, &'a Settings);

impl MessageTables {
    /// Whether the receipt is that of a delivery in flight.
    pub fn check_receipt(&self, queue: QueueId, receipt: Receipt, now: LeaseTime) -> SettleResult {
        let message = self
            .message_at(queue, receipt.position)
            .ok_or(ReceiptError::Gone)?;
        if message.receipt() != receipt {
            return Err(ReceiptError::Superseded);
        }
        let is_live = matches!(message.state(), DeliveryState::InFlight(until) if now < until);
        is_live.then_some(()).ok_or(ReceiptError::Expired)
    }
}

impl Engine<'_> {
    pub(super) fn settle(&mut self, id: QueueId, settle: &Settle) -> MessageReply {
        let queue = Arc::clone(&self.tables.queues[&id].queue);
        let now = self.now.lease;
        let mut results = Vec::with_capacity(settle.receipts.len());
        // Extending a delivery that has ended would put its message in flight past the limits.
        let is_limited = settle.lenient && (queue.limit().is_set() || queue.limits_groups());
        let is_lenient = |action: &SettleAction| {
            settle.lenient && !(is_limited && matches!(action, SettleAction::Visibility { seconds: 1.. }))
        };
        for receipts in settle
            .receipts
            .chunk_by(|a, b| a.0.position.page() == b.0.position.page())
        {
            let page = receipts[0].0.position.page();
            if self.tables.lane(id, page.lane).is_none() {
                results.extend(receipts.iter().map(|_| Err(ReceiptError::Gone)));
                continue;
            }
            let unacked = receipts.iter().filter(|(_, action)| *action != SettleAction::Ack);
            let own = self
                .tables
                .own_retries(id, page.lane, unacked.map(|(receipt, _)| receipt.position));
            let (mut failed, first_result) = (Vec::new(), results.len());
            self.edit_page(page, |records| {
                results.extend(receipts.iter().map(|(receipt, action)| {
                    let record = find_delivery(records, *receipt, is_lenient(action), now)?;
                    // A lenient nack of a delivery that has ended is no further failure.
                    if matches!(record.state, DeliveryState::InFlight(_)) {
                        let attempt = record.receive_count;
                        failed.extend(ending(*receipt, action).map(|how| (receipt.position, attempt, how)));
                    }
                    apply_action(record, action, (own.of(receipt.position), &queue.settings), now)
                }));
            });
            for ((receipt, action), result) in receipts.iter().zip(&results[first_result..]) {
                if *action == SettleAction::Release && result.is_ok() {
                    self.undo_attempt(id, receipt.position);
                }
            }
            self.record_failures(id, failed);
            self.refresh(page.lane);
        }
        self.record_acks(id, settle, &mut results);
        MessageReply::Settled {
            results,
            dead_letters_due: self.tables.has_dead_letters_due(id),
        }
    }

    fn record_failures(&mut self, queue: QueueId, failed: Vec<(Position, u32, Ending<'_>)>) {
        for (position, attempt, ending) in failed {
            let key = HistoryKey::of_message(position);
            self.histories().record(queue, key, attempt, ending);
            self.fail_attempt(queue, position, ending);
        }
    }

    /// Remembers successful acks, and turns a repeat of one into a success.
    fn record_acks(&mut self, queue: QueueId, settle: &Settle, results: &mut [SettleResult]) {
        let key_of =
            |receipt: Receipt| u128::from(queue.0) << 64 | u128::from(receipt.nonce & !NONCE_INDEX_MASK);
        let mut results = results.iter_mut();
        for receipts in settle.receipts.chunk_by(|a, b| key_of(a.0) == key_of(b.0)) {
            let key = key_of(receipts[0].0);
            let before = self.tables.acks.get(key).map_or(0, |(_, acked)| acked.0);
            let mut acked = before;
            for ((receipt, action), result) in receipts.iter().zip(&mut results) {
                let bit = 1 << (receipt.nonce & NONCE_INDEX_MASK);
                let is_repeat = *result == Err(ReceiptError::Gone) && acked & bit != 0;
                if *action == SettleAction::Ack && (result.is_ok() || is_repeat) {
                    acked |= bit;
                    *result = Ok(());
                }
            }
            if acked != before {
                self.touch(MessageKey::Acks(key));
                self.tables
                    .acks
                    .insert(key, self.replay_deadline(), Unpadded(acked));
            }
        }
    }

    /// Handles at most `expire_max` pages. A receipt past its deadline is dead even before its page's turn
    /// comes.
    pub(super) fn pass_deadlines(&mut self) {
        let now = self.now.lease;
        for _ in 0..self.limits.expire_max {
            let Some(&(_, id)) = self.tables.index.deadlines.first().filter(|first| first.0 <= now) else {
                return;
            };
            let &(_, page) = self.tables.index.queues[&id]
                .deadlines
                .first()
                .expect("the queue has a deadline");
            self.return_unstarted(id, page);
            let queue = Arc::clone(&self.tables.queues[&id].queue);
            let positions = (0..PAGE_OFFSETS).map(|at| Position {
                offset: page.offset.plus(at),
                ..page
            });
            let (own, mut failed) = (self.tables.own_retries(id, page.lane, positions), Vec::new());
            self.edit_page(page, |records| {
                for record in records {
                    if let DeliveryState::InFlight(deadline) = record.state
                        && deadline <= now
                    {
                        let position = Position {
                            offset: record.offset,
                            ..page
                        };
                        fail(record, None, (own.of(position), &queue.settings), deadline);
                        failed.push((position, record.receive_count, Ending::Expired));
                    }
                    if matches!(record.state, DeliveryState::Delayed(until) if until <= now) {
                        record.state = DeliveryState::Visible;
                    }
                }
            });
            self.record_failures(id, failed);
            self.refresh(page.lane);
        }
    }
}

/// `None` unless the action fails the delivery.
fn ending(receipt: Receipt, action: &SettleAction) -> Option<Ending<'_>> {
    let error = match action {
        SettleAction::Nack { error, .. } => error.as_deref(),
        SettleAction::Visibility { seconds: 0 } => None,
        SettleAction::Ack | SettleAction::Release | SettleAction::Visibility { .. } => return None,
    };
    Some(Ending::Reported(receipt.nonce.into(), error))
}

fn find_delivery(
    records: &mut [Delivery],
    receipt: Receipt,
    lenient: bool,
    now: LeaseTime,
) -> Result<&mut Delivery, ReceiptError> {
    let at = search(records, receipt.position.offset).map_err(|_| ReceiptError::Gone)?;
    let record = &mut records[at];
    if matches!(record.state, DeliveryState::Done | DeliveryState::Held) {
        return Err(ReceiptError::Gone);
    }
    if record.nonce != receipt.nonce {
        return Err(ReceiptError::Superseded);
    }
    let is_live = matches!(record.state, DeliveryState::InFlight(deadline) if now < deadline);
    if is_live || lenient && record.receive_count > 0 {
        Ok(record)
    } else {
        Err(ReceiptError::Expired)
    }
}

fn apply_action(
    record: &mut Delivery,
    action: &SettleAction,
    rules: Rules<'_>,
    now: LeaseTime,
) -> SettleResult {
    match action {
        SettleAction::Ack => record.state = DeliveryState::Done,
        SettleAction::Nack { delay_seconds, error } => {
            if let Some(error) = error {
                record.last_error = Some(error.as_str().into());
            }
            fail(record, *delay_seconds, rules, now);
        }
        SettleAction::Release => record.release(),
        SettleAction::Visibility { seconds: 0 } => fail(record, Some(0), rules, now),
        SettleAction::Visibility { seconds } => {
            let deadline = plus_seconds(now, *seconds);
            if deadline > plus_seconds(record.received_at(), VISIBILITY_SECONDS_MAX) {
                return Err(ReceiptError::PastVisibilityLimit);
            }
            record.state = DeliveryState::InFlight(deadline);
        }
    }
    Ok(())
}

/// Ends a receive that failed at `time`.
fn fail(record: &mut Delivery, delay_seconds: Option<u32>, (own, settings): Rules<'_>, time: LeaseTime) {
    let backoff = || own.delay_after(settings, record.receive_count);
    record.state = match delay_seconds.unwrap_or_else(backoff) {
        _ if own.is_exhausted(settings, record.receive_count) => DeliveryState::Exhausted,
        0 => DeliveryState::Visible,
        seconds => DeliveryState::Delayed(plus_seconds(time, seconds)),
    };
}
