//! Sets a leader's pipeline *depth*: how many entries may be in flight (proposed but not applied), and how
//! soon one may follow another.
//!
//! Overlapping entries hides network and disk latency, but each costs CPU on every replica. The shortest
//! recent commit measures that latency, and the average's excess over it shows how busy the nodes are.

use std::time::Duration;

use tokio::time::Instant;

/// Commits that can be faster than this are not overlapped.
const SHORTEST_MIN: Duration = Duration::from_millis(1);

/// The shortest commit time is remembered for one to two such periods.
const PERIOD: Duration = Duration::from_secs(10);

/// The limit on one group's entries in flight.
#[derive(Debug)]
pub(crate) struct Depth {
    max: usize,
    is_adaptive: bool,
    /// `None` before the first commit.
    times: Option<CommitTimes>,
}

#[derive(Debug)]
struct CommitTimes {
    average: Duration,
    /// In the previous period and in the current one.
    shortest: [Duration; 2],
    period_start: Instant,
}

impl Depth {
    /// Up to `max` entries, each as soon as it has a request.
    pub(crate) fn fixed(max: usize) -> Self {
        Self {
            max,
            is_adaptive: false,
            times: None,
        }
    }

    /// Up to `max` entries, as far as the commit time calls for them.
    pub(crate) fn adaptive(max: usize) -> Self {
        Self {
            is_adaptive: true,
            ..Self::fixed(max)
        }
    }

    pub(super) fn record_commit(&mut self, proposed_at: Instant, now: Instant) {
        let took = now - proposed_at;
        let times = self.times.get_or_insert(CommitTimes {
            average: took,
            shortest: [took; 2],
            period_start: now,
        });
        if now >= times.period_start + PERIOD {
            times.shortest = [times.shortest[1], took];
            times.period_start = now;
        }
        times.shortest[1] = times.shortest[1].min(took);
        times.average = (times.average * 7 + took) / 8;
    }

    /// The minimum delay after the newest of `in_flight` entries. `None` if the next must wait for a commit.
    ///
    /// Without it, the start of a burst would fill the pipeline with tiny entries, and the rest would wait.
    pub(super) fn gap(&self, in_flight: usize) -> Option<Duration> {
        if in_flight >= self.max {
            return None;
        }
        if !self.is_adaptive {
            return Some(Duration::ZERO);
        }
        let times = self.times.as_ref()?;
        let shortest = times.shortest[0].min(times.shortest[1]);
        let queueing = times.average.saturating_sub(shortest);
        let share = shortest / u32::try_from(self.max).ok()?;
        // On busier nodes, further entries add more latency than they hide.
        (shortest >= SHORTEST_MIN && queueing < shortest / 3).then_some(share + queueing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn us(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// A depth of up to 4 after these commits, given as (count, µs each).
    fn after(commits: &[(u32, u64)]) -> Depth {
        let (mut depth, mut now) = (Depth::adaptive(4), Instant::now());
        for &(count, micros) in commits {
            for _ in 0..count {
                depth.record_commit(now, now + us(micros));
                now += us(micros);
            }
        }
        depth
    }

    #[test]
    fn entries_are_spread_over_a_slow_round_trip() {
        let depth = after(&[(10, 4_000)]);
        assert_eq!(depth.gap(3), Some(us(1_000)));
        assert_eq!(depth.gap(4), None);
    }

    #[test]
    fn fast_or_unknown_commits_are_not_overlapped() {
        assert_eq!(after(&[]).gap(1), None);
        assert_eq!(after(&[(10, 900)]).gap(1), None);
        assert_eq!(after(&[(1, 900), (100, 1_500)]).gap(1), None);
    }

    #[test]
    fn busy_nodes_get_fewer_entries() {
        let gap = after(&[(1, 4_000), (200, 5_000)]).gap(1).unwrap();
        assert!((us(1_990)..=us(2_000)).contains(&gap), "{gap:?}");
        assert_eq!(after(&[(1, 4_000), (200, 5_500)]).gap(1), None);
    }

    #[test]
    fn network_that_became_slower_is_noticed() {
        assert_eq!(after(&[(1, 500), (3_000, 4_000)]).gap(1), None);
        assert_eq!(after(&[(1, 500), (6_000, 4_000)]).gap(1), Some(us(1_000)));
    }
}
