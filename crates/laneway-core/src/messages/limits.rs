//! The job controls of a queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::metadata::{Flag, Setting};
use super::{Queue, QueuePatch};

/// How late a delivery may reach its consumer without crowding the ones after it.
const HEADROOM_US: u64 = 250_000;

/// A token bucket of `count` tokens. Its whole state is a debt: the time until it is full again, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rate {
    pub count: u32,
    pub per_seconds: u32,
}

impl Rate {
    pub const COUNT_MAX: u32 = 1_000_000;
    pub const PER_SECONDS_MAX: u32 = 86_400;

    /// The debt of an empty bucket.
    pub fn per_us(self) -> u64 {
        u64::from(self.per_seconds) * 1_000_000
    }

    /// The time in which one token is refilled.
    pub fn interval_us(self) -> u64 {
        self.cost_us(1)
    }

    pub fn available(self, debt_us: u64) -> u32 {
        let tokens = self.per_us().saturating_sub(debt_us) * u64::from(self.count) / self.per_us();
        u32::try_from(tokens).expect("at most count")
    }

    /// The time until a token is available.
    pub fn wait_us(self, debt_us: u64) -> u64 {
        (debt_us + self.interval_us()).saturating_sub(self.per_us())
    }

    /// The debt after taking `tokens`. A bucket that was nearly full starts to refill a little late.
    pub fn spend(self, debt_us: u64, tokens: u32) -> u64 {
        if tokens == 0 {
            return debt_us;
        }
        let headroom_us = HEADROOM_US.min((self.per_us() - self.interval_us()) / 2);
        debt_us.max(headroom_us) + self.cost_us(tokens)
    }

    fn cost_us(self, tokens: u32) -> u64 {
        (u64::from(tokens) * self.per_us()).div_ceil(u64::from(self.count))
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
    #[doc(hidden)]
    pub fn is_encrypted(&self) -> bool {
        self.has(Flag::Encrypted)
    }

    /// The limit that all partitions share.
    #[doc(hidden)]
    pub fn limit(&self) -> Limit {
        Limit {
            rate: self.get(Setting::RATE),
            in_flight_max: self.get(Setting::IN_FLIGHT_MAX),
        }
    }

    #[doc(hidden)]
    pub fn key_limit(&self) -> Limit {
        Limit {
            rate: self.get(Setting::KEY_RATE),
            in_flight_max: self.get(Setting::KEY_IN_FLIGHT_MAX),
        }
    }

    /// Whether a receive depends on what other partitions hold, so that it needs a grant.
    #[doc(hidden)]
    pub fn needs_grants(&self) -> bool {
        self.has(Flag::Priorities) || self.limit().is_set()
    }

    /// The entries that record the queue's use. Creating the queue again does not compare them.
    pub(crate) fn usage_metadata(&self) -> BTreeMap<String, String> {
        let entry = |flag: Flag| self.settings.metadata.get_key_value(flag.key());
        let entries = [Flag::Priorities, Flag::Keys].into_iter().filter_map(entry);
        entries.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl QueuePatch {
    #[doc(hidden)]
    pub fn set_limits(&mut self, queue: Limit, per_key: Option<Limit>) {
        self.set(Setting::RATE, queue.rate);
        self.set(Setting::IN_FLIGHT_MAX, queue.in_flight_max);
        self.set(Setting::KEY_RATE, per_key.and_then(|limit| limit.rate));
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
            let rate = Rate { count, per_seconds };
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
}
