//! Receives, and the ways in which a delivery ends.

use laneway_core::messages::DeliveryState::{Delayed, Exhausted, Held, InFlight, Visible};
use laneway_core::messages::controls::Grant;
use laneway_core::messages::jobs::{JobEnd, JobRetry};
use laneway_core::messages::{
    Backoff, DeadLetterPolicy, Leased, MessageReply, Position, Queue, Receipt, ReceiptError, Receive,
    Received, Rejection, Settle, SettleAction,
};
use laneway_core::time::{LeaseTime, Stamps, WallTime};

use super::{Message, MessageModel, REMEMBER_SECONDS, after, hidden_for};
use crate::model::history::Ended;

/// The receipts of one receive count up from a multiple of this.
pub(super) const NONCE_STEP: u64 = 128;

/// A policy that the broker added limits nothing.
pub(super) fn policy(queue: &Queue) -> Option<&DeadLetterPolicy> {
    let policy = queue.settings.dead_letter.as_ref();
    policy.filter(|policy| policy.receives_max < u32::MAX)
}

/// Without a policy, only a binding limit counts.
pub(super) fn limit(queue: &Queue, own: JobRetry) -> Option<u32> {
    let by_queue = policy(queue).map(|policy| policy.receives_max);
    let own_limit = own.attempts_max.filter(|_| own.is_binding || by_queue.is_some());
    own_limit.or(by_queue)
}

impl Message {
    /// Whether it has had all the receives that its job, or else the queue, allows.
    pub(super) fn is_spent(&self, queue: &Queue, own: JobRetry) -> bool {
        limit(queue, own).is_some_and(|limit| self.receives >= limit)
    }

    fn fail(&mut self, queue: &Queue, own: JobRetry, at: LeaseTime, delay_seconds: Option<u32>) {
        let backoff = own.backoff.or(queue.settings.retry).map_or(0, |retry| {
            let mut seconds = retry.delay_seconds;
            if retry.backoff == Backoff::Exponential {
                for _ in 1..self.receives {
                    seconds = seconds.saturating_mul(2);
                }
            }
            seconds.min(retry.delay_seconds_max)
        });
        self.state = match self.is_spent(queue, own) {
            true => Exhausted,
            false => hidden_for(at, delay_seconds.unwrap_or(backoff)),
        };
    }
}

impl MessageModel {
    pub(super) fn pass_time(&mut self, now: Stamps) {
        self.now = now;
        self.acks.retain(|(_, _, until)| now.lease < *until);
        self.sleeps.retain(|(_, _, until)| now.lease < *until);
        self.replies.retain(|_, (until, _)| now.lease < *until);
        for at in 0..self.messages.len() {
            let Message { state, position, .. } = self.messages[at];
            if let InFlight(deadline) = state
                && deadline <= now.lease
            {
                let Some(error) = self.expire_start(position) else {
                    let message = &mut self.messages[at];
                    message.receives = message.receives.saturating_sub(1);
                    message.state = Visible;
                    continue;
                };
                self.note_error(position, error);
                let (own, message) = (self.own_retry(position), &mut self.messages[at]);
                message.fail(&self.queues[&message.queue], own, deadline, None);
                message.history.push(Ended::expired(now.wall));
            }
            let message = &mut self.messages[at];
            if matches!(message.state, Delayed(until) if until <= now.lease) {
                message.state = Visible;
            }
        }
        self.update_parking();
    }

    /// The highest priority among the messages that a receive would look at.
    pub(super) fn top_priority(&self, queue: &Queue) -> Option<u8> {
        let mut top = None;
        for message in self
            .of(queue)
            .filter(|it| it.state == Visible && !queue.settings.paused)
        {
            if top < Some(message.priority())
                && self.ahead_of(queue, message).next().is_none()
                && self.key_room(queue, &message.group) > 0
            {
                top = Some(message.priority());
            }
        }
        top
    }

    pub(super) fn receive(
        &mut self,
        queue: &Queue,
        receive: Receive,
        grant: Option<Grant>,
    ) -> Result<Received, Rejection> {
        if !self.allows(queue, grant) {
            return Err(Rejection::Outdated);
        }
        let in_flight = self
            .of(queue)
            .filter(|message| matches!(message.state, InFlight(_)));
        let room = receive.in_flight_max.saturating_sub(in_flight.count() as u64);
        if room == 0 && self.top_priority(queue).is_some() {
            return Err(Rejection::InFlightFull);
        }
        let seconds = receive
            .visibility_seconds
            .unwrap_or(queue.settings.visibility_seconds);
        let (skipped, now) = (std::mem::take(&mut self.choices.skipped), self.now.wall);
        self.expire_by_ttl(queue, |message| {
            skipped.contains(&message.position) && message.is_past_ttl(now)
        });
        for at in 0..self.messages.len() {
            if skipped.contains(&self.messages[at].position) && self.is_spent(queue, &self.messages[at]) {
                self.messages[at].state = Exhausted;
            }
        }
        let mut messages: Vec<Leased> = Vec::new();
        for positions in std::mem::take(&mut self.choices.received).chunk_by(|a, b| a.lane == b.lane) {
            if let Err(why) = self.lease(queue, positions, (receive.nonce, seconds), &mut messages) {
                self.objections.push(format!("{positions:?} {why}"));
            }
        }
        let priority_min = grant.map_or(0, |grant| grant.priority_min);
        let is_received =
            |message: &Message| messages.iter().any(|it| it.receipt.position == message.position);
        if self
            .of(queue)
            .any(|it| it.priority() < priority_min && is_received(it))
        {
            self.objections
                .push(format!("a receive went below priority {priority_min}"));
        }
        let (count, wanted) = (messages.len() as u64, room.min(receive.messages_max.into()));
        let could_go_on = || {
            self.could_deliver(queue, priority_min, &messages) && !self.has_uncovered(queue, grant, &messages)
        };
        if count > wanted || count < wanted && could_go_on() {
            self.objections
                .push(format!("a receive for {wanted} messages took {count}"));
        }
        self.close_receive(queue, grant, &messages)?;
        let is_kept = messages
            .iter()
            .any(|leased| self.stops.contains_key(&leased.receipt.position.lane));
        Ok(Received {
            messages,
            visible_at: self.now.wall.plus_seconds(seconds.into()),
            retention_cutoff: if is_kept || self.dead_letters_expired(queue) {
                WallTime(0)
            } else {
                self.retention_cutoff(queue)
            },
            dead_letters_due: self.has_dead_letters_due(queue),
            at: self.now.wall,
        })
    }

    /// Adds messages of one lane to the batch, or says why the engine must not have chosen them.
    fn lease(
        &mut self,
        queue: &Queue,
        positions: &[Position],
        (nonce, seconds): (u64, u32),
        batch: &mut Vec<Leased>,
    ) -> Result<(), &'static str> {
        let first = &self.messages[self.find(queue, positions[0]).ok_or("do not exist")?];
        let group = first.group.clone();
        let named = self.choices.retry_lanes.as_ref();
        if named.is_some_and(|lanes| !lanes.contains(&first.position.lane)) {
            return Err("are in a lane that the leader did not name");
        }
        if self.key_room(queue, &group) < positions.len() as u64 {
            return Err("exceed the limits of their key");
        }
        if self.could_deliver(queue, first.priority() + 1, batch) {
            return Err("overtake a higher priority");
        }
        self.take_tokens(queue, &group, positions)?;
        for &position in positions {
            let at = self.find(queue, position);
            let at = at.filter(|at| self.may_deliver(queue, &self.messages[*at], batch));
            let message = &mut self.messages[at.ok_or("are not deliverable")?];
            let nonce = nonce / NONCE_STEP * NONCE_STEP + batch.len() as u64;
            message.receives += 1;
            if message.receives == 1 {
                message.first_received = self.now.wall;
            }
            message.last_received = self.now.lease;
            let is_counted = self.choices.is_fair && message.nonce.is_some_and(|nonce| nonce != 0);
            message.redeliveries = if is_counted { message.redeliveries + 1 } else { 0 };
            message.was_passed_over = false;
            message.nonce = Some(nonce);
            message.state = InFlight(after(self.now.lease, seconds));
            batch.push(Leased {
                receipt: Receipt { position, nonce },
                receive_count: message.receives,
                first_received: message.first_received,
            });
            self.deliver_signal(position);
            self.set_charged(position, None);
        }
        Ok(())
    }

    fn could_deliver(&self, queue: &Queue, priority_min: u8, batch: &[Leased]) -> bool {
        self.choices.retry_lanes.is_none()
            && self.of(queue).any(|message| {
                message.priority() >= priority_min
                    && self.may_deliver(queue, message, batch)
                    && !self.starts_saving(queue, &message.group)
                    && self.key_room(queue, &message.group) > 0
            })
    }

    /// Whether the message may be the next one in this batch, if its key has room.
    pub(super) fn may_deliver(&self, queue: &Queue, message: &Message, batch: &[Leased]) -> bool {
        let in_batch = |other: &Message| {
            batch
                .iter()
                .any(|leased| leased.receipt.position == other.position)
        };
        !queue.settings.paused
            && message.state == Visible
            && !self.is_spent(queue, message)
            && !message.is_past_ttl(self.now.wall)
            && self.ahead_of(queue, message).all(in_batch)
    }

    /// Whether the receipt is live.
    pub(super) fn check_receipt(&self, queue: &Queue, receipt: Receipt) -> Result<(), ReceiptError> {
        let message = &self.messages[self.find(queue, receipt.position).ok_or(ReceiptError::Gone)?];
        match message.state {
            _ if message.nonce != Some(receipt.nonce) => Err(ReceiptError::Superseded),
            InFlight(deadline) if self.now.lease < deadline => Ok(()),
            _ => Err(ReceiptError::Expired),
        }
    }

    /// An ack ends a job with `end`.
    pub(super) fn settle(&mut self, queue: &Queue, settle: &Settle, end: JobEnd) -> MessageReply {
        let mut results = Vec::new();
        for page in settle
            .receipts
            .chunk_by(|a, b| a.0.position.page() == b.0.position.page())
        {
            let mut errors = Vec::new();
            for (receipt, action) in page {
                let at = self.find(queue, receipt.position);
                let was_in_flight = at.is_some_and(|at| matches!(self.messages[at].state, InFlight(_)));
                let result = self.settle_one(queue, *receipt, action, settle.lenient, end);
                if let SettleAction::Nack {
                    error: Some(error), ..
                } = action
                    && was_in_flight
                    && result.is_ok()
                {
                    errors.push((receipt.position, error));
                }
                if result.is_ok()
                    && let Some(start) = self.start_mut(receipt.position)
                {
                    match action {
                        SettleAction::Release => start.is_pending = false,
                        SettleAction::Nack { .. } | SettleAction::Visibility { seconds: 0 }
                            if was_in_flight =>
                        {
                            *start = super::starts::after_failure(*start);
                        }
                        _ => {}
                    }
                }
                results.push(result);
            }
            for (position, error) in errors {
                self.note_error(position, error);
            }
        }
        MessageReply::Settled {
            results,
            dead_letters_due: self.has_dead_letters_due(queue),
        }
    }

    fn settle_one(
        &mut self,
        queue: &Queue,
        receipt: Receipt,
        action: &SettleAction,
        lenient: bool,
        end: JobEnd,
    ) -> Result<(), ReceiptError> {
        let (id, now) = (queue.queue_id(), self.now.lease);
        if *action == SettleAction::Ack && self.acks.iter().any(|ack| ack.0 == id && ack.1 == receipt) {
            return Ok(());
        }
        let at = self.find(queue, receipt.position).ok_or(ReceiptError::Gone)?;
        let (own, message) = (self.own_retry(receipt.position), &mut self.messages[at]);
        // Only a receive may put a message in flight where limits apply.
        let exceeds_limits = matches!(action, SettleAction::Visibility { seconds: 1.. })
            && (queue.limit().is_set() || queue.limits_groups());
        match message.state {
            Held => return Err(ReceiptError::Gone),
            _ if message.nonce != Some(receipt.nonce) => return Err(ReceiptError::Superseded),
            InFlight(deadline) if now < deadline => {}
            _ if lenient && message.receives > 0 && !exceeds_limits => {}
            _ => return Err(ReceiptError::Expired),
        }
        if matches!(message.state, InFlight(_)) {
            message.history.extend(Ended::by(action, self.now.wall));
        }
        match action {
            SettleAction::Ack => {
                self.take(at, end);
                self.acks.push((id, receipt, now));
                // The acks of one receive are forgotten together.
                for (queue, acked, until) in &mut self.acks {
                    if *queue == id && acked.nonce / NONCE_STEP == receipt.nonce / NONCE_STEP {
                        *until = after(now, REMEMBER_SECONDS);
                    }
                }
            }
            SettleAction::Nack { delay_seconds, error } => {
                message.last_error = error.clone().or_else(|| message.last_error.take());
                message.fail(queue, own, now, *delay_seconds);
            }
            SettleAction::Release => {
                message.receives -= 1;
                message.state = Visible;
            }
            SettleAction::Visibility { seconds: 0 } => message.fail(queue, own, now, Some(0)),
            SettleAction::Visibility { seconds } => {
                if after(now, *seconds) > after(message.last_received, 12 * 3600) {
                    return Err(ReceiptError::PastVisibilityLimit);
                }
                message.state = InFlight(after(now, *seconds));
            }
        }
        Ok(())
    }
}
