//! Rates count costs. A bucket that does not cover a job saves up for it, and a charge corrects a key's
//! bucket.

use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::DeliveryState::Visible;
use laneway_core::messages::controls::Grant;
use laneway_core::messages::limits::Rate;
use laneway_core::messages::{Flag, LaneName, Leased, Position, Queue, Receipt, Rejection};
use laneway_core::time::LeaseTime;

use super::jobs::limit_of;
use super::{Message, MessageModel};

pub(super) fn bucket_key(queue: &Queue, group: &LaneName) -> (QueueId, Slot, String) {
    (
        queue.queue_id(),
        group.slot,
        group.priority_and_key().1.to_owned(),
    )
}

fn key_rate(queue: &Queue, group: &LaneName) -> Option<Rate> {
    let key = group.priority_and_key().1;
    limit_of(queue, key).rate.filter(|_| !key.is_empty())
}

/// The tokens that a bucket must hold before a job starts.
fn needed(rate: Rate, cost: u32) -> u32 {
    cost.min(rate.burst.unwrap_or(rate.count)).max(1)
}

impl MessageModel {
    pub(super) fn cost(&self, position: Position) -> u32 {
        let spec = self
            .open_job(position)
            .and_then(|id| self.records[&id].spec.as_ref());
        spec.map_or(1, |spec| spec.cost.estimate)
    }

    fn price(&self, rate: Rate, batch: &[Leased]) -> u32 {
        batch
            .iter()
            .map(|it| self.cost(it.receipt.position).min(rate.count))
            .sum()
    }

    /// Whether the grant pays for a job after those of the batch.
    fn grant_covers(&self, queue: &Queue, grant: Option<Grant>, batch: &[Leased], cost: u32) -> bool {
        match grant.zip(queue.limit().rate) {
            None => true,
            Some(_) if !queue.has(Flag::Costs) => cost == 1,
            Some((grant, rate)) => {
                rate.available(grant.debt_us) >= self.price(rate, batch) + needed(rate, cost)
            }
        }
    }

    fn visible<'a>(&'a self, queue: &'a Queue) -> impl Iterator<Item = &'a Message> {
        self.of(queue).filter(|it| it.state == Visible)
    }

    /// Whether a receive may have stopped at a job that its grant does not cover.
    pub(super) fn has_uncovered(&self, queue: &Queue, grant: Option<Grant>, batch: &[Leased]) -> bool {
        self.visible(queue)
            .any(|it| !self.grant_covers(queue, grant, batch, self.cost(it.position)))
    }

    /// Whether the key is blocked by the receive that is being checked.
    pub(super) fn starts_saving(&self, queue: &Queue, group: &LaneName) -> bool {
        let mut all = self.choices.saving.iter();
        all.any(|(other, _)| bucket_key(queue, other) == bucket_key(queue, group))
    }

    /// Pays for messages of one lane, or says why their key cannot.
    pub(super) fn take_tokens(
        &mut self,
        queue: &Queue,
        group: &LaneName,
        positions: &[Position],
    ) -> Result<(), &'static str> {
        let Some(rate) = key_rate(queue, group) else {
            return Ok(());
        };
        let (debt_us, mut tokens) = (self.key_debt_us(queue, group), 0);
        for position in positions {
            if rate.available(debt_us) < tokens + needed(rate, self.cost(*position)) {
                return Err("cost more than their key has");
            }
            tokens += self.cost(*position).min(rate.count);
        }
        let full_at = LeaseTime(self.now.lease.0 + rate.spend(debt_us, tokens));
        self.buckets
            .insert(bucket_key(queue, group), (full_at, LeaseTime(0)));
        Ok(())
    }

    /// Ends a receive: checks its costs, blocks the keys that save up, and records the queue's debt.
    pub(super) fn close_receive(
        &mut self,
        queue: &Queue,
        grant: Option<Grant>,
        batch: &[Leased],
    ) -> Result<(), Rejection> {
        for (at, leased) in batch.iter().enumerate() {
            if !self.grant_covers(queue, grant, &batch[..at], self.cost(leased.receipt.position)) {
                self.objections
                    .push(format!("{leased:?} costs more than its grant"));
            }
        }
        for (group, until) in std::mem::take(&mut self.choices.saving) {
            self.save_up(queue, &group, until);
        }
        let need = self.choices.need;
        if let Some(cost) = need
            && (self.grant_covers(queue, grant, batch, cost)
                || self.visible(queue).all(|it| self.cost(it.position) != cost))
        {
            self.objections.push(format!("no job needs {cost} tokens"));
        }
        let debt_us = grant.map_or(0, |grant| grant.debt_us);
        let debt_us = match queue.limit().rate.filter(|_| queue.has(Flag::Costs)) {
            Some(rate) if need.is_some() || !batch.is_empty() => rate.spend(debt_us, self.price(rate, batch)),
            None if !batch.is_empty() => debt_us,
            _ => 0,
        };
        self.raise_debt(queue, debt_us);
        need.map_or(Ok(()), |cost| Err(Rejection::NeedsTokens(cost)))
    }

    /// A key may be blocked only until its bucket covers one of its messages.
    fn save_up(&mut self, queue: &Queue, group: &LaneName, until: LeaseTime) {
        let (key, now) = (bucket_key(queue, group), self.now.lease);
        let debt_us = self.key_debt_us(queue, group);
        let own = self
            .visible(queue)
            .filter(|it| bucket_key(queue, &it.group) == key);
        let mut costs = own.map(|it| self.cost(it.position)).chain([1]);
        let is_due = key_rate(queue, group)
            .is_some_and(|rate| costs.any(|cost| until.0 == now.0 + rate.wait_for_us(debt_us, cost)));
        drop(costs);
        let bucket = self.buckets.entry(key).or_default();
        if !is_due && bucket.1 != until {
            self.objections
                .push(format!("{group:?} is blocked until {until:?} for no message"));
        }
        bucket.1 = until;
    }

    pub(super) fn raise_debt(&mut self, queue: &Queue, debt_us: u64) {
        if debt_us > 0 {
            let busy_until = &mut self.job_queues.entry(queue.queue_id()).or_default().busy_until;
            *busy_until = LeaseTime(self.now.lease.0 + debt_us).max(*busy_until);
        }
    }

    /// A new rate inherits at most an empty bucket, and so does a queue that begins to count costs.
    pub(super) fn cut_debt(&mut self, queue: &Queue) {
        let old = self.queues.get(&queue.queue_id());
        let is_same = old.is_none_or(|old| old.has(Flag::Costs) && old.limit().rate == queue.limit().rate);
        if let Some(state) = self
            .job_queues
            .get_mut(&queue.queue_id())
            .filter(|_| queue.has(Flag::Costs) && !is_same)
        {
            let empty = self.now.lease.0 + queue.limit().rate.map_or(0, Rate::capacity_us);
            state.busy_until = state.busy_until.min(LeaseTime(empty));
        }
    }

    /// Sets what the latest delivery of a job has reported, and returns what it had reported before.
    pub(super) fn set_charged(&mut self, position: Position, charged: Option<u32>) -> Option<Option<u32>> {
        let id = self.open_job(position)?;
        let cost = &mut self.record_mut(id).spec.as_mut()?.cost;
        Some(std::mem::replace(&mut cost.charged, charged))
    }

    pub(super) fn charge(&mut self, queue: &Queue, receipt: Receipt, charge: u32) -> Option<()> {
        self.check_receipt(queue, receipt).ok()?;
        let before = self.set_charged(receipt.position, Some(charge))?;
        let group = self.messages[self.find(queue, receipt.position)?].group.clone();
        let rate = key_rate(queue, &group)?;
        let paid = before.unwrap_or_else(|| self.cost(receipt.position).min(rate.count));
        let old_us = self.key_debt_us(queue, &group);
        let new_us = rate.correct(old_us, i64::from(charge) - i64::from(paid));
        if new_us != old_us {
            let full_at = LeaseTime(self.now.lease.0 + new_us);
            self.buckets
                .insert(bucket_key(queue, &group), (full_at, LeaseTime(0)));
        }
        Some(())
    }
}
