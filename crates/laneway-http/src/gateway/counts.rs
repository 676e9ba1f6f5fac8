//! Counters of the gateway.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use prometheus_client::metrics::histogram::Histogram;

/// Seconds over which the request rate is taken.
const RATE_SECONDS: u64 = 10;

/// Slots of the ring of seconds; more than [`RATE_SECONDS`], so that the running second never lands on a
/// counted one.
const RING_SLOTS: usize = 16;

const _: () = assert!(RING_SLOTS as u64 > RATE_SECONDS + 1);

/// Status classes that are counted: 2xx to 5xx.
pub(crate) const STATUS_CLASSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];

/// Bucket bounds of request latency, in seconds.
const LATENCY_BOUNDS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
];

/// Counters of the routes that share a label.
#[derive(Debug)]
pub(crate) struct VerbCounts {
    by_class: [AtomicU64; STATUS_CLASSES.len()],
    pub(crate) latency: Histogram,
}

impl Default for VerbCounts {
    fn default() -> Self {
        Self {
            by_class: Default::default(),
            latency: Histogram::new(LATENCY_BOUNDS),
        }
    }
}

impl VerbCounts {
    /// Requests in each of the [`STATUS_CLASSES`].
    pub(crate) fn requests(&self) -> [u64; STATUS_CLASSES.len()] {
        self.by_class
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed))
    }
}

/// Counters of the gateway since its start.
#[derive(Debug)]
pub(crate) struct Counts {
    started: Instant,
    pub(crate) verbs: BTreeMap<&'static str, VerbCounts>,
    /// Per second: its number in the upper half, its count in the lower.
    ring: [AtomicU64; RING_SLOTS],
    pub(crate) connections: AtomicU64,
}

impl Counts {
    pub(crate) fn new(labels: impl Iterator<Item = &'static str>) -> Self {
        Self {
            started: Instant::now(),
            verbs: labels.map(|label| (label, Default::default())).collect(),
            ring: Default::default(),
            connections: AtomicU64::new(0),
        }
    }

    /// Counts one answered request.
    pub(crate) fn record(&self, verb: &str, status: u16, received: Instant) {
        let now = Instant::now();
        let class = usize::from(status / 100)
            .saturating_sub(2)
            .min(STATUS_CLASSES.len() - 1);
        let counts = &self.verbs[verb];
        counts.latency.observe((now - received).as_secs_f64());
        counts.by_class[class].fetch_add(1, Ordering::Relaxed);
        self.tick((now - self.started).as_secs());
    }

    /// All requests.
    pub(crate) fn total(&self) -> u64 {
        self.verbs.values().flat_map(VerbCounts::requests).sum()
    }

    /// Requests per second over the last [`RATE_SECONDS`] full seconds, or since the start if that is
    /// shorter.
    pub(crate) fn rate(&self) -> f64 {
        self.rate_at(self.started.elapsed().as_secs())
    }

    fn tick(&self, second: u64) {
        let slot = &self.ring[usize::try_from(second).unwrap_or(0) % RING_SLOTS];
        let next = |packed: u64| {
            let count = if packed >> 32 == second & 0xffff_ffff {
                packed & 0xffff_ffff
            } else {
                0
            };
            (second & 0xffff_ffff) << 32 | (count + 1).min(0xffff_ffff)
        };
        let _ = slot.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |packed| Some(next(packed)));
    }

    fn rate_at(&self, second: u64) -> f64 {
        let seconds = second.min(RATE_SECONDS);
        if seconds == 0 {
            return 0.0;
        }
        let counted = |packed: u64| {
            let age = second.saturating_sub(packed >> 32);
            if (1..=seconds).contains(&age) {
                packed & 0xffff_ffff
            } else {
                0
            }
        };
        let sum: u64 = self
            .ring
            .iter()
            .map(|slot| counted(slot.load(Ordering::Relaxed)))
            .sum();
        let (sum, seconds) = (
            u32::try_from(sum).unwrap_or(u32::MAX),
            u32::try_from(seconds).unwrap_or(u32::MAX),
        );
        f64::from(sum) / f64::from(seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_the_last_ten_full_seconds() {
        let counts = Counts::new(["pop", "push"].into_iter());
        assert!(counts.rate_at(0).abs() < 1e-9);
        for second in 0..40 {
            for _ in 0..=second {
                counts.tick(second);
            }
        }
        let expected = f64::from((30..40).sum::<u32>()) / 10.0;
        assert!(
            (counts.rate_at(39) - expected).abs() < 1e-9,
            "{}",
            counts.rate_at(39)
        );
        assert!(counts.rate_at(60).abs() < 1e-9);
    }

    #[test]
    fn requests_are_counted_by_verb_and_class() {
        let counts = Counts::new(["pop", "push"].into_iter());
        for status in [200, 204, 404, 503, 100] {
            counts.record("pop", status, Instant::now());
        }
        assert_eq!(counts.verbs["pop"].requests(), [3, 0, 1, 1]);
        assert_eq!(counts.verbs["push"].requests(), [0; 4]);
        assert_eq!(counts.total(), 5);
    }
}
