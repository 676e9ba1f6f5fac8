//! Rates count the costs of jobs.
//!
//! A job that a bucket does not cover keeps its turn, and the bucket saves up for it: a key is blocked until
//! then, and the queue's dispatcher is told the cost. So cheap jobs cannot starve a costly one.

use crate::ids::{LaneId, QueueId};
use crate::messages::controls::Grant;
use crate::messages::limits::Rate;
use crate::messages::{Flag, Leased, Position, Queue, Rejection};
use crate::partition::messages::order::Order;
use crate::partition::messages::receive::Choice;
use crate::partition::messages::{Engine, MessageTables};
use crate::time::LeaseTime;

/// What one receive takes from the rate of its queue.
pub(in crate::partition::messages) struct Meter {
    queue: QueueId,
    rate: Option<Rate>,
    /// Without it, the grant pays one token for each message.
    counts_costs: bool,
    debt_us: u64,
    spent: u32,
    /// The cost of the job at which the receive has to stop.
    pub(in crate::partition::messages) need: Option<u32>,
}

impl Meter {
    pub(in crate::partition::messages) fn new(queue: &Queue, grant: Option<Grant>) -> Self {
        let rate = grant.and_then(|_| queue.limit().rate);
        Self {
            queue: queue.queue_id(),
            rate,
            counts_costs: rate.is_some() && queue.has(Flag::Costs),
            debt_us: grant.map_or(0, |grant| grant.debt_us),
            spent: 0,
            need: None,
        }
    }

    /// Whether a job may follow others of the same visit that cost `before` together.
    fn covers(&self, before: u32, cost: u32) -> bool {
        match self.rate {
            Some(rate) if self.counts_costs => rate.covers(self.debt_us, self.spent + before, cost),
            Some(_) => cost == 1,
            None => true,
        }
    }
}

impl MessageTables {
    /// The tokens that these deliveries take from a rate.
    pub fn price_of(&self, queue: QueueId, rate: Rate, leased: &[Leased]) -> u32 {
        let costs = leased.iter().map(|it| self.cost_at(queue, it.receipt.position));
        costs.map(|cost| rate.price(cost)).sum()
    }

    /// Whether the queue's rate, as far as this partition knows its debt, saves up for the next job here.
    pub fn saves_for_next_job(&self, id: QueueId, now: LeaseTime) -> bool {
        let is_uncovered = || {
            let queue = self
                .queue(id)
                .filter(|queue| queue.has(Flag::Costs) && self.is_receivable(id))?;
            let &(_, lane) = self.index.queues[&id].ready.first()?;
            let next = self.deliverable(queue, lane, 1, Choice::Oldest(&[], Order::Fair));
            let debt_us = self.control_state(id).busy_until.0.saturating_sub(now.0);
            Some(
                !queue
                    .limit()
                    .rate?
                    .covers(debt_us, 0, self.cost_at(id, *next.first()?)),
            )
        };
        is_uncovered().unwrap_or(false)
    }
}

impl Engine<'_> {
    /// Cuts the next messages of a lane to those that the rates cover. Returns false if that leaves none.
    pub(in crate::partition::messages) fn afford(
        &mut self,
        meter: &mut Meter,
        lane: LaneId,
        positions: &mut Vec<Position>,
    ) -> bool {
        let bucket = self.tables.key_bucket(lane, self.now.lease);
        if meter.rate.is_none() && bucket.is_none() {
            return true;
        }
        let mut before = 0;
        for (at, position) in positions.iter().enumerate() {
            let cost = self.tables.cost_at(meter.queue, *position);
            let short = bucket.filter(|it| !it.rate.covers(it.debt_us, before, cost));
            if short.is_none() && meter.covers(before, cost) {
                before += cost;
                continue;
            }
            match (at, short) {
                (0, Some(bucket)) => self.store_bucket(bucket, cost),
                (0, None) => meter.need = Some(cost),
                _ => {}
            }
            positions.truncate(at);
            return at > 0;
        }
        true
    }

    /// Takes the tokens for messages of one lane.
    pub(in crate::partition::messages) fn pay(&mut self, meter: &mut Meter, lane: LaneId, leased: &[Leased]) {
        if let Some(rate) = meter.rate.filter(|_| meter.counts_costs) {
            meter.spent += self.tables.price_of(meter.queue, rate, leased);
        }
        if let Some(bucket) = self
            .tables
            .key_bucket(lane, self.now.lease)
            .filter(|_| !leased.is_empty())
        {
            let tokens = self.tables.price_of(meter.queue, bucket.rate, leased);
            self.store_bucket(bucket.with_debt(bucket.rate.spend(bucket.debt_us, tokens)), 1);
        }
    }

    /// Records the debt of the queue's rate at the end of a receive.
    pub(in crate::partition::messages) fn close_meter(
        &mut self,
        meter: &Meter,
        has_leased: bool,
    ) -> Result<(), Rejection> {
        let need = meter.need.filter(|_| !has_leased);
        match meter.rate.filter(|_| meter.counts_costs) {
            Some(rate) if has_leased || need.is_some() => {
                self.raise_debt(meter.queue, rate.spend(meter.debt_us, meter.spent));
            }
            None if has_leased => self.raise_debt(meter.queue, meter.debt_us),
            _ => {}
        }
        need.map_or(Ok(()), |cost| Err(Rejection::NeedsTokens(cost)))
    }

    pub(super) fn record_debt(&mut self, queue: QueueId, grant: Grant) -> Result<(), Rejection> {
        self.tables
            .check_grant(&self.tables.queues[&queue].queue, Some(grant))?;
        self.raise_debt(queue, grant.debt_us);
        Ok(())
    }

    fn raise_debt(&mut self, queue: QueueId, debt_us: u64) {
        if debt_us > 0 {
            let until = LeaseTime(self.now.lease.0.saturating_add(debt_us));
            let state = self.control_state_mut(queue);
            state.busy_until = state.busy_until.max(until);
        }
    }

    /// A dispatcher that counts costs takes any debt for an overdraft. So the debt of an earlier, slower rate
    /// must be cut here.
    pub(in crate::partition::messages) fn switch_rate(&mut self, old: &Queue, new: &Queue) {
        if !new.has(Flag::Costs) || old.has(Flag::Costs) && old.limit().rate == new.limit().rate {
            return;
        }
        let until = LeaseTime(self.now.lease.0 + new.limit().rate.map_or(0, Rate::capacity_us));
        if self.tables.control_state(new.queue_id()).busy_until > until {
            self.control_state_mut(new.queue_id()).busy_until = until;
        }
    }
}
