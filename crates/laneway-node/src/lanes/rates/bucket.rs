//! One group's token bucket. Times are microseconds on the leader's monotonic clock.

use std::collections::BTreeMap;

use laneway_core::messages::limits::Rate;
use serde::{Deserialize, Serialize};

/// A reservation ends after this long, so that a stalled pop or a dead gateway does not hold up the others.
const RESERVATION_US: u64 = 1_000_000;

/// A refused pop asks again within these bounds. The lower one lets tokens add up to batches, and the upper
/// one is how soon it notices another rate.
const RETRY_US_MIN: u64 = 10_000;
const RETRY_US_MAX: u64 = 1_000_000;

const RECENT_US: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Bucket {
    rate: Rate,
    /// When the bucket is full again.
    full_at: u64,
    reservations: BTreeMap<u64, Reservation>,
    throttled_us: u64,
    /// The end of the time that `throttled_us` covers.
    throttled_until: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Reservation {
    tokens: u32,
    at: u64,
    /// The pop wanted more.
    is_capped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Decision {
    Granted(u32),
    Refused { retry_us: u64 },
}

/// How much a rate has held pops back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Throttling {
    pub(super) is_recent: bool,
    pub(super) total_us: u64,
}

impl Bucket {
    /// A full bucket, or one that was empty at the given time.
    pub(super) fn new(rate: Rate, empty_at: Option<u64>) -> Self {
        Self {
            rate,
            full_at: empty_at.map_or(0, |at| at + rate.debt_us_max()),
            reservations: BTreeMap::new(),
            throttled_us: 0,
            throttled_until: None,
        }
    }

    /// Spent tokens stay spent, up to the new bucket's size, so that changing a rate does not allow a burst.
    pub(super) fn set_rate(&mut self, rate: Rate, now: u64) {
        let spent = self.rate.available(0) - self.rate.available(self.debt(now));
        (self.rate, self.full_at) = (rate, now + rate.spend(0, spent.min(rate.available(0))));
    }

    /// Reserves up to `wanted` tokens, and leaves equal shares for the `others` that wait.
    pub(crate) fn reserve(&mut self, id: u64, wanted: u32, others: u32, now: u64) -> Decision {
        self.reservations
            .retain(|held, reservation| *held != id && now < reservation.at + RESERVATION_US);
        let reserved = self.reservations.values().map(|held| held.tokens);
        let debt = self.rate.spend(self.debt(now), reserved.sum());
        let tokens = wanted.min(self.rate.available(debt).div_ceil(others.saturating_add(1)));
        if tokens == 0 {
            return self.refuse(now);
        }
        let reservation = Reservation {
            tokens,
            at: now,
            is_capped: tokens < wanted,
        };
        self.reservations.insert(id, reservation);
        Decision::Granted(tokens)
    }

    /// Ends a reservation, and spends all of `tokens` or none. The reservation need not exist any more.
    pub(super) fn spend(&mut self, id: u64, tokens: u32, now: u64) -> Decision {
        let held = self.reservations.remove(&id);
        if tokens > self.rate.available(self.debt(now)) {
            return self.refuse(now);
        }
        self.full_at = now + self.rate.spend(self.debt(now), tokens);
        if let Some(held) = held.filter(|held| held.is_capped && held.tokens == tokens) {
            self.count_throttled(held.at, now);
        }
        Decision::Granted(tokens)
    }

    pub(super) fn throttling(&self, now: u64) -> Throttling {
        Throttling {
            is_recent: self.throttled_until.is_some_and(|until| now < until + RECENT_US),
            total_us: self.throttled_us,
        }
    }

    fn debt(&self, now: u64) -> u64 {
        self.full_at.saturating_sub(now)
    }

    fn refuse(&mut self, now: u64) -> Decision {
        // Reserved tokens may come back unused, so they do not lengthen the wait.
        let retry_us = self
            .rate
            .wait_us(self.debt(now))
            .clamp(RETRY_US_MIN, RETRY_US_MAX);
        self.count_throttled(now, now + retry_us);
        Decision::Refused { retry_us }
    }

    /// Time in which several pops were held back counts once.
    fn count_throttled(&mut self, from: u64, to: u64) {
        let counted = self.throttled_until.unwrap_or(0);
        self.throttled_us += to.saturating_sub(from.max(counted));
        self.throttled_until = Some(to.max(counted));
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::Decision::{Granted, Refused};
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn rate(count: u32, per_seconds: u32) -> Rate {
        Rate::new(count, per_seconds)
    }

    #[test]
    fn unused_and_abandoned_reservations_cost_nothing() {
        let mut bucket = Bucket::new(rate(10, 3600), None);
        assert_eq!(bucket.reserve(1, 99, 0, 0), Granted(10));
        assert!(matches!(bucket.reserve(2, 1, 0, 0), Refused { .. }));
        bucket.spend(1, 0, 0);
        assert_eq!(bucket.reserve(2, 99, 0, 0), Granted(10));
        assert_eq!(bucket.reserve(3, 99, 1, SECOND), Granted(5));
    }

    #[test]
    fn late_claim_is_refused_once_its_tokens_went_to_another() {
        let mut bucket = Bucket::new(rate(10, 3600), None);
        assert_eq!(bucket.reserve(1, 10, 0, 0), Granted(10));
        assert_eq!(bucket.reserve(2, 10, 0, 2 * SECOND), Granted(10));
        assert_eq!(bucket.spend(2, 10, 2 * SECOND), Granted(10));
        assert!(matches!(bucket.spend(1, 10, 3 * SECOND), Refused { .. }));
        // A late refund adds nothing either.
        bucket.spend(1, 0, 3 * SECOND);
        assert!(matches!(bucket.reserve(3, 1, 0, 3 * SECOND), Refused { .. }));
    }

    #[test]
    fn another_rate_keeps_what_was_spent() {
        let mut bucket = Bucket::new(rate(10, 3600), Some(0));
        bucket.set_rate(rate(30, 3600), 0);
        assert_eq!(bucket.reserve(1, 99, 0, SECOND), Granted(20));
    }

    #[test]
    fn overlapping_waits_count_once() {
        let mut bucket = Bucket::new(rate(1, 3600), Some(0));
        assert_eq!(bucket.throttling(0), Throttling::default());
        for at in [0, 0, SECOND / 2] {
            assert_eq!(bucket.reserve(1, 1, 0, at), Refused { retry_us: SECOND });
        }
        let seen = [2, 3].map(|at| bucket.throttling(at * SECOND));
        assert_eq!(seen.map(|seen| seen.is_recent), [true, false]);
        assert_eq!(seen[1].total_us, SECOND * 3 / 2);
    }

    fn simulated_seconds() -> u64 {
        laneway_rig::cases(10, 60)
    }

    /// Runs 20 consumers, and returns their deliveries as (time, messages).
    fn simulate(rate: Rate, batch: u32, lane: u32, claim_us_max: u64, failovers: bool) -> Vec<(u64, u32)> {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut bucket, mut deliveries) = (Bucket::new(rate, None), Vec::new());
        let mut consumers = [(0, None); 20];
        let end = simulated_seconds() * SECOND;
        loop {
            let others = consumers.iter().filter(|(_, held)| held.is_none()).count();
            let others = u32::try_from(others.saturating_sub(1)).unwrap();
            let (id, (next, held)) = (0..).zip(&mut consumers).min_by_key(|(_, due)| due.0).unwrap();
            let now = *next;
            if now > end {
                return deliveries;
            }
            if failovers && rng.random_ratio(1, 5_000) {
                bucket = Bucket::new(rate, Some(now));
            }
            match held.take() {
                Some(tokens) if bucket.spend(id, tokens, now) == Granted(tokens) => {
                    deliveries.push((now, tokens))
                }
                _ => match bucket.reserve(id, batch, others, now) {
                    Granted(tokens) => {
                        (*next, *held) = (now + rng.random_range(1..claim_us_max), Some(tokens.min(lane)));
                    }
                    Refused { retry_us } => *next = now + retry_us,
                },
            }
        }
    }

    #[test]
    fn rate_is_reached_and_never_exceeded() {
        for (count, batch, lane) in [
            (1, 1, 1),
            (3, 10, 10),
            (200, 1, 1),
            (200, 1000, 1),
            (5000, 100, 100),
        ] {
            for (claim_us_max, failovers) in [(20_000, false), (20_000, true), (3 * SECOND, true)] {
                let deliveries = simulate(rate(count, 1), batch, lane, claim_us_max, failovers);
                // A span holds too many if and only if this leaky bucket overflows.
                let (mut level, mut last, count) = (0_u64, 0, u64::from(count));
                for &(at, messages) in &deliveries {
                    level = level.saturating_sub((at - last) * count) + u64::from(messages) * SECOND;
                    assert!(level <= count * SECOND, "{count}/s, batch {batch}, at {at}");
                    last = at;
                }
                let total: u64 = deliveries.iter().map(|(_, messages)| u64::from(*messages)).sum();
                assert!(
                    failovers || total >= count * simulated_seconds() * 9 / 10,
                    "{total} at {count}/s, batch {batch}"
                );
            }
        }
    }
}
