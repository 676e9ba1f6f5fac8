//! Following a job. Its output comes from its list, and all other events from its record, so a job pays
//! nothing for them while nobody follows it.
//!
//! **Invariant.** A record's events are told only after a later read has reached the end of the output. So
//! `start` and `end` follow all output of the earlier runs.
//!
//! A run that continues an attempt emits its output from the beginning. The reader is told only what follows
//! the values that it has. If the run emits others or fewer, the reader gets a start and the whole run.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{JobId, JobWait, ListKind, SenderId, Waits};
use laneway_raft::FeatureLevel;
use laneway_replica::partition::ends::{EndWatch, change_id};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::{EventId, Shown};
use super::read::{Page, ReadList, Whose};
use super::{Entry, Run, Span};
use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::jobs::errors::job_not_found;
use crate::messages::error::failed;
use crate::messages::idempotency::hash64;
use crate::messages::records::read::{JobStatus, Response};
use crate::messages::{Error, WallTime};

const PAGE_BYTES: u64 = 16 << 10;

/// The pause between reads, for the changes whose signal is lost. A subscription lasts longer.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pause while no signal can be expected.
const POLL_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobEvent {
    /// The reader discards the output so far.
    Start(Run),
    /// A run continues the attempt, and the reader keeps the output.
    Resume(Run),
    /// The job sleeps, at most until then.
    Wait(WallTime, Waits),
    Output {
        value: Bytes,
        is_repeated: bool,
    },
    Progress(Bytes),
    Log {
        at: WallTime,
        attempt: u32,
        text: String,
    },
    End(Box<JobStatus>),
}

#[derive(Debug)]
pub struct Follower<'a> {
    messages: &'a Jobs,
    id: JobId,
    told: EventId,
    events: Vec<(EventId, JobEvent)>,
    status: JobStatus,
    /// That of the last page before `status` was read.
    version: Option<u64>,
    /// What is left of the repeat at `told.place`.
    repeat: Option<VecDeque<Span>>,
    watch: Option<(PartitionId, EndWatch<'a>)>,
    /// How long to wait for a signal before the next read.
    pause: Duration,
}

impl Jobs {
    /// Follows a job that the caller has just read. `None` if `after` is its end.
    pub fn follow(&self, status: JobStatus, after: EventId) -> Response<'_, Option<Follower<'_>>> {
        Box::pin(async move {
            let job = job_hash(&status);
            if after.job.is_some_and(|other| other != job) {
                return Err(failed(Error::invalid("the event id belongs to another job")));
            }
            let names_job = self.router.has_level(FeatureLevel::RELEASE_0_10).await?;
            let is_over = after.has_ended
                && status.job.record.end.is_some()
                && runs(&status).all(|run| run <= after.run);
            Ok((!is_over).then(|| Follower {
                messages: self,
                id: status.job.id,
                told: EventId {
                    has_ended: false,
                    job: names_job.then_some(job),
                    ..after
                },
                events: Vec::new(),
                status: trimmed(status),
                version: None,
                repeat: None,
                watch: None,
                pause: Duration::ZERO,
            }))
        })
    }
}

/// The message tells the job from a later one with the same chosen id.
fn job_hash(status: &JobStatus) -> NonZeroU32 {
    let hash = hash64(&(status.job.id, status.job.record.message));
    NonZeroU32::MIN | u32::try_from(hash >> 32).expect("the upper half fits")
}

/// Drops what no event tells, and copies the progress, which may be a slice of a much larger buffer.
fn trimmed(status: JobStatus) -> JobStatus {
    JobStatus {
        arguments: None,
        signal: None,
        progress: status.progress.as_deref().map(Bytes::copy_from_slice),
        ..status
    }
}

fn owner(status: &JobStatus) -> Option<SenderId> {
    status.job.record.spec()?.owner
}

fn runs(status: &JobStatus) -> impl Iterator<Item = Run> {
    let details = status.job.record.details.iter();
    details.flat_map(|details| &details.attempts).map(Run::of)
}

impl Follower<'_> {
    /// Whether it has returned the job's end.
    pub fn has_ended(&self) -> bool {
        self.told.has_ended
    }

    /// The memory that it holds between calls.
    pub fn bytes(&self) -> u64 {
        let spans = self.repeat.as_ref().map_or(0, VecDeque::capacity);
        self.status.bytes() + (spans * size_of::<Span>()) as u64
    }

    /// Waits for a change, or a few seconds, and then for its turn to read a page. It may have no events.
    pub fn next_events(&mut self) -> Response<'_, Vec<(EventId, JobEvent)>> {
        Box::pin(async move {
            let pause = std::mem::take(&mut self.pause);
            match &mut self.watch {
                _ if pause.is_zero() => {}
                Some((_, watch)) => drop(timeout(pause, watch.ended()).await),
                None => sleep(pause).await,
            }
            let jobs = self.messages;
            let partition = jobs.router.partition_of_slot(self.id.slot());
            let _turn = jobs.replicas.memory().read_turn(partition).await;
            // Boxed, so that a follower that waits does not hold the state of a read.
            Box::pin(self.read_events()).await?;
            Ok(std::mem::take(&mut self.events))
        })
    }

    async fn read_events(&mut self) -> Result<(), RequestError> {
        if let Some(spans) = self.repeat.take() {
            return self.read_repeat(spans).await;
        }
        let had_ended = self.status.job.record.end.is_some();
        self.read_output().await?;
        // In the same turn, or all followers of a job would wait for their next turn with its result.
        if !had_ended && self.status.job.record.end.is_some() {
            self.read_output().await?;
        }
        Ok(())
    }

    async fn read_output(&mut self) -> Result<(), RequestError> {
        let is_signalled = self.expect_signal().await;
        let page = self.read([self.told.place, u32::MAX]).await?;
        if page.base.is_some() && page.base != self.told.base {
            // These lists may be those of a job that has taken this one's place.
            self.read_status().await?;
            (self.told.base, self.told.place, self.told.repeated) = (page.base, page.from, 0);
        }
        for (_, run, entry) in page.entries {
            if self.tell_starts(Some(run)).is_break() {
                return Ok(());
            }
            if entry == Entry::RESET {
                self.start_at(self.told.place + 1);
                continue;
            }
            if let Entry::Repeat(spans) = entry {
                self.repeat = Some(skip(spans.into(), self.told.repeated));
                return Ok(());
            }
            (self.told.place, self.told.repeated) = (self.told.place + 1, 0);
            if self.tell_value(entry, false).is_break() {
                return Ok(());
            }
        }
        if page.has_more || self.tell_starts(None).is_break() {
            return Ok(());
        }
        self.tell_log(u32::MAX);
        self.tell_progress();
        if self.version != Some(page.version) {
            self.version = Some(page.version);
            self.status = self.read_status().await?;
        } else if let Some(shown) = self
            .told
            .shown
            .filter(|it| it.missing.count > 0 && self.is_run_over())
        {
            self.start_at(shown.first);
        } else if self.status.job.record.end.is_some() {
            self.told.has_ended = true;
            self.tell(JobEvent::End(Box::new(self.status.clone())));
        } else {
            self.tell_wait();
            self.pause = if is_signalled { PAUSE_MAX } else { POLL_PAUSE };
        }
        Ok(())
    }

    /// Fails if a later job or another sender's replacement has the id, which the reader may not see.
    async fn read_status(&self) -> Result<JobStatus, RequestError> {
        let (project, stop) = (&self.status.job.record.project, Box::pin(std::future::pending()));
        let status = self.messages.job(project, self.id, 0, stop).await?;
        let identity = |it: &JobStatus| (it.job.record.queue, it.job.record.message, owner(it));
        if identity(&status) != identity(&self.status) {
            return Err(job_not_found());
        }
        Ok(trimmed(status))
    }

    async fn read_repeat(&mut self, mut spans: VecDeque<Span>) -> Result<(), RequestError> {
        let Some(&[from, to]) = spans.front() else {
            (self.told.place, self.told.repeated) = (self.told.place + 1, 0);
            return Ok(());
        };
        // Calls that ran at once have many short spans, which share a page.
        let page = self
            .read([from, spans.back().map_or(to, |last| to.max(last[1]))])
            .await?;
        if page.base != self.told.base || page.entries.is_empty() {
            // The job was deleted or replaced, which the next read of its output shows.
            return Ok(());
        }
        for (place, (.., entry)) in (from..).zip(page.entries) {
            if spans.front().is_some_and(|span| span[0] == place) {
                spans = skip(spans, 1);
                self.told.repeated += 1;
                if self.tell_value(entry, true).is_break() {
                    return Ok(());
                }
            }
        }
        self.repeat = Some(spans);
        Ok(())
    }

    async fn read(&self, [from, to]: Span) -> Result<Page<Entry>, RequestError> {
        let read = ReadList {
            whose: Whose::Job(self.status.job.record.queue, self.id),
            kind: ListKind::Output,
            base: self.told.base,
            places: from..to,
            bytes_max: PAGE_BYTES,
        };
        self.messages.read_list(read).await
    }

    /// Returns whether the job's next change will be signalled.
    async fn expect_signal(&mut self) -> bool {
        let (messages, slot, key) = (self.messages, self.id.slot(), change_id(self.id.0));
        let partition = messages.router.partition_of_slot(slot);
        if self
            .watch
            .as_ref()
            .is_none_or(|(watched, _)| *watched != partition)
        {
            let handle = messages.replicas.handle(partition);
            self.watch = handle.map(|handle| (partition, handle.ends.watch(key)));
        }
        self.watch.is_some() && messages.waiters.subscribe_end(slot, key).await
    }

    /// Tells the runs up to `last`, or else all in the timeline. That lacks old runs and released ones.
    /// It breaks if the output must be read again from an earlier place.
    fn tell_starts(&mut self, last: Option<Run>) -> ControlFlow<()> {
        if last.is_some_and(|last| last <= self.told.run) {
            return ControlFlow::Continue(());
        }
        let earlier = runs(&self.status).filter(|run| last.is_none_or(|last| *run < last));
        for run in Vec::from_iter(earlier.chain(last)) {
            if run <= self.told.run {
                continue;
            }
            let (place, is_same_attempt) = (self.told.place, run.attempt == self.told.run.attempt);
            let shown = self.told.shown.filter(|_| is_same_attempt);
            if let Some(shown) = shown.filter(|it| it.missing.count > 0 && it.first < place) {
                self.start_at(shown.first);
                return ControlFlow::Break(());
            }
            self.tell_log(run.attempt);
            self.told.run = run;
            let Some(Shown { all, .. }) = shown else {
                self.start_at(place);
                continue;
            };
            self.told.shown = Some(Shown {
                first: place,
                all,
                missing: all,
                has_waited: false,
            });
            self.tell(JobEvent::Resume(run));
        }
        ControlFlow::Continue(())
    }

    /// Makes the reader discard its output, and goes on from this place of the latest run.
    fn start_at(&mut self, first: u32) {
        (self.told.place, self.told.repeated) = (first, 0);
        self.told.shown = self.told.job.map(|_| Shown {
            first,
            ..Shown::default()
        });
        self.tell(JobEvent::Start(self.told.run));
    }

    fn is_run_over(&self) -> bool {
        self.status.job.record.end.is_some() || matches!(self.status.job.wait, Some(JobWait::Sleep(_)))
    }

    fn tell_wait(&mut self) {
        if let Some(JobWait::Sleep(due)) = self.status.job.wait
            && let Some(shown) = &mut self.told.shown
            && !std::mem::replace(&mut shown.has_waited, true)
        {
            let waits = self.status.job.record.waits().iter().cloned().collect();
            self.tell(JobEvent::Wait(due, waits));
        }
    }

    fn tell_log(&mut self, before_attempt: u32) {
        let Some(log) = &self.status.log else { return };
        let numbered = (0..)
            .map(|index| log.dropped().saturating_add(index))
            .zip(log.lines());
        for (number, (at_ms, attempt, text)) in numbered {
            if number >= self.told.lines && attempt < before_attempt {
                self.told.lines = number.saturating_add(1);
                let (at, text) = (WallTime(at_ms.saturating_mul(1_000)), text.to_owned());
                self.events.push((self.told, JobEvent::Log { at, attempt, text }));
            }
        }
    }

    fn tell_progress(&mut self) {
        let Some(progress) = &self.status.progress else {
            return;
        };
        let hash = (xxh3_64(progress) >> 32) as u32 | 1;
        if std::mem::replace(&mut self.told.progress, hash) != hash {
            self.tell(JobEvent::Progress(progress.clone()));
        }
    }

    /// It breaks if the output must be read again from an earlier place.
    fn tell_value(&mut self, entry: Entry, is_repeated: bool) -> ControlFlow<()> {
        if let Entry::Value(value) = entry
            && self.told.shown.as_mut().is_none_or(|shown| shown.is_new(&value))
        {
            self.tell(JobEvent::Output { value, is_repeated });
        }
        let Some(shown) = self.told.shown.filter(|shown| shown.has_diverged()) else {
            return ControlFlow::Continue(());
        };
        self.start_at(shown.first);
        ControlFlow::Break(())
    }

    fn tell(&mut self, event: JobEvent) {
        self.events.push((self.told, event));
    }
}

/// The spans without their first `count` places.
fn skip(mut spans: VecDeque<Span>, mut count: u32) -> VecDeque<Span> {
    while let Some([from, to]) = spans.front_mut() {
        if count < *to - *from {
            *from += count;
            break;
        }
        count -= *to - *from;
        spans.pop_front();
    }
    spans
}
