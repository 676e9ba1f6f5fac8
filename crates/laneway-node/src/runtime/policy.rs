//! Chooses the runtime's mode from its recent load.

use std::time::Duration;

/// The weight of the newest tick in an average.
const WEIGHT: f64 = 0.25;

/// One worker does all tasks while they take less than this share of its time...
const ALONE_MAX: f64 = 0.8;

/// ...and also the syncs while both together take less than this.
const INLINE_MAX: f64 = 0.95;

/// A mode begins again only below this share of its limit, so that a steady load does not flip it.
const HYSTERESIS: f64 = 0.8;

/// A tick this busy counts in full at once, because the worker may be blocked.
const SATURATED: f64 = 0.97;

/// Beside a slower sync the hand-over costs next to nothing, and other tasks should not wait for it.
const INLINE_SYNC_MAX: Duration = Duration::from_millis(1);

/// A load has ended once the tasks have taken less than this share of a core for so long. The log's cache is
/// empty by then.
const QUIET_MAX: f64 = 0.25;
const QUIET_FOR: Duration = Duration::from_secs(15);

/// No other worker can take a task that has yielded on a resting one. So a rest begins only straight from
/// idleness. But Tokio sometimes polls the sockets in between, and a request that arrives just then waits for
/// the rest to end. Rests are therefore short, unless the node is idle and should not wake up for nothing.
const REST_MAX: Duration = Duration::from_millis(10);
const IDLE_REST_MAX: Duration = Duration::from_millis(200);

/// A node is idle if it does not sync, and its tasks take less than this share of a core.
const IDLE_MAX: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mode {
    pub(super) workers: usize,
    /// A worker writes the log when it has no other task.
    pub(super) writes_inline: bool,
    /// How long a spare worker rests at a time.
    pub(super) rest_max: Duration,
}

impl Mode {
    pub(super) fn threaded(workers: usize) -> Self {
        Self {
            workers,
            writes_inline: false,
            rest_max: REST_MAX,
        }
    }
}

/// What happened in one tick.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) elapsed: Duration,
    /// The time that all workers spent on tasks, without writing the log.
    pub(super) busy: Duration,
    /// The log's syncs on any thread, and their duration.
    pub(super) syncs: u64,
    pub(super) syncing: Duration,
    /// A worker was in one write for the whole tick.
    pub(super) is_stuck: bool,
}

#[derive(Debug)]
pub(super) struct Policy {
    cores: usize,
    workers: usize,
    mode: Mode,
    /// Moving averages, in cores.
    busy: f64,
    syncing: f64,
    /// The moving average of one sync, in seconds.
    sync: f64,
    quiet: Duration,
}

impl Policy {
    pub(super) fn new(cores: usize, workers: usize) -> Self {
        Self {
            cores,
            workers,
            mode: Mode::threaded(cores),
            busy: 0.0,
            syncing: 0.0,
            sync: 0.0,
            quiet: Duration::ZERO,
        }
    }

    pub(super) fn next(&mut self, sample: &Sample) -> Mode {
        let average = |old: &mut f64, new: f64| *old += (new - *old) * WEIGHT;
        let busy = sample.busy.div_duration_f64(sample.elapsed);
        average(&mut self.busy, busy);
        if busy > SATURATED {
            self.busy = self.busy.max(busy);
        }
        average(&mut self.syncing, sample.syncing.div_duration_f64(sample.elapsed));
        let syncs = u32::try_from(sample.syncs).unwrap_or(u32::MAX);
        if let Some(each) = sample.syncing.checked_div(syncs) {
            average(&mut self.sync, each.as_secs_f64());
        }
        if sample.is_stuck {
            return Mode::threaded(self.workers);
        }
        let margin = |is_on: bool| if is_on { 1.0 } else { HYSTERESIS };
        let is_alone = self.cores == 1 || self.busy < ALONE_MAX * margin(self.mode.workers == 1);
        self.mode = Mode {
            workers: if is_alone { 1 } else { self.cores },
            writes_inline: is_alone
                && self.busy + self.syncing < INLINE_MAX * margin(self.mode.writes_inline)
                && self.sync < INLINE_SYNC_MAX.as_secs_f64(),
            rest_max: if sample.syncs == 0 && self.busy < IDLE_MAX {
                IDLE_REST_MAX
            } else {
                REST_MAX
            },
        };
        self.mode
    }

    /// Call it after each [`Self::next`]. It is true once for each load, and once after the start.
    pub(super) fn has_load_ended(&mut self, elapsed: Duration) -> bool {
        let before = self.quiet;
        self.quiet = if self.busy < QUIET_MAX {
            before + elapsed
        } else {
            Duration::ZERO
        };
        before < QUIET_FOR && self.quiet >= QUIET_FOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(20);

    const INLINE: Mode = Mode {
        workers: 1,
        writes_inline: true,
        rest_max: REST_MAX,
    };

    fn sample(busy: f64, syncs: u32, sync_us: u64) -> Sample {
        Sample {
            elapsed: TICK,
            busy: TICK.mul_f64(busy),
            syncs: syncs.into(),
            syncing: Duration::from_micros(sync_us) * syncs,
            is_stuck: false,
        }
    }

    fn settle(policy: &mut Policy, sample: &Sample) -> Option<Mode> {
        (0..50).map(|_| policy.next(sample)).last()
    }

    #[test]
    fn mode_follows_the_load_and_the_disk() {
        let mut policy = Policy::new(8, 8);
        for (load, mode) in [
            (sample(0.3, 20, 200), INLINE),
            (sample(0.7, 10, 200), INLINE),
            (sample(0.6, 50, 200), Mode::threaded(1)),
            (sample(0.9, 50, 200), Mode::threaded(8)),
            (sample(0.7, 10, 200), Mode::threaded(8)),
            (sample(0.1, 1, 5_000), Mode::threaded(1)),
            (sample(0.1, 1, 200), INLINE),
        ] {
            assert_eq!(settle(&mut policy, &load), Some(mode), "{load:?}");
        }
    }

    #[test]
    fn one_saturated_tick_brings_back_all_workers() {
        let mut policy = Policy::new(8, 8);
        assert_eq!(settle(&mut policy, &sample(0.1, 0, 0)), Some(INLINE));
        assert_eq!(policy.next(&sample(1.0, 0, 0)), Mode::threaded(8));
    }

    #[test]
    fn only_an_idle_node_takes_long_rests() {
        let mut policy = Policy::new(2, 2);
        for (load, rest_max) in [
            (sample(0.01, 0, 0), IDLE_REST_MAX),
            (sample(0.01, 1, 200), REST_MAX),
            (sample(0.2, 0, 0), REST_MAX),
        ] {
            assert_eq!(settle(&mut policy, &load).unwrap().rest_max, rest_max, "{load:?}");
        }
    }

    #[test]
    fn node_with_one_core_uses_its_spare_worker_only_while_stuck() {
        let mut policy = Policy::new(1, 2);
        let mut load = sample(1.0, 0, 0);
        assert_eq!(settle(&mut policy, &load), Some(Mode::threaded(1)));
        load.is_stuck = true;
        assert_eq!(policy.next(&load), Mode::threaded(2));
    }

    #[test]
    fn each_load_ends_once() {
        let mut policy = Policy::new(2, 2);
        for (busy, ticks, ends) in [
            (0.5, 2_000, 0),
            (0.1, 700, 0),
            (0.5, 10, 0),
            (0.1, 700, 0),
            (0.1, 2_000, 1),
        ] {
            let ended = (0..ticks).filter(|_| {
                policy.next(&sample(busy, 0, 0));
                policy.has_load_ended(TICK)
            });
            assert_eq!(ended.count(), ends);
        }
    }
}
