//! Runs the schedules while this node leads the catalog. Each has its own task, so one that fails delays no
//! other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::registry::tables::SCHEDULES;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::delivery::Target;
use super::progress::Progress;
use super::{Missed, Schedules, Stored, Timing, wall_time};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::background::{Runner, Task, report_request_error};
use crate::pacing::POLL;

/// A longer delay is an outage, after which `missed` applies. A shorter one, such as a failover, skips no
/// run.
const LATE_SECONDS_MAX: u64 = 10;

/// A schedule waits for a clock that was set back by less than this, because starting over can repeat runs.
const SET_BACK_SECONDS_MAX: u64 = 900;

const MISSED_RUNS_MAX: usize = 1_000;

/// Tasks sleep on the monotonic clock. They are woken when the wall clock has moved this far against it.
const CLOCK_DRIFT_US_MAX: u128 = 100_000;

/// How long a schedule's content can stay without the encryption that it should have.
const SLEEP_MAX: Duration = Duration::from_secs(600);

/// The pause between attempts grows to this, or to the next constant times the number of failing schedules.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const BACKOFF_PER_FAILING: Duration = Duration::from_millis(10);

/// Errors that a failover causes are reported only from this attempt on.
const ATTEMPTS_BEFORE_REPORT: u32 = 4;

const ERROR_BYTES_MAX: usize = 300;

impl Schedules {
    /// Runs until the task is aborted.
    pub(crate) async fn run(self, runner: Runner) {
        // The start of a node without peers ends an outage, however short that was.
        let serving_since = match self.lanes.router.peers {
            Some(_) => 0,
            None => self.now_seconds(),
        };
        // A task stops when its sender is dropped. Aborting it could leave a transaction prepared.
        let (mut wakers, mut tasks) = (BTreeMap::<u128, watch::Sender<()>>::new(), JoinSet::new());
        let (mut seen, mut synced) = (None, (self.now(), Instant::now()));
        let mut leadership = Leadership::default();
        loop {
            runner.tick(POLL).await;
            while tasks.try_join_next().is_some() {}
            let term = self.leading_term();
            if term != leadership.term {
                (wakers, seen) = (BTreeMap::new(), None);
                leadership = Leadership {
                    term,
                    began: self.lanes.router.peers.is_some().then(|| self.now()),
                    serving_since,
                };
            }
            if term.is_none() {
                continue;
            }
            let revision = self.registry.revision(SCHEDULES);
            let mut changed = seen.and_then(|seen| self.registry.changes(SCHEDULES, seen, revision));
            seen = Some(revision);
            let expected_us = u128::from(synced.0.0) + synced.1.elapsed().as_micros();
            if expected_us.abs_diff(self.now().0.into()) > CLOCK_DRIFT_US_MAX {
                (changed, synced) = (None, (self.now(), Instant::now()));
            }
            let keys: BTreeSet<u128> = match changed {
                Some(keys) => keys.into_iter().collect(),
                None => {
                    let stored = self.registry.entries(SCHEDULES).into_iter().map(|(key, _)| key);
                    stored.chain(wakers.keys().copied()).collect()
                }
            };
            for key in keys {
                if self.registry.get(SCHEDULES, key).is_none() {
                    wakers.remove(&key);
                } else if wakers.get(&key).is_none_or(|waker| waker.send(()).is_err()) {
                    let (waker, woken) = watch::channel(());
                    wakers.insert(key, waker);
                    let schedules = self.clone();
                    let start = move || Driver::new(schedules.clone(), key, leadership).run(woken.clone());
                    tasks.spawn(runner.supervise(Task::Schedules, start));
                }
            }
        }
    }

    /// The catalog's term, if this node believes that it leads.
    fn leading_term(&self) -> Option<u64> {
        let leadership = self.lanes.replicas.group(PartitionId::CATALOG)?.leadership();
        leadership.is_self.then_some(leadership.term)
    }

    fn check_clock(&self) -> Result<(), RequestError> {
        if self.lanes.replicas.clock.is_settled() {
            return Ok(());
        }
        let message = "the clocks of the nodes have not been compared, or disagree";
        Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            message,
        ))
    }

    /// Starts a schedule over from now. It takes a new id, because queues drop a run that is not later than
    /// the last one with the same id.
    async fn restart(&self, key: u128, stored: Stored, revision: u64) -> Result<(), RequestError> {
        let (now, compared_us) = (self.now(), self.lanes.replicas.clock.compared_us());
        // A step of this node's clock may yet be outvoted.
        if compared_us.saturating_sub(now.0) > 1_000_000 {
            return Ok(());
        }
        let restarted = Stored {
            id: rand::random(),
            created: stored.created.min(now),
            updated: now,
            since: now.0 / 1_000_000,
            ..stored
        };
        if self.write(key, Some(restarted.encode().into()), revision).await? {
            tracing::warn!(
                schedule = restarted.name,
                "the clock was set back: the schedule starts over"
            );
        }
        Ok(())
    }

    /// `None` if it must be read again.
    async fn load_progress(&self, stored: &Stored) -> Result<Option<Progress>, RequestError> {
        let mut progress = Some(self.read_progress(stored.id).await?);
        // A push that expects no progress would succeed a second time once the schedule is deleted.
        if let Some(absent) =
            progress.take_if(|progress| progress.version == 0 && stored.definition.lane.is_some())
        {
            progress = self.write_progress(stored.id, absent, None).await?;
        }
        // Progress is deleted after its definition. Without this, a deposed leader could start a deleted
        // schedule over.
        self.registry.sync(SCHEDULES).await?;
        Ok(progress)
    }

    /// Waits until this node has every definition that was committed before `second` began. All runs of a
    /// second share one read.
    async fn confirm(&self, second: u64) -> Result<(), RequestError> {
        let mut confirmed = self.confirmed.lock().await;
        // A time that is still ahead was noted by a wrong clock.
        if !(second..=self.now_seconds()).contains(&*confirmed) {
            let began = self.now_seconds();
            self.registry.sync(SCHEDULES).await?;
            *confirmed = began;
        }
        Ok(())
    }
}

/// Whether the schedule would skip runs because the clock was set back. One whose only run in that time has
/// been sent waits instead, so that a nightly job does not run twice.
fn is_ahead_of_clock(stored: &Stored, progress: &Progress, timing: &Timing, now: WallTime) -> bool {
    let limit = now.0 / 1_000_000 + SET_BACK_SECONDS_MAX;
    let is_skipped = |run| run <= progress.through && Some(run) != progress.last_run;
    stored.since > limit || progress.through > limit && timing.next(limit).is_some_and(is_skipped)
}

/// One period in which this node leads the catalog.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Leadership {
    term: Option<u64>,
    /// `None` if there is no other node that could have led before.
    began: Option<WallTime>,
    /// A run that was due before this second has been missed.
    serving_since: u64,
}

impl Leadership {
    /// Whether the run at second `run` fell into an outage.
    fn has_missed(self, run: u64, now: u64) -> bool {
        // A start that is still ahead was noted by a wrong clock.
        (run + 1..=now).contains(&self.serving_since) || now - run > LATE_SECONDS_MAX
    }
}

/// Runs one schedule.
pub(super) struct Driver {
    schedules: Schedules,
    key: u128,
    leadership: Leadership,
    /// The queue to which a former leader that has stalled may still send a run. It must go on recognizing
    /// the repeat.
    inherited_queue: Option<String>,
    /// The definition in use, and the revision of its entry.
    current: Option<(Stored, u64)>,
    /// `None` if it must be read.
    progress: Option<Progress>,
    /// Attempts that have failed in a row.
    failures: u32,
    is_failing: bool,
}

impl Driver {
    pub(super) fn new(schedules: Schedules, key: u128, leadership: Leadership) -> Self {
        Self {
            schedules,
            key,
            leadership,
            inherited_queue: None,
            current: None,
            progress: None,
            failures: 0,
            is_failing: false,
        }
    }

    pub(super) async fn run(mut self, mut woken: watch::Receiver<()>) {
        loop {
            let is_stopped = woken.has_changed().is_err();
            // Boxed, so that an idle schedule holds little memory.
            let refreshed = Box::pin(self.refresh()).await;
            if is_stopped {
                return;
            }
            let result = match refreshed {
                Ok(()) => Box::pin(self.step(&woken)).await,
                Err(error) => Err(error),
            };
            let pause = match result {
                Ok(pause) => pause,
                Err(error) => Box::pin(self.on_failure(error)).await,
            };
            if !pause.is_zero() {
                let _ = timeout(pause, woken.changed()).await;
            }
        }
    }

    /// Reads the definition, and removes what the previous one leaves behind. If that fails, a few bytes
    /// stay.
    async fn refresh(&mut self) -> Result<(), RequestError> {
        let schedules = &self.schedules;
        let new = match schedules.registry.get(SCHEDULES, self.key) {
            Some(entry) if self.revision() == Some(entry.revision) => return Ok(()),
            Some(entry) => Some((Stored::of(&entry)?, entry.revision)),
            None => None,
        };
        let Some((old, _)) = std::mem::replace(&mut self.current, new) else {
            let first = self.current.as_ref().map(|(first, _)| first);
            let inherited = first.filter(|first| Some(first.created) <= self.leadership.began);
            self.inherited_queue = inherited.map(|first| first.definition.queue.clone());
            return Ok(());
        };
        let same = self.current.as_ref().filter(|(new, _)| new.id == old.id);
        if same.is_none_or(|(new, _)| new.definition.queue != old.definition.queue)
            && self.inherited_queue.as_ref() != Some(&old.definition.queue)
            && self.leadership.term == schedules.leading_term()
            && let Ok(Target::Messages(queue)) = schedules.target(&old).await
        {
            schedules.messages.forget_source(&queue, old.id).await;
        }
        if same.is_none() {
            self.progress = None;
            if let Err(error) = schedules.delete_progress(old.id).await {
                tracing::debug!(schedule = old.name, %error, "the progress of a deleted schedule stays");
            }
        }
        Ok(())
    }

    /// Sends what is due, and returns how long to sleep.
    async fn step(&mut self, woken: &watch::Receiver<()>) -> Result<Duration, RequestError> {
        let (schedules, Some((stored, revision))) = (self.schedules.clone(), self.current.clone()) else {
            return Ok(SLEEP_MAX);
        };
        if stored.is_held() {
            schedules.start(self.key).await?;
            return Ok(Duration::ZERO);
        }
        if let Some(content) = schedules.reseal(&stored).await {
            let value = Stored { content, ..stored }.encode();
            schedules.write(self.key, Some(value.into()), revision).await?;
            return Ok(Duration::ZERO);
        }
        if stored.definition.paused {
            self.set_failing(false);
            return Ok(SLEEP_MAX);
        }
        let Some(mut progress) = self.progress.take() else {
            self.progress = schedules.load_progress(&stored).await?;
            return Ok(Duration::ZERO);
        };
        schedules.check_clock()?;
        let timing = Timing::new(&stored.definition, stored.since)?;
        let (from, now) = (progress.through.max(stored.since), schedules.now());
        if is_ahead_of_clock(&stored, &progress, &timing, now) {
            return schedules.restart(self.key, stored, revision).await.map(|()| POLL);
        }
        let next = timing.next(from).unwrap_or(u64::MAX);
        if wall_time(next) > now {
            self.failures = 0;
            self.set_failing(progress.error_of(&stored).is_some());
            self.progress = Some(progress);
            return Ok(Duration::from_micros(wall_time(next).0 - now.0).min(SLEEP_MAX));
        }
        let now = now.0 / 1_000_000;
        schedules.confirm(now).await?;
        let was_outage = self.leadership.has_missed(next, now);
        let count = match stored.definition.missed {
            Missed::Latest if was_outage => 1,
            Missed::None if was_outage => {
                progress.through = now;
                self.progress = schedules.write_progress(stored.id, progress, None).await?;
                return Ok(Duration::ZERO);
            }
            _ => MISSED_RUNS_MAX,
        };
        // Listing many missed runs is costly, so a project at its quota is stopped first.
        drop(schedules.lanes.quotas.admit_run(&stored.project)?);
        for second in timing.last(count, from, now) {
            let entry = schedules.registry.get(SCHEDULES, self.key);
            if entry.is_none_or(|entry| entry.revision != revision) || woken.has_changed().is_err() {
                break;
            }
            let permit = schedules.lanes.quotas.admit_run(&stored.project)?;
            match schedules
                .send_scheduled(&stored, second, progress.version)
                .await?
            {
                Some(written) => progress = written,
                None => return Ok(Duration::ZERO),
            }
            permit.spend();
            schedules.counters.runs.fetch_add(1, Ordering::Relaxed);
            self.failures = 0;
            self.set_failing(false);
        }
        self.progress = Some(progress);
        Ok(Duration::ZERO)
    }

    /// Reports a failed attempt, and returns how long to wait before the next.
    async fn on_failure(&mut self, error: RequestError) -> Duration {
        self.schedules.counters.failures.fetch_add(1, Ordering::Relaxed);
        self.failures = self.failures.saturating_add(1);
        report_request_error(error.class, &error);
        let is_transient = matches!(error.class, ErrorClass::Unavailable | ErrorClass::OutcomeUnknown);
        if !is_transient || self.failures >= ATTEMPTS_BEFORE_REPORT {
            if let Some((stored, _)) = &self.current {
                let (project, schedule) = (&stored.project, &stored.name);
                if !self.is_failing {
                    tracing::warn!(project, schedule, %error, "a schedule cannot run and will be retried");
                }
                if let Err(error) = self.record(stored, &error.message, is_transient).await {
                    tracing::debug!(project, schedule, %error, "the error of a schedule is not recorded yet");
                }
            }
            self.set_failing(true);
        }
        let failing = self.schedules.totals().failing.try_into().unwrap_or(u32::MAX);
        let limit = BACKOFF_MAX.max(BACKOFF_PER_FAILING * failing);
        (Duration::from_millis(50) * (1 << self.failures.min(16))).min(limit)
    }

    async fn record(&self, stored: &Stored, error: &str, is_transient: bool) -> Result<(), RequestError> {
        let error = &error[..error.floor_char_boundary(ERROR_BYTES_MAX)];
        let mut progress = self.schedules.read_progress(stored.id).await?;
        // Only a run clears the error, so an outage that delays none would show until the next, which may be
        // days away.
        if is_transient {
            let next =
                Timing::new(&stored.definition, stored.since)?.next(progress.through.max(stored.since));
            if next.is_none_or(|next| next > self.schedules.now_seconds()) {
                return Ok(());
            }
        }
        if progress.error_of(stored) != Some(error) {
            progress.error = Some((stored.updated, error.to_owned()));
            self.schedules.write_progress(stored.id, progress, None).await?;
        }
        Ok(())
    }

    fn revision(&self) -> Option<u64> {
        self.current.as_ref().map(|(_, revision)| *revision)
    }

    fn set_failing(&mut self, is_failing: bool) {
        let counter = &self.schedules.counters.failing;
        match (std::mem::replace(&mut self.is_failing, is_failing), is_failing) {
            (false, true) => drop(counter.fetch_add(1, Ordering::Relaxed)),
            (true, false) => drop(counter.fetch_sub(1, Ordering::Relaxed)),
            _ => {}
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.set_failing(false);
    }
}
