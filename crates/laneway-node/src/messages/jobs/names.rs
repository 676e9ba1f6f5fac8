//! Figures of the jobs that ended, by queue and name.
//!
//! This is soft state: each node counts in the partitions that it leads, and forgets when it restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::QueueId;
use laneway_core::internal::jobs::JobState;
use laneway_raft::FeatureLevel;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::partition::ends::EndedJob;
use laneway_storage::codec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::records::Response;
use crate::Histogram;
use crate::messages::{Messages, Queue};
use crate::routing::Verb;
use crate::routing::join::join_all;

pub const WINDOW_SECONDS: u64 = 3_600;
const PERIOD_SECONDS: u64 = 300;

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

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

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

type ByName = BTreeMap<String, Tally>;

/// The jobs of one name that this process has counted.
#[derive(Clone, Debug)]
pub struct JobTotals {
    pub queue: Arc<Queue>,
    pub name: String,
    pub counts: [u64; 4],
    pub durations: Histogram,
}

#[derive(Debug, Default)]
struct Series {
    counts: [u64; 4],
    durations: [u64; BOUNDS_MS.len() + 1],
    duration_sum: Duration,
    /// By the second in which each began.
    periods: BTreeMap<u64, Tally>,
}

fn is_recent(period: u64, second: u64) -> bool {
    second < period + WINDOW_SECONDS
}

impl Series {
    fn add(&mut self, outcome: usize, times_us: Option<(u64, u64)>, second: u64) {
        let tally = self.periods.entry(second - second % PERIOD_SECONDS).or_default();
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

fn share(projects: usize) -> usize {
    (NODE_NAMES_MAX / projects.max(1)).clamp(1, PROJECT_NAMES_MAX)
}

#[derive(Debug, Default)]
struct Project(BTreeMap<(QueueId, Box<str>), Series>);

impl Project {
    /// Forgets old periods. An idle name keeps its counters unless its room is needed.
    fn prune(&mut self, needs_room: bool, second: u64) {
        self.0.retain(|_, series| {
            series.periods.retain(|period, _| is_recent(*period, second));
            !(needs_room && series.periods.is_empty())
        });
    }

    fn shrink_to(&mut self, share: usize) {
        let (mut named, mut others) = (0, 0);
        self.0.retain(|(_, name), _| {
            let count = if &**name == OTHER { &mut others } else { &mut named };
            *count += 1;
            *count <= share
        });
    }

    fn add(&mut self, jobs: Vec<EndedJob>, share: usize, second: u64) {
        self.prune(self.0.len() >= share, second);
        for job in jobs {
            let mut key = (job.queue, job.name);
            if self.0.len() >= share && !self.0.contains_key(&key) {
                key.1 = OTHER.into();
            }
            if let Some(outcome) = OUTCOMES.iter().position(|state| *state == job.state)
                && (self.0.len() < 2 * share || self.0.contains_key(&key))
            {
                self.0.entry(key).or_default().add(outcome, job.times_us, second);
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<BTreeMap<String, Project>>);

impl Names {
    fn add(&self, project: &str, jobs: Vec<EndedJob>, second: u64) {
        let mut all = self.0.lock();
        let is_new = !all.contains_key(project);
        if is_new && share(all.len() + 1) < PROJECT_NAMES_MAX {
            all.retain(|_, other| {
                other.prune(true, second);
                !other.0.is_empty()
            });
        }
        let share = share(all.len() + usize::from(is_new));
        if is_new {
            all.values_mut().for_each(|other| other.shrink_to(share));
        }
        all.entry(project.to_owned())
            .or_default()
            .add(jobs, share, second);
    }

    fn of_queue(&self, queue: QueueId, second: u64) -> ByName {
        let mut found = ByName::new();
        let projects = self.0.lock();
        let all = projects.values().flat_map(|project| &project.0);
        for ((_, name), series) in all.filter(|((id, _), _)| *id == queue) {
            for (_, tally) in series
                .periods
                .iter()
                .filter(|(period, _)| is_recent(**period, second))
            {
                found.entry(name.to_string()).or_default().merge(tally);
            }
        }
        found
    }
}

/// Asks a node for its share of a queue's figures. Needs feature level 5.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadNames(QueueId);

#[doc(hidden)]
impl Messages {
    /// The jobs that ended within [`WINDOW_SECONDS`], and the nodes that did not respond.
    pub fn job_names(&self, queue: QueueId) -> Response<'_, (ByName, Vec<u16>)> {
        Box::pin(async move {
            self.router
                .require_level(FeatureLevel::RELEASE_0_5, "the figures of jobs")
                .await?;
            let mut all = self.own_job_names(queue);
            let Some(peers) = &self.router.peers else {
                return Ok((all, Vec::new()));
            };
            let body = ReadNames(queue).to_call();
            let (responding, mut calls) = (self.router.responding_peers(), Vec::new());
            for peer in &responding {
                calls.push(peers.call(*peer, PEER_TIMEOUT, body.clone()));
            }
            let mut missing: Vec<_> = peers.nodes().collect();
            for (response, peer) in join_all(calls).await.into_iter().zip(responding) {
                if let Some(share) = response
                    .ok()
                    .and_then(|bytes| codec::decode::<ByName>(&bytes).ok())
                {
                    missing.retain(|node| *node != peer);
                    for (name, tally) in share {
                        all.entry(name).or_default().merge(&tally);
                    }
                }
            }
            Ok((all, missing))
        })
    }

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
        let mut by_queue = BTreeMap::<_, Vec<_>>::new();
        for job in partition.ends.take_notes() {
            by_queue.entry(job.queue).or_default().push(job);
        }
        for (id, jobs) in by_queue {
            if let Some(queue) = self.catalog(|catalog| catalog.queue(id).cloned()) {
                self.names.add(&queue.project, jobs, self.now().0 / 1_000_000);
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

    fn own_job_names(&self, queue: QueueId) -> ByName {
        self.count_all_ends();
        self.names.of_queue(queue, self.now().0 / 1_000_000)
    }

    pub(crate) async fn send_job_names(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let ReadNames(queue) = codec::decode(body).map_err(|error| error.to_string())?;
        Ok(vec![codec::encode(&self.own_job_names(queue)).into()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(name: usize, ran_us: u64) -> EndedJob {
        EndedJob {
            queue: QueueId(1),
            name: name.to_string().into(),
            state: JobState::Failed,
            times_us: Some((0, ran_us)),
        }
    }

    #[test]
    fn percentiles_are_close_and_cover_an_hour() {
        let names = Names::default();
        names.add("a", (1..=100).map(|ms| ended(0, ms * 1000)).collect(), 0);
        let tally = &names.of_queue(QueueId(1), WINDOW_SECONDS - 1)["0"];
        assert_eq!(tally.counts, [0, 100, 0, 0]);
        for percent in [50, 95] {
            let found = tally.running.percentile(percent).unwrap();
            assert!(
                found.abs_diff(Duration::from_millis(percent)) < found / 8,
                "{found:?}"
            );
        }
        assert!(names.of_queue(QueueId(1), WINDOW_SECONDS).is_empty());
    }

    #[test]
    fn names_beyond_the_limit_count_as_other_until_some_are_idle() {
        let names = Names::default();
        names.add(
            "a",
            (0..PROJECT_NAMES_MAX + 3).map(|name| ended(name, 1)).collect(),
            0,
        );
        let all = names.of_queue(QueueId(1), 0);
        assert_eq!((all.len(), all[OTHER].counts[1]), (PROJECT_NAMES_MAX + 1, 3));
        names.add("a", vec![ended(999, 1)], WINDOW_SECONDS);
        assert!(names.of_queue(QueueId(1), WINDOW_SECONDS).keys().eq(["999"]));
    }

    #[test]
    fn every_project_gets_its_share_of_a_bounded_total() {
        let names = Names::default();
        let fill = |project, second| {
            let queue = QueueId(project);
            let jobs = (0..300).map(|name| EndedJob {
                queue,
                ..ended(name, 1)
            });
            names.add(&project.to_string(), jobs.collect(), second);
            names.of_queue(queue, second).len() - 1
        };
        let shares: Vec<_> = (1..=10).map(|project| fill(project, 0)).collect();
        assert_eq!(shares, [200, 200, 200, 200, 200, 166, 142, 125, 111, 100]);
        assert!((1..=10).all(|project| fill(project, 0) == 100));
        assert_eq!(fill(11, WINDOW_SECONDS), 200, "idle projects have no share");
    }
}
