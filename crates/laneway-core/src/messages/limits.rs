//! The job controls of a queue. They are entries of [`super::Settings::metadata`], because the stored settings cannot gain a field.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Queue, QueuePatch};

const QUEUE_LIMIT: [&str; 2] = ["laneway.rate", "laneway.maxInFlight"];
const KEY_LIMIT: [&str; 2] = ["laneway.keyRate", "laneway.keyMaxInFlight"];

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

    fn parse(text: &str) -> Option<Self> {
        let (count, per_seconds) = text.split_once('/')?;
        let (count, per_seconds) = (count.parse().ok()?, per_seconds.parse().ok()?);
        ((1..=Self::COUNT_MAX).contains(&count) && (1..=Self::PER_SECONDS_MAX).contains(&per_seconds))
            .then_some(Self { count, per_seconds })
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

    fn read(metadata: &BTreeMap<String, String>, [rate, in_flight]: [&str; 2]) -> Self {
        Self {
            rate: metadata.get(rate).and_then(|text| Rate::parse(text)),
            in_flight_max: metadata.get(in_flight).and_then(|text| text.parse().ok()),
        }
    }

    fn write(self, patch: &mut QueuePatch, [rate, in_flight]: [&str; 2]) {
        let text = |rate: Rate| format!("{}/{}", rate.count, rate.per_seconds);
        patch.metadata.extend([
            (rate.to_owned(), self.rate.map(text)),
            (
                in_flight.to_owned(),
                self.in_flight_max.map(|max| max.to_string()),
            ),
        ]);
    }
}

/// A setting that is on or off. Switching one on needs feature level 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    Encrypted,
    DeadLetterOnExpiry,
    /// The queue has had a message with a priority. It stays on.
    Priorities,
    /// The queue has had per-key limits. It stays on, so that lifting them does not break producers that send keys.
    Keys,
}

impl Flag {
    fn name(self) -> &'static str {
        match self {
            Self::Encrypted => "laneway.encrypted",
            Self::DeadLetterOnExpiry => "laneway.deadLetterOnExpiry",
            Self::Priorities => "laneway.priorities",
            Self::Keys => "laneway.keys",
        }
    }
}

impl Queue {
    #[doc(hidden)]
    pub fn has(&self, flag: Flag) -> bool {
        self.settings.metadata.contains_key(flag.name())
    }

    #[doc(hidden)]
    pub fn is_encrypted(&self) -> bool {
        self.has(Flag::Encrypted)
    }

    /// The limit that all partitions share.
    #[doc(hidden)]
    pub fn limit(&self) -> Limit {
        Limit::read(&self.settings.metadata, QUEUE_LIMIT)
    }

    #[doc(hidden)]
    pub fn key_limit(&self) -> Limit {
        Limit::read(&self.settings.metadata, KEY_LIMIT)
    }

    /// Whether a receive depends on what other partitions hold, so that it needs a grant.
    #[doc(hidden)]
    pub fn needs_grants(&self) -> bool {
        self.has(Flag::Priorities) || self.limit().is_set()
    }

    /// The entries that record the queue's use. Creating the queue again does not compare them.
    pub(crate) fn usage_metadata(&self) -> BTreeMap<String, String> {
        let entry = |flag: Flag| self.settings.metadata.get_key_value(flag.name());
        let entries = [Flag::Priorities, Flag::Keys].into_iter().filter_map(entry);
        entries.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl QueuePatch {
    #[doc(hidden)]
    pub fn set_flag(&mut self, flag: Flag, is_on: bool) {
        self.metadata
            .insert(flag.name().to_owned(), is_on.then(|| "true".to_owned()));
    }

    /// `None` if the patch leaves the flag as it is.
    #[doc(hidden)]
    pub fn flag(&self, flag: Flag) -> Option<bool> {
        self.metadata.get(flag.name()).map(Option::is_some)
    }

    /// Setting a limit needs feature level 3.
    #[doc(hidden)]
    pub fn set_limits(&mut self, queue: Limit, per_key: Option<Limit>) {
        queue.write(self, QUEUE_LIMIT);
        per_key.unwrap_or_default().write(self, KEY_LIMIT);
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
