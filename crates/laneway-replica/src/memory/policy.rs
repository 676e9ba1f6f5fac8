//! What a full node still allows, as pure functions. See `docs/internals/full-node.md`.
//!
//! Fractions are of what is stored and not of the limit, because the full node may be a smaller follower.

#[cfg(test)]
mod tests;

use laneway_core::memory::{BytesByStage, Growth, Stage};
use laneway_core::messages::jobs::PackPolicy;

/// The excess at which every share is zero. The rest of the reserve is for transactions that ack.
const SHARED_PERCENT: u64 = 80;

/// Each level keeps the restrictions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Normal,
    /// Optional data is left out.
    Short,
    /// One queue's deliveries may take a quarter of stored state.
    High,
    /// The node warns, because a large write is rejected before the limit is reached.
    Warning,
    /// New data needs a share.
    Full,
    /// The deliveries of a queue that fills the node get only a small part of stored state.
    Strained,
    /// So do those of every queue.
    Critical,
    /// Failing probes get little more room.
    Tight,
    /// Not even transactions that ack are admitted.
    Overfull,
}

/// The account's total, and its limit of stored state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(super) total: u64,
    pub(super) limit: u64,
}

impl Capacity {
    /// How far this kind of growth may exceed the limit.
    pub(crate) fn reserve(self, growth: Growth) -> u64 {
        match growth {
            Growth::None | Growth::New(_) => 0,
            Growth::Temporary(_) => self.total / 32,
            Growth::Urgent(_) => self.total / 16,
            Growth::Draining(_) => (self.total - self.limit) / 2,
            Growth::Finishing(_) => (self.total - self.limit) / 4 * 3,
        }
    }

    pub(super) fn fullness(self, stored: u64, follower: Option<Report>) -> Fullness {
        let Self { total, limit } = self;
        let draining = self.reserve(Growth::Draining(0));
        let own_excess = (stored.saturating_sub(limit).saturating_mul(100) / draining.max(1)).min(100);
        let excess_percent = own_excess.max(follower.map_or(0, |report| report.excess_percent));
        let thresholds = [
            (Level::Short, limit.saturating_sub(stored) < total / 8),
            (Level::High, stored >= limit / 100 * 90),
            (Level::Warning, stored >= limit / 100 * 95),
            (Level::Full, stored >= limit || follower.is_some()),
            (Level::Strained, excess_percent >= 25),
            (Level::Critical, stored > limit + self.reserve(Growth::Urgent(0))),
            (Level::Tight, excess_percent >= 50),
            (Level::Overfull, excess_percent >= 100),
        ];
        let highest = thresholds.into_iter().rfind(|(_, is_reached)| *is_reached);
        Fullness {
            level: highest.map_or(Level::Normal, |(level, _)| level),
            excess_percent,
            stored,
            follower,
        }
    }
}

/// A follower's report that it is full.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    pub(crate) node: u16,
    pub(crate) excess_percent: u64,
    /// [`Usage::filling`] when the report arrived. A drain can shrink the large owners while the report
    /// lasts, and their small neighbours must not take the blame.
    pub(crate) filling: Option<u64>,
}

/// How full a group's replicas are: this node, or a follower if that is fuller.
#[derive(Clone, Copy, Debug)]
pub struct Fullness {
    pub level: Level,
    /// How far stored state is above its limit, in percent of the reserve for draining. At most 100.
    pub excess_percent: u64,
    stored: u64,
    follower: Option<Report>,
}

/// What one owner and its neighbours hold on this node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub(crate) owned: BytesByStage,
    pub(crate) delivery_bytes: u64,
    /// The size of the smallest owner that fills the node. `None` if the node is full of something else.
    pub(crate) filling: Option<u64>,
    pub(crate) delivering_queues: u64,
    pub(crate) response_bytes: u64,
    /// The disk's reserve is used up, so finished records cannot be packed.
    pub(crate) is_disk_low: bool,
}

/// The new messages that a queue may deliver. Retries are never held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deliveries {
    Unlimited,
    Probes,
    /// Acks earn no probes, because what they leave behind fills the node.
    TimedProbes,
}

/// What one owner may do.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The most that it may hold and still add data beyond the limit.
    pub(crate) share: Option<u64>,
    pub(crate) deliveries: Deliveries,
    /// Whether a sleeping job may be woken even beyond the reserve, since only that lets it end.
    pub(crate) may_wake: bool,
    /// Whether due messages are released only as consumers need them.
    pub holds_due_messages: bool,
}

impl Fullness {
    /// Whether data that a request can do without is left out, and idle data is freed early.
    pub fn is_short(self) -> bool {
        self.level >= Level::Short
    }

    pub fn pack_policy(self) -> PackPolicy {
        match self.level {
            Level::Normal => PackPolicy::USUAL,
            Level::Short | Level::High | Level::Warning => PackPolicy::SMALL,
            Level::Full | Level::Strained | Level::Critical => PackPolicy::IMMEDIATE,
            Level::Tight | Level::Overfull => PackPolicy::SMALLEST,
        }
    }

    /// It shrinks as the reserve fills, so that a second large owner also leaves room.
    pub(super) fn share(self, filling: Option<u64>) -> Option<u64> {
        let filling = filling.max(self.follower.and_then(|report| report.filling))?;
        let shrinking = self.stored / SHARED_PERCENT * SHARED_PERCENT.saturating_sub(self.excess_percent);
        Some(filling.min(shrinking) / 2)
    }

    pub fn allowance(self, usage: &Usage) -> Allowance {
        let Self { level, stored, .. } = self;
        let owned: u64 = usage.owned.iter().sum();
        let fills_node = usage.filling.is_some_and(|filling| owned > filling / 2);
        let small_part = stored / 32 / usage.delivering_queues.max(1);
        let delivery_bytes_max = match level {
            Level::Normal | Level::Short => u64::MAX,
            Level::Strained if fills_node => small_part,
            Level::High | Level::Warning | Level::Full | Level::Strained => stored / 4,
            Level::Critical | Level::Tight | Level::Overfull => small_part,
        };
        let unpackable = u64::from(usage.is_disk_low) * usage.owned[Stage::Packable as usize];
        let deliveries = if level >= Level::Critical && usage.response_bytes + unpackable > stored / 4 {
            Deliveries::TimedProbes
        } else if usage.delivery_bytes > delivery_bytes_max {
            Deliveries::Probes
        } else {
            Deliveries::Unlimited
        };
        let share = self.share(usage.filling);
        Allowance {
            share,
            deliveries,
            may_wake: usage.owned[Stage::Woken as usize] <= small_part,
            holds_due_messages: level >= Level::Full && share.is_some_and(|share| owned > share),
        }
    }
}
