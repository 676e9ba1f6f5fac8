//! A day of figures per queue, sampled in the background and kept in memory.
//!
//! The running node with the lowest number samples the cluster, and the others copy its samples. So the
//! partitions are read once whatever the cluster's size, and the history outlives any one node.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::queues::{Figures, partition_readings};
use super::timeline::{Counter, Point, Timeline};
use super::{Inspector, Kind, Member, Scope};
use crate::background::{Runner, Task};
use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};
use crate::messages::rollups::store::{Window, history_bytes_max};
use crate::messages::{DEFAULT_PROJECT, Error};
use crate::routing::AtNode;
use crate::routing::partial::{counts_are_partial, with_partial_reads};

/// A slow sample is followed by a longer pause, this many times its duration, which bounds the load of
/// sampling.
const PERIOD_PER_DURATION: u32 = 30;
const PERIOD_SECONDS_MIN: u64 = 30;
const PERIOD_SECONDS_MAX: u64 = 300;

const SAMPLES_MAX: usize = 120;

/// Beyond the last hour, the first sample of each such step is kept.
const STEP_US: u64 = 900_000_000;

/// Queues in one sample. Empty queues need no entry.
const QUEUES_MAX: usize = 1_000;

const _: () = assert!(SAMPLES_MAX * QUEUES_MAX * size_of::<(QueueId, Figures)>() < 8_000_000);

/// Any node samples once the newest sample is this many periods old: the lowest one may respond and yet be
/// unable to.
const TAKEOVER_PERIODS: u64 = 3;

const BACKFILL_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A queue's figures at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePoint {
    pub at: WallTime,
    pub figures: Figures,
    /// Partitions were down, so the figures are lower bounds.
    pub partial: bool,
}

/// The cluster at one time. Nodes exchange it, so its fields are fixed.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Sample {
    at: WallTime,
    /// The time until the next sample.
    period_seconds: u64,
    partial: bool,
    /// Of the default project and the realms, which is what a caller who may monitor the cluster sees.
    total: Figures,
    rates: Option<(f64, f64)>,
    /// The queues that are not empty, by id.
    queues: Vec<(QueueId, Figures)>,
    /// Small queues were left out, so one without an entry may not be empty.
    truncated: bool,
}

impl Sample {
    fn set_queues(&mut self, all: impl Iterator<Item = (QueueId, Figures)>) {
        let mut queues: Vec<_> = all
            .filter(|(_, figures)| *figures != Figures::default())
            .collect();
        self.truncated = queues.len() > QUEUES_MAX;
        queues.sort_by_key(|(_, Figures { depth, unsettled })| {
            let is_stuck = unsettled.stuck_lanes > 0;
            Reverse((is_stuck, depth.backlog + depth.in_flight + depth.dead_letters))
        });
        queues.truncate(QUEUES_MAX);
        queues.shrink_to_fit();
        queues.sort_by_key(|(id, _)| *id);
        self.queues = queues;
    }

    fn totals(&self) -> Point {
        Point {
            at: self.at,
            depth: self.total.depth,
            rates: self.rates,
        }
    }

    fn bytes(&self) -> u64 {
        (size_of::<Self>() + size_of_val(&*self.queues)) as u64
    }

    /// The sum over `queues`, unless the sample left one of them out.
    fn point(&self, queues: &[QueueId]) -> Option<QueuePoint> {
        let figures = |queue: &QueueId| match self.queues.binary_search_by_key(queue, |(id, _)| *id) {
            Ok(at) => Some(self.queues[at].1),
            Err(_) => (!self.truncated).then(Figures::default),
        };
        Some(QueuePoint {
            at: self.at,
            figures: Figures::sum(queues.iter().map(figures).collect::<Option<Vec<_>>>()?),
            partial: self.partial,
        })
    }
}

/// The samples, oldest first.
#[derive(Debug)]
pub(super) struct History {
    hour: VecDeque<Arc<Sample>>,
    day: VecDeque<Arc<Sample>>,
    /// For `day`.
    charge: MemoryCharge,
    bytes_max: u64,
}

impl History {
    pub(super) fn new(account: &MemoryAccount) -> Self {
        Self {
            hour: VecDeque::new(),
            day: VecDeque::new(),
            charge: account.charge(MemoryKind::History, 0),
            bytes_max: history_bytes_max(account),
        }
    }

    fn samples(&self, window: Window) -> impl Iterator<Item = &Arc<Sample>> {
        let first = self.hour.front().filter(|_| window == Window::Day);
        let earlier = (self.day.iter()).take_while(move |old| first.is_some_and(|first| old.at < first.at));
        earlier.chain(&self.hour)
    }

    /// The totals of the whole samples, merged with the finer `live` points.
    pub(super) fn timeline(&self, mut live: Vec<Point>) -> Vec<Point> {
        let is_covered = |at: WallTime| {
            let next = live.partition_point(|point| point.at.plus_seconds(PERIOD_SECONDS_MIN / 2) < at);
            live.get(next)
                .is_some_and(|point| point.at <= at.plus_seconds(PERIOD_SECONDS_MIN / 2))
        };
        let samples = self
            .hour
            .iter()
            .filter(|sample| !sample.partial && !is_covered(sample.at));
        let mut points: Vec<_> = samples.map(|sample| sample.totals()).collect();
        points.append(&mut live);
        points.sort_by_key(|point| point.at);
        points
    }

    /// Also drops samples that are not earlier, which exist after the clock was set back.
    fn push(&mut self, sample: Arc<Sample>) {
        let keeps = |old: &Sample, window: Window| old.at < sample.at && window.start(sample.at) <= old.at;
        self.hour.retain(|old| keeps(old, Window::Hour));
        self.day.retain(|old| keeps(old, Window::Day));
        if (self.day.back()).is_none_or(|last| last.at.0 / STEP_US < sample.at.0 / STEP_US) {
            self.day.push_back(Arc::clone(&sample));
        }
        let mut bytes: u64 = self.day.iter().map(|sample| sample.bytes()).sum();
        while bytes > self.bytes_max
            && let Some(oldest) = self.day.pop_front()
        {
            bytes -= oldest.bytes();
        }
        self.charge.resize(bytes);
        if self.hour.len() == SAMPLES_MAX {
            self.hour.pop_front();
        }
        self.hour.push_back(sample);
    }

    /// Adds those of a peer's samples that are older than all of this node's.
    fn prepend(&mut self, mut samples: Vec<Arc<Sample>>) {
        let own = Vec::from_iter(self.samples(Window::Day).cloned());
        samples.retain(|sample| own.first().is_none_or(|first| sample.at < first.at));
        for sample in samples.into_iter().chain(own) {
            self.push(sample);
        }
    }

    fn newest(&self) -> WallTime {
        self.hour.back().map(|sample| sample.at).unwrap_or_default()
    }

    fn is_older_than(&self, periods: u64, now: WallTime) -> bool {
        self.hour.back().is_none_or(|newest| {
            now.0.abs_diff(newest.at.0) / 1_000_000 >= periods.saturating_mul(newest.period_seconds)
        })
    }
}

/// Asks a peer for its counters, and with a time also for its later samples.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadHistory(Option<WallTime>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PeerHistory {
    /// Messages sent and acknowledged through the peer.
    traffic: (u64, u64),
    samples: Vec<Arc<Sample>>,
}

impl Inspector {
    /// The figures of the queue or realm that `scope` names, oldest first, with a point for now.
    pub fn queue_history<'a>(
        &'a self,
        scope: Scope<'a>,
        window: Window,
    ) -> BoxFuture<'a, Result<Vec<QueuePoint>, Error>> {
        Box::pin(async move {
            let members = self.members_of_one(scope).await?;
            let (figures, _) = self.measure(&members, false).await?;
            let now = QueuePoint {
                at: self.now(),
                figures: Figures::sum(figures),
                partial: counts_are_partial(),
            };
            let queues: Vec<_> = members.iter().map(|member| member.id).collect();
            let history = self.history();
            let earlier = history.samples(window).filter(|sample| sample.at < now.at);
            Ok(earlier
                .filter_map(|sample| sample.point(&queues))
                .chain([now])
                .collect())
        })
    }

    /// The totals of the last day's whole samples before a time.
    pub fn timeline_before(&self, end: WallTime) -> Vec<Point> {
        let history = self.history();
        let samples = history
            .samples(Window::Day)
            .filter(|it| !it.partial && it.at < end);
        samples.map(|sample| sample.totals()).collect()
    }

    /// Asks every peer once for its samples. In a rolling restart, some have only just started themselves.
    pub(crate) async fn backfill_history(&self) {
        let mut waiting = Vec::from_iter(self.router.peers.iter().flat_map(|peers| peers.nodes()));
        while !waiting.is_empty() {
            sleep(BACKFILL_INTERVAL).await;
            for peer in self.router.responding_peers() {
                if waiting.contains(&peer)
                    && let Some(response) = self.read_history(peer, Some(WallTime(0))).await
                {
                    self.history().prepend(response.samples);
                    waiting.retain(|node| *node != peer);
                }
            }
        }
    }

    /// Takes or copies samples until the task is aborted.
    pub(crate) async fn keep_history(&self, runner: &Runner) {
        // Turns the counters of this node's own samples into rates.
        let mut rates = Timeline::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            // With an empty catalog, the sample would show no queues.
            if !self.is_sample_due(1) || self.router.require_catalog().await.is_err() {
                continue;
            }
            let lowest_peer = self.router.responding_peers().into_iter().min();
            if let Some(peer) = lowest_peer {
                self.copy_samples(peer).await;
            }
            let is_lowest = lowest_peer.is_none_or(|peer| self.router.local.identity().node < peer);
            if self.is_sample_due(if is_lowest { 1 } else { TAKEOVER_PERIODS }) {
                let (sample, _) = with_partial_reads(Box::pin(self.sample(&mut rates))).await;
                let pushed = sample.map(|sample| self.history().push(Arc::new(sample)));
                runner.record(Task::QueueHistory, pushed);
            }
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    async fn copy_samples(&self, peer: u16) {
        let newest = self.history().newest();
        if let Some(response) = self.read_history(peer, Some(newest)).await {
            let mut history = self.history();
            for sample in response.samples {
                history.push(sample);
            }
        }
    }

    async fn sample(&self, rates: &mut Timeline) -> Result<Sample, Error> {
        let started = Instant::now();
        let members = self.local_members(|_, _, _| true);
        let (figures, backlogs) = self.measure(&members, false).await?;
        let period = started.elapsed() * PERIOD_PER_DURATION;
        let measured = || members.iter().zip(figures.iter().copied());
        let in_total = measured().filter(|(member, _)| member.is_in_total());
        let mut sample = Sample {
            at: self.now(),
            period_seconds: period.as_secs().clamp(PERIOD_SECONDS_MIN, PERIOD_SECONDS_MAX),
            partial: counts_are_partial(),
            total: Figures::sum(in_total.map(|(_, figures)| figures)),
            ..Sample::default()
        };
        sample.set_queues(measured().map(|(member, figures)| (member.id, figures)));
        if !sample.partial {
            let mut readings = partition_readings(&backlogs);
            readings.insert(Counter::Node(self.router.local.identity().node), self.traffic());
            let (peers, mut calls) = (self.router.responding_peers(), Vec::new());
            for peer in &peers {
                calls.push(self.read_history(*peer, None));
            }
            for (response, peer) in join_all(calls).await.into_iter().zip(peers) {
                readings.extend(response.map(|response| (Counter::Node(peer), response.traffic)));
            }
            rates.record(sample.at, sample.total.depth, readings);
            sample.rates = rates.points().last().and_then(|point| point.rates);
        }
        Ok(sample)
    }

    async fn read_history(&self, peer: u16, after: Option<WallTime>) -> Option<PeerHistory> {
        self.router
            .ask_node(peer, PEER_TIMEOUT, &ReadHistory(after))
            .await
            .ok()
    }

    fn is_sample_due(&self, periods: u64) -> bool {
        self.history().is_older_than(periods, self.now())
    }

    fn traffic(&self) -> (u64, u64) {
        let traffic = &self.messages.traffic;
        (traffic.sent.load(Relaxed), traffic.acknowledged.load(Relaxed))
    }

    pub(super) fn now(&self) -> WallTime {
        WallTime(self.router.replicas.clock.wall_us())
    }
}

impl Member {
    /// A dead-letter queue's messages already count as the dead letters of their sources.
    fn is_in_total(&self) -> bool {
        let is_default = self
            .row
            .as_ref()
            .is_some_and(|row| row.project == DEFAULT_PROJECT);
        self.kind != Kind::Message || is_default && !self.is_dead_letter_queue
    }
}

impl AtNode for ReadHistory {
    type Host = Inspector;
    type Answer = PeerHistory;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<PeerHistory, String> {
        let is_wanted = |sample: &&Arc<Sample>| self.0.is_some_and(|after| after < sample.at);
        Ok(PeerHistory {
            traffic: inspector.traffic(),
            samples: inspector
                .history()
                .samples(Window::Day)
                .filter(is_wanted)
                .cloned()
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> WallTime {
        WallTime(0).plus_seconds(second)
    }

    fn history(seconds: impl IntoIterator<Item = u64>) -> History {
        let mut history = History::new(&MemoryAccount::new(1 << 30));
        for second in seconds {
            history.push(Arc::new(Sample {
                at: at(second),
                partial: second == 60,
                ..Sample::default()
            }));
        }
        history
    }

    fn seconds(points: &[Point]) -> Vec<u64> {
        points.iter().map(|point| point.at.0 / 1_000_000).collect()
    }

    #[test]
    fn history_keeps_an_hour_within_its_limit_and_follows_the_clock_back() {
        let kept = |history: History| seconds(&history.timeline(Vec::new()));
        assert_eq!(kept(history([0, 100, 3_700])), [100, 3_700]);
        assert_eq!(kept(history(1_000..2_000)), Vec::from_iter(1_880..2_000));
        assert_eq!(kept(history([0, 100, 200, 90])), [0, 90]);
    }

    #[test]
    fn timeline_prefers_live_points_and_omits_partial_samples() {
        let live = [118, 119].map(|second| Point {
            at: at(second),
            depth: Figures::default().depth,
            rates: None,
        });
        let timeline = history([0, 30, 60, 90, 120, 150]).timeline(live.into());
        assert_eq!(seconds(&timeline), [0, 30, 90, 118, 119, 150]);
    }

    #[test]
    fn queue_that_a_full_sample_left_out_does_not_read_as_empty() {
        let backlog_of_first = |queues: u64| {
            let mut sample = Sample::default();
            sample.set_queues((0..=queues).map(|id| {
                let mut figures = Figures::default();
                figures.depth.backlog = id;
                (QueueId(id), figures)
            }));
            [0, 1, 2].map(|id| Some(sample.point(&[QueueId(id)])?.figures.depth.backlog))
        };
        assert_eq!(backlog_of_first(1_000), [Some(0), Some(1), Some(2)]);
        assert_eq!(backlog_of_first(1_001), [None, None, Some(2)]);
    }
}
