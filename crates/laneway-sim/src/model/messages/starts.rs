//! The attempts that do not count: a last one whose start was never confirmed, and one that is given back.

use laneway_core::messages::jobs::{
    Confirms, DeclaredLimit, GiveBack, JobEnd, JobStart, LEASE_EXPIRED, NEVER_STARTED,
};
use laneway_core::messages::settlement::NackReason;
use laneway_core::messages::{
    DeliveryState, Leased, MessageReply, Position, Queue, Receipt, Settle, SettleAction,
};

use super::{MessageModel, after};

const RETURNS_MAX: u8 = 5;

/// Only the count of returns as an unknown job outlasts an attempt.
pub(super) fn after_failure(start: JobStart) -> JobStart {
    JobStart {
        is_pending: false,
        returns: start.returns & 0xf0,
    }
}

impl MessageModel {
    pub(super) fn start_mut(&mut self, position: Position) -> Option<&mut JobStart> {
        let id = self.open_job(position)?;
        Some(&mut self.record_mut(id).row.start)
    }

    pub(super) fn set_pending(&mut self, position: Position, is_pending: bool) {
        if let Some(start) = self.start_mut(position) {
            start.is_pending = is_pending;
        }
    }

    pub(super) fn await_starts(&mut self, queue: &Queue, batch: &[Leased], confirms: &Confirms) {
        let declared: &[_] = match confirms {
            Confirms::Nothing => return,
            Confirms::Last => &[],
            Confirms::Declared(limits) => limits,
        };
        let by_queue = super::delivery::policy(queue).map(|it| it.receives_max);
        for leased in batch {
            let position = leased.receipt.position;
            let own = self.own_retry(position).attempts_max;
            let spec = self
                .open_job(position)
                .and_then(|id| self.records[&id].spec.as_ref());
            let name = spec.map_or("", |spec| &spec.name);
            let is_declared = own.is_none()
                && (0..=leased.receive_count)
                    .any(|limit| declared.contains(&DeclaredLimit::new(name, limit)));
            self.set_pending(
                position,
                is_declared || own.or(by_queue) == Some(leased.receive_count),
            );
        }
    }

    /// The receipts that are given back come first, and then the others are settled.
    pub(super) fn give_back(&mut self, queue: &Queue, settle: &Settle, which: GiveBack) -> MessageReply {
        let is_back: Vec<_> = settle
            .receipts
            .iter()
            .map(|(receipt, action)| {
                let is_unknown = matches!(action, SettleAction::Nack { error: Some(error), .. }
                    if error.starts_with("unknown job \""));
                let reason = match which {
                    GiveBack::All => NackReason::Release,
                    GiveBack::UnknownJobs if is_unknown => NackReason::UnknownJob,
                    GiveBack::UnknownJobs => NackReason::Error,
                };
                self.give_one_back(queue, *receipt, action, reason).is_some()
            })
            .collect();
        let (mut others, mut flags) = (settle.clone(), is_back.iter());
        others.receipts.retain(|_| flags.next() == Some(&false));
        let mut reply = self.settle(queue, &others, JobEnd::Succeeded);
        if let MessageReply::Settled { results, .. } = &mut reply {
            *results = is_back
                .iter()
                .map(|is_back| if *is_back { Ok(()) } else { results.remove(0) })
                .collect();
        }
        reply
    }

    pub(super) fn give_one_back(
        &mut self,
        queue: &Queue,
        receipt: Receipt,
        action: &SettleAction,
        reason: NackReason,
    ) -> Option<()> {
        let SettleAction::Nack { delay_seconds, error } = action else {
            return None;
        };
        self.check_receipt(queue, receipt).ok()?;
        let (at, mut seconds) = (self.index_of(receipt.position)?, *delay_seconds);
        if matches!(reason, NackReason::Error | NackReason::DeadLetter) {
            return None;
        }
        if reason == NackReason::UnknownJob {
            let (own, receives) = (self.own_retry(receipt.position), self.messages[at].receives);
            let limit = match (own.attempts_max, super::delivery::limit(queue, own)?) {
                (Some(limit), _) | (None, limit @ 1) => limit,
                (None, _) => return None,
            };
            let id = self.open_job(receipt.position)?;
            let row = &mut self.record_mut(id).row;
            let before = u32::from(row.start.returns >> 4);
            if limit + before >= 10 {
                return None;
            }
            row.start.returns += 1 << 4;
            if let Some(error) = error {
                row.error = Some(error.as_str().into());
            }
            let policy = own.backoff.or(queue.settings.retry);
            for _ in 0..before {
                seconds = seconds.map(|delay| delay.max(delay.min(150) * 2));
            }
            seconds = seconds.or_else(|| Some(policy?.delay_after(receives + before)));
        }
        self.messages[at].receives -= 1;
        self.messages[at].state = match seconds {
            None | Some(0) => DeliveryState::Visible,
            Some(seconds) => DeliveryState::Delayed(after(self.now.lease, seconds)),
        };
        self.set_pending(receipt.position, false);
        Some(())
    }

    pub(super) fn confirm_starts(&mut self, queue: &Queue, receipts: &[Receipt]) -> MessageReply {
        let results = receipts.iter().map(|receipt| {
            self.check_receipt(queue, *receipt)?;
            self.set_pending(receipt.position, false);
            Ok(())
        });
        MessageReply::Settled {
            results: results.collect(),
            dead_letters_due: false,
        }
    }

    /// The error of an attempt whose lease has expired, or `None` if the attempt is given back.
    pub(super) fn expire_start(&mut self, position: Position) -> Option<&'static str> {
        let Some(start) = self.start_mut(position) else {
            return Some(LEASE_EXPIRED);
        };
        let old = std::mem::replace(start, after_failure(*start));
        match old.is_pending {
            false => Some(LEASE_EXPIRED),
            true if old.returns & 0x0f == RETURNS_MAX => Some(NEVER_STARTED),
            true => {
                start.returns = old.returns + 1;
                None
            }
        }
    }
}
