//! The job controls of a queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::exceptions::{QUEUE_PAUSE, is_exception};
use super::metadata::{Flag, Setting};
use super::{Queue, QueuePatch};

/// How late a delivery may reach its consumer without crowding the ones after it.
const HEADROOM_US: u64 = 250_000;

/// A token bucket. Its whole state is a debt: the time until it is full again, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rate {
    pub count: u32,
    pub per_seconds: u32,
    /// The size of the bucket, up to `count`, which is the default. With 0, no span of `per_seconds` has more
    /// than `count` deliveries. The stored form cannot gain a field, so this is stored and sent beside it.
    #[serde(skip)]
    pub burst: Option<u32>,
}

impl Rate {
    pub const COUNT_MAX: u32 = 1_000_000;
    pub const PER_SECONDS_MAX: u32 = 86_400;

    pub const fn new(count: u32, per_seconds: u32) -> Self {
        Self {
            count,
            per_seconds,
            burst: None,
        }
    }

    #[must_use]
    pub fn with_burst(self, burst: Option<u32>) -> Self {
        let burst = burst.map(|burst| burst.min(self.count));
        Self { burst, ..self }
    }

    /// The debt of an empty bucket.
    pub fn capacity_us(self) -> u64 {
        self.cost_us(self.size()) + self.slack_us()
    }

    /// The highest debt that spending can leave.
    pub fn debt_us_max(self) -> u64 {
        self.spend(0, self.available(0)).max(self.capacity_us())
    }

    pub fn available(self, debt_us: u64) -> u32 {
        let tokens = self.capacity_us().saturating_sub(debt_us) * u64::from(self.count) / self.period_us();
        u32::try_from(tokens).expect("at most count")
    }

    /// The time until a token is available.
    pub fn wait_us(self, debt_us: u64) -> u64 {
        self.wait_for_us(debt_us, 1)
    }

    /// The time until the bucket [covers](Self::covers) a job.
    pub fn wait_for_us(self, debt_us: u64, cost: u32) -> u64 {
        (debt_us + self.cost_us(cost.min(self.size()))).saturating_sub(self.capacity_us())
    }

    /// Whether a job may start after `spent` more tokens were taken. One that costs more than the bucket
    /// holds starts when that is full, and overdraws it.
    pub fn covers(self, debt_us: u64, spent: u32, cost: u32) -> bool {
        self.available(debt_us).saturating_sub(spent) >= cost.min(self.size())
    }

    /// The tokens that a job takes. It costs more than `count` only if the rate was lowered after its send.
    pub fn price(self, cost: u32) -> u32 {
        cost.min(self.count)
    }

    /// The highest debt that jobs with costs can leave.
    pub fn overdrawn_us_max(self) -> u64 {
        self.debt_us_max() + self.cost_us(self.count - self.size())
    }

    /// The debt after taking further tokens, or after a refund. No charge stops deliveries for more than a
    /// day.
    pub fn correct(self, debt_us: u64, tokens: i64) -> u64 {
        let amount_us = self.cost_us(u32::try_from(tokens.unsigned_abs()).unwrap_or(u32::MAX));
        if tokens < 0 {
            return debt_us.saturating_sub(amount_us);
        }
        let limit_us = self.capacity_us() + u64::from(Self::PER_SECONDS_MAX) * 1_000_000;
        debt_us.saturating_add(amount_us).min(limit_us).max(debt_us)
    }

    fn size(self) -> u32 {
        self.burst.unwrap_or(self.count).max(1)
    }

    /// The debt after taking `tokens`. A bucket that was nearly full starts to refill a little late.
    pub fn spend(self, debt_us: u64, tokens: u32) -> u64 {
        if tokens == 0 {
            return debt_us;
        }
        let headroom_us = HEADROOM_US.min((self.capacity_us() - self.cost_us(1)) / 2);
        debt_us.max(headroom_us) + self.cost_us(tokens)
    }

    fn cost_us(self, tokens: u32) -> u64 {
        u64::from(tokens)
            .saturating_mul(self.period_us())
            .div_ceil(u64::from(self.count))
    }

    /// The time in which `count` tokens are refilled.
    fn period_us(self) -> u64 {
        self.per_us() + self.slack_us()
    }

    /// A bucket of one token would lose all the time by which a receive is late, and so stay far below a fast
    /// rate. A rate without a burst may therefore save up this much, and refills that much more slowly.
    fn slack_us(self) -> u64 {
        if self.burst == Some(0) {
            (self.per_us() / 12).min(2 * HEADROOM_US)
        } else {
            0
        }
    }

    fn per_us(self) -> u64 {
        u64::from(self.per_seconds) * 1_000_000
    }
}

/// Limits the deliveries of a whole queue, or of each of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    pub rate: Option<Rate>,
    pub in_flight_max: Option<u32>,
}

impl Limit {
    pub fn is_set(self) -> bool {
        self != Self::default()
    }
}

impl Queue {
    pub fn is_encrypted(&self) -> bool {
        self.has(Flag::Encrypted)
    }

    /// Whether a standard queue accepts a `groupId`.
    pub fn takes_groups(&self) -> bool {
        self.has(Flag::Keys) || self.has(Flag::FairGroups)
    }

    /// The limit that all partitions share.
    pub fn limit(&self) -> Limit {
        Limit {
            rate: self.rate(Setting::RATE, Setting::BURST),
            in_flight_max: self.get(Setting::IN_FLIGHT_MAX),
        }
    }

    pub fn key_limit(&self) -> Limit {
        Limit {
            rate: self.rate(Setting::KEY_RATE, Setting::KEY_BURST),
            in_flight_max: self.get(Setting::KEY_IN_FLIGHT_MAX),
        }
    }

    fn rate(&self, rate: Setting<Rate>, burst: Setting<u32>) -> Option<Rate> {
        Some(self.get(rate)?.with_burst(self.get(burst)))
    }

    /// Whether a receive depends on what other partitions hold, so that it needs a grant.
    pub fn needs_grants(&self) -> bool {
        self.has(Flag::Priorities) || self.limit().is_set()
    }

    /// The entries that record the queue's use, and its exceptions. Creating the queue again does not compare
    /// them.
    pub(crate) fn usage_metadata(&self) -> BTreeMap<String, String> {
        let entry = |flag: Flag| self.settings.metadata.get_key_value(flag.key());
        let entries = [
            Flag::Priorities,
            Flag::Keys,
            Flag::KeepsDeadJobs,
            Flag::InheritedRetention,
            Flag::Costs,
        ]
        .into_iter()
        .filter_map(entry);
        let entries = entries.chain(
            self.settings
                .metadata
                .iter()
                .filter(|(key, _)| is_exception(key) || *key == QUEUE_PAUSE),
        );
        entries.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl QueuePatch {
    pub fn set_limits(&mut self, queue: Limit, per_key: Option<Limit>) {
        self.set(Setting::RATE, queue.rate);
        self.set(Setting::BURST, queue.rate.and_then(|rate| rate.burst));
        self.set(Setting::IN_FLIGHT_MAX, queue.in_flight_max);
        self.set(Setting::KEY_RATE, per_key.and_then(|limit| limit.rate));
        self.set(Setting::KEY_BURST, per_key.and_then(|limit| limit.rate?.burst));
        self.set(
            Setting::KEY_IN_FLIGHT_MAX,
            per_key.and_then(|limit| limit.in_flight_max),
        );
        if per_key.is_some() {
            self.set_flag(Flag::Keys, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A consumer that takes whatever is available, at uneven intervals.
    #[test]
    fn bucket_keeps_its_rate_in_every_span_and_reaches_it() {
        for (count, per_seconds) in [(1, 1), (2, 1), (3, 1), (200, 1), (7, 60), (300_000, 1)] {
            let rate = Rate::new(count, per_seconds);
            let (mut debt, mut now, mut taken) = (0, 0, Vec::new());
            while now < 20 * rate.per_us() {
                let tokens = rate.available(debt);
                assert!(tokens > 0, "{rate:?} has no token after its wait");
                taken.push((now, u64::from(tokens)));
                debt = rate.spend(debt, tokens);
                let pause = rate.wait_us(debt) + now % 7 * rate.per_us() / 200;
                let pause = pause.max(rate.per_us() / 100);
                (now, debt) = (now + pause, debt.saturating_sub(pause));
            }
            for (at, (start, _)) in taken.iter().enumerate() {
                let mut sum = 0;
                for (end, tokens) in &taken[at..] {
                    sum += tokens;
                    assert!(sum * rate.per_us() <= (end - start + rate.per_us()) * u64::from(count));
                }
            }
            assert!(taken.iter().map(|(_, tokens)| tokens).sum::<u64>() >= 19 * u64::from(count));
        }
    }

    /// The time of each token that a consumer takes who comes up to 30 ms late, and sometimes pauses.
    fn deliveries(rate: Rate, pauses: bool) -> Vec<u64> {
        let (mut debt, mut now, mut times) = (0, 0, Vec::new());
        for round in 0_u64.. {
            if now >= 20 * rate.per_us() {
                break;
            }
            let available = rate.available(debt);
            assert!(available > 0, "{rate:?} has no token after its wait");
            let tokens = if pauses && round % 3 == 0 { 1 } else { available };
            times.extend((0..tokens).map(|_| now));
            debt = rate.spend(debt, tokens);
            assert!(debt <= rate.debt_us_max(), "{rate:?}");
            let lull = if pauses && round % 50 == 49 {
                rate.per_us()
            } else {
                0
            };
            let pause = rate.wait_us(debt) + round % 7 * 5_000 + lull;
            (now, debt) = (now + pause, debt.saturating_sub(pause));
        }
        times
    }

    #[test]
    fn without_a_burst_no_period_has_more_than_the_count() {
        for (count, per_seconds) in [(1, 1), (10, 20), (30, 86_400), (25, 1), (200, 1), (5_000, 1)] {
            let rate = Rate::new(count, per_seconds).with_burst(Some(0));
            let count = count as usize;
            for times in [deliveries(rate, false), deliveries(rate, true)] {
                let shortest = times.windows(count + 1).map(|span| span[count] - span[0]).min();
                assert!(shortest > Some(rate.per_us()), "{rate:?}: {shortest:?}");
            }
            assert!(deliveries(rate, false).len() >= 18 * count, "{rate:?}");
        }
    }

    #[test]
    fn burst_is_the_most_that_comes_on_top_of_the_rate() {
        for (count, per_seconds, burst) in [(10, 20, 1), (10, 20, 3), (7, 60, 7), (300, 1, 20)] {
            let rate = Rate::new(count, per_seconds).with_burst(Some(burst));
            assert_eq!(rate.available(0), burst);
            let times = deliveries(rate, true);
            for (first, start) in times.iter().enumerate() {
                for (sum, end) in (1..).zip(&times[first..]) {
                    assert!(sum <= u64::from(burst) + (end - start) * u64::from(count) / rate.per_us());
                }
            }
        }
    }

    #[test]
    fn bursts_have_their_own_entries() {
        let limit = |burst| Limit {
            rate: Some(Rate::new(5, 60).with_burst(Some(burst))),
            in_flight_max: None,
        };
        let mut patch = QueuePatch::default();
        patch.set_limits(limit(0), Some(limit(3)));
        let keys = ["laneway.rate", "laneway.burst", "laneway.keyBurst"];
        assert_eq!(
            keys.map(|key| patch.metadata[key].as_deref()),
            ["5/60", "0", "3"].map(Some)
        );
    }
}
