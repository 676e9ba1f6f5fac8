//! Counts the jobs that end and the attempts that fail, by queue and name, in the partitions that this node
//! leads. The totals are for the metrics, and what is new goes to the rollups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::QueueId;
use laneway_core::messages::jobs::JobState;
use laneway_core::time::WallTime;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::partition::ends::{EndedJob, FailedAttempt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::failures::Failures;
use crate::Histogram;
use crate::messages::{Messages, Queue};

/// After this time without a count, a name may lose its place.
const IDLE_SECONDS: u64 = 3_600;

/// The outcomes that are counted, in the order of [`Tally::counts`].
pub const OUTCOMES: [JobState; 4] = [
    JobState::Succeeded,
    JobState::Failed,
    JobState::Cancelled,
    JobState::Skipped,
];

/// Senders choose the names, so those beyond a project's share count as [`OTHER`] of their queue, and beyond
/// twice the share not at all.
const PROJECT_NAMES_MAX: usize = 200;
/// Divided evenly among the projects.
const NODE_NAMES_MAX: usize = 1_000;
const OTHER: &str = "other";

const BOUNDS_MS: [u64; 12] = [
    5, 25, 100, 250, 1_000, 2_500, 10_000, 30_000, 120_000, 600_000, 1_800_000, 7_200_000,
];

/// How often each time occurred, in microseconds rounded to three leading bits. Nodes exchange it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Times(BTreeMap<u64, u64>);

impl Times {
    fn add(&mut self, us: u64) {
        let shift = us.checked_ilog2().unwrap_or(0).saturating_sub(2).max(6);
        *self
            .0
            .entry((us >> shift << shift) + (1 << shift) / 2)
            .or_default() += 1;
    }

    fn merge(&mut self, other: &Self) {
        for (us, count) in &other.0 {
            *self.0.entry(*us).or_default() += count;
        }
    }

    /// `None` if there are no times.
    pub fn percentile(&self, percent: u64) -> Option<Duration> {
        let (rank, mut seen) = ((self.0.values().sum::<u64>() * percent).div_ceil(100), 0);
        let reached = self.0.iter().find(|(_, count)| {
            seen += **count;
            seen >= rank
        });
        reached.map(|(us, _)| Duration::from_micros(*us))
    }
}

/// The jobs of one name that ended in some span of time. Nodes exchange it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    pub counts: [u64; 4],
    pub waiting: Times,
    pub running: Times,
}

impl Tally {
    fn merge(&mut self, other: &Self) {
        self.counts
            .iter_mut()
            .zip(other.counts)
            .for_each(|(count, more)| *count += more);
        self.waiting.merge(&other.waiting);
        self.running.merge(&other.running);
    }
}

/// What the jobs of one name did in some span of time. Nodes exchange it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NameCounts {
    pub ended: Tally,
    pub failures: Failures,
}

impl NameCounts {
    pub(crate) fn merge(&mut self, other: Self) {
        self.ended.merge(&other.ended);
        self.failures.merge(other.failures);
    }
}

/// The jobs of one name that this process has counted.
#[derive(Clone, Debug)]
pub struct JobTotals {
    pub queue: Arc<Queue>,
    pub name: String,
    pub counts: [u64; 4],
    pub failed_attempts: u64,
    pub durations: Histogram,
}

#[derive(Debug, Default)]
struct Series {
    counts: [u64; 4],
    failed_attempts: u64,
    durations: [u64; BOUNDS_MS.len() + 1],
    duration_sum: Duration,
    counted: WallTime,
    /// What the rollups do not have yet.
    new: Option<NameCounts>,
}

impl Series {
    fn add(&mut self, outcome: usize, times_us: Option<(u64, u64)>) {
        let tally = &mut self.new.get_or_insert_default().ended;
        tally.counts[outcome] += 1;
        self.counts[outcome] += 1;
        if let Some((waited, ran)) = times_us {
            tally.waiting.add(waited);
            tally.running.add(ran);
            self.durations[BOUNDS_MS.partition_point(|ms| ms * 1000 < ran)] += 1;
            self.duration_sum += Duration::from_micros(ran);
        }
    }
}

/// What happened in one queue.
#[derive(Default)]
struct Notes {
    ended: Vec<EndedJob>,
    failed: Vec<FailedAttempt>,
}

fn share(projects: usize) -> usize {
    (NODE_NAMES_MAX / projects.max(1)).clamp(1, PROJECT_NAMES_MAX)
}

#[derive(Debug, Default)]
struct Project(BTreeMap<(QueueId, Box<str>), Series>);

impl Project {
    fn drop_idle(&mut self, now: WallTime) {
        self.0
            .retain(|_, series| now < series.counted.plus_seconds(IDLE_SECONDS));
    }

    fn shrink_to(&mut self, share: usize) {
        let (mut named, mut others) = (0, 0);
        self.0.retain(|(_, name), _| {
            let count = if &**name == OTHER { &mut others } else { &mut named };
            *count += 1;
            *count <= share
        });
    }

    fn add(&mut self, notes: Notes, share: usize, now: WallTime) {
        if self.0.len() >= share {
            self.drop_idle(now);
        }
        for job in notes.ended {
            if let Some(outcome) = OUTCOMES.iter().position(|state| *state == job.state)
                && let Some(series) = self.series((job.queue, job.name), share, now)
            {
                series.add(outcome, job.times_us);
            }
        }
        for attempt in notes.failed {
            if let Some(series) = self.series((attempt.queue, attempt.name), share, now) {
                series.failed_attempts += 1;
                let failures = &mut series.new.get_or_insert_default().failures;
                failures.add(attempt.error.as_deref(), now);
            }
        }
    }

    fn series(&mut self, mut key: (QueueId, Box<str>), share: usize, now: WallTime) -> Option<&mut Series> {
        if self.0.len() >= share && !self.0.contains_key(&key) {
            key.1 = OTHER.into();
        }
        if self.0.len() >= 2 * share && !self.0.contains_key(&key) {
            return None;
        }
        let series = self.0.entry(key).or_default();
        series.counted = now;
        Some(series)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<BTreeMap<String, Project>>);

impl Names {
    fn add(&self, project: &str, notes: Notes, now: WallTime) {
        let mut all = self.0.lock();
        let is_new = !all.contains_key(project);
        if is_new && share(all.len() + 1) < PROJECT_NAMES_MAX {
            all.retain(|_, other| {
                other.drop_idle(now);
                !other.0.is_empty()
            });
        }
        let share = share(all.len() + usize::from(is_new));
        if is_new {
            all.values_mut().for_each(|other| other.shrink_to(share));
        }
        all.entry(project.to_owned()).or_default().add(notes, share, now);
    }

    fn take_new(&self) -> Vec<(QueueId, String, NameCounts)> {
        let mut projects = self.0.lock();
        let all = projects.values_mut().flat_map(|project| &mut project.0);
        all.filter_map(|((queue, name), series)| series.new.take().map(|new| (*queue, name.to_string(), new)))
            .collect()
    }
}

impl Messages {
    /// Of the queues that still exist.
    pub fn job_totals(&self) -> Vec<JobTotals> {
        self.count_all_ends();
        let bounds = BOUNDS_MS.map(|ms| Duration::from_millis(ms).as_secs_f64());
        let projects = self.names.0.lock();
        let all = projects.values().flat_map(|project| &project.0);
        let totals = all.filter_map(|((queue, name), series)| {
            Some(JobTotals {
                queue: self.catalog(|catalog| catalog.queue(*queue).cloned())?,
                name: name.to_string(),
                counts: series.counts,
                failed_attempts: series.failed_attempts,
                durations: Histogram {
                    bounds: bounds.into(),
                    counts: series.durations.into(),
                    sum: series.duration_sum.as_secs_f64(),
                },
            })
        });
        totals.collect()
    }
}

impl Messages {
    pub(crate) fn count_ends(&self, partition: &PartitionHandle) {
        let mut by_queue = BTreeMap::<_, Notes>::new();
        for job in partition.ends.take_notes() {
            by_queue.entry(job.queue).or_default().ended.push(job);
        }
        for attempt in partition.ends.take_failures() {
            by_queue.entry(attempt.queue).or_default().failed.push(attempt);
        }
        for (id, notes) in by_queue {
            if let Some(queue) = self.catalog(|catalog| catalog.queue(id).cloned()) {
                self.names.add(&queue.project, notes, self.now());
            }
        }
    }

    fn count_all_ends(&self) {
        for partition in self
            .router
            .partition_ids()
            .filter_map(|id| self.replicas.partition(id))
        {
            self.count_ends(partition);
        }
    }

    pub(crate) fn take_name_counts(&self) -> Vec<(QueueId, String, NameCounts)> {
        self.count_all_ends();
        self.names.take_new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends a job for each name and time, in the project's one queue. Returns the counts by name.
    fn end(
        names: &Names,
        project: u64,
        second: u64,
        jobs: impl IntoIterator<Item = (usize, u64)>,
    ) -> BTreeMap<String, Tally> {
        let mut notes = Notes::default();
        notes
            .ended
            .extend(jobs.into_iter().map(|(name, ran_us)| EndedJob {
                queue: QueueId(project),
                name: name.to_string().into(),
                state: JobState::Failed,
                times_us: Some((0, ran_us)),
            }));
        names.add(&project.to_string(), notes, WallTime(0).plus_seconds(second));
        let new = names.take_new().into_iter();
        new.map(|(_, name, counts)| (name, counts.ended)).collect()
    }

    #[test]
    fn percentiles_are_close_and_counts_are_taken_once() {
        let names = Names::default();
        let tally = &end(&names, 1, 0, (1..=100).map(|ms| (0, ms * 1000)))["0"];
        assert_eq!(tally.counts, [0, 100, 0, 0]);
        for percent in [50, 95] {
            let found = tally.running.percentile(percent).unwrap();
            assert!(
                found.abs_diff(Duration::from_millis(percent)) < found / 8,
                "{found:?}"
            );
        }
        assert!(names.take_new().is_empty());
    }

    #[test]
    fn names_beyond_the_limit_count_as_other_until_some_are_idle() {
        let names = Names::default();
        let all = end(&names, 1, 0, (0..PROJECT_NAMES_MAX + 3).map(|name| (name, 1)));
        assert_eq!((all.len(), all[OTHER].counts[1]), (PROJECT_NAMES_MAX + 1, 3));
        assert!(end(&names, 1, IDLE_SECONDS, [(999, 1)]).keys().eq(["999"]));
    }

    #[test]
    fn every_project_gets_its_share_of_a_bounded_total() {
        let names = Names::default();
        let fill = |project, second| end(&names, project, second, (0..300).map(|name| (name, 1))).len() - 1;
        let shares: Vec<_> = (1..=10).map(|project| fill(project, 0)).collect();
        assert_eq!(shares, [200, 200, 200, 200, 200, 166, 142, 125, 111, 100]);
        assert!((1..=10).all(|project| fill(project, 0) == 100));
        assert_eq!(fill(11, IDLE_SECONDS), 200, "idle projects have no share");
    }
}
