//! Schedules: each sends one message to a queue at the times of a cron expression or an interval.
//!
//! Definitions are in the catalog, whose leader runs them. Their progress is in the state store, so a run
//! writes nothing to the catalog. A run is stored once even if two nodes send it: see [`delivery`].
//!
//! Two destinations cannot compare their runs, so a change of the destination divides the times between them.
//! A runner sends a run only if a quorum confirmed its definition after the run fell due, and a new
//! destination starts only after its change has committed.

mod definition;
mod delivery;
mod index;
mod progress;
pub(crate) mod rates;
mod runner;
#[cfg(test)]
mod tests;
mod timing;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use laneway_core::registry::{Entry, Write, WriteError, tables::SCHEDULES};
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use parking_lot::Mutex;

pub use self::definition::{Content, Definition, Missed, Times};
use self::definition::{Stored, check_name, key_of, project_of};
pub use self::delivery::Delivered;
use self::index::Index;
use self::timing::Timing;
pub use self::timing::check_cron;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::encryption::is_sealed;
use crate::lanes::Lanes;
use crate::messages::{Messages, Page, PageRequest};
use crate::registry::Registry;
use crate::routing::join::join_all;
use crate::state::{State, StateStore};

// Every node holds all definitions in memory. Concurrent requests can exceed these limits by their own size.
const PROJECT_SCHEDULES_MAX: usize = 10_000;
const PROJECT_BYTES_MAX: usize = 16 << 20;
const CLUSTER_BYTES_MAX: usize = 128 << 20;

const NEXT_RUNS: usize = 5;

/// A definition with a new destination is stored with its start this far ahead, until [`Schedules::start`]
/// sets the real one.
const HOLD_SECONDS: u64 = 60;

/// See [`crate::Node::schedules`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Schedules {
    lanes: Arc<Lanes>,
    state: Arc<State>,
    messages: Arc<Messages>,
    registry: Registry,
    counters: Arc<Counters>,
    index: Arc<Mutex<Index>>,
    /// The second in which the runner last began a successful linearizable read of the definitions.
    confirmed: Arc<tokio::sync::Mutex<u64>>,
}

#[derive(Debug, Default)]
struct Counters {
    runs: AtomicU64,
    failures: AtomicU64,
    failing: AtomicU64,
}

/// What this process has done as the runner.
#[derive(Clone, Copy, Debug)]
pub struct Totals {
    pub runs: u64,
    pub failures: u64,
    /// The schedules that fail now.
    pub failing: u64,
}

/// A schedule and how its runs are going.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub name: String,
    pub definition: Definition,
    /// `None` if this node cannot decrypt it.
    pub content: Option<Content>,
    pub created: WallTime,
    pub updated: WallTime,
    /// The scheduled time of the last run that was sent.
    pub last_run: Option<WallTime>,
    pub last_manual_run: Option<WallTime>,
    pub last_error: Option<String>,
    pub next_runs: Vec<WallTime>,
}

/// What a [`Schedules::put`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Created,
    Replaced,
    Nothing,
}

/// A method with an `authorize` argument passes it the stored definition first, and fails with its error.
impl Schedules {
    pub(crate) fn new(state: Arc<State>, messages: Arc<Messages>) -> Self {
        let lanes = Arc::clone(&state.lanes);
        let router = Arc::clone(&lanes.router);
        Self {
            lanes,
            state,
            messages,
            registry: Registry { router },
            counters: Arc::default(),
            index: Arc::default(),
            confirmed: Arc::default(),
        }
    }

    /// Creates or replaces a schedule.
    pub async fn put<E: From<RequestError>>(
        &self,
        name: (&str, &str),
        definition: Definition,
        content: &Content,
        authorize: impl Fn(&Definition) -> Result<(), E>,
    ) -> Result<(Schedule, Change), E> {
        self.put_with(name, definition, content, false, authorize).await
    }

    /// Like [`Self::put`]. With `keeps_paused`, the schedule is paused only if it was.
    pub async fn put_with<E: From<RequestError>>(
        &self,
        (project, name): (&str, &str),
        definition: Definition,
        content: &Content,
        keeps_paused: bool,
        authorize: impl Fn(&Definition) -> Result<(), E>,
    ) -> Result<(Schedule, Change), E> {
        check_name(name)?;
        Timing::new(&definition, 0)?.check()?;
        let router = &self.lanes.router;
        Box::pin(router.catalog_up_to_date()).await?;
        let (key, now) = (key_of(project, name), self.now());
        let mut new = Stored {
            id: rand::random(),
            project: project.to_owned(),
            name: name.to_owned(),
            definition,
            content: Bytes::new(),
            created: now,
            updated: now,
            since: now.0 / 1_000_000,
        };
        new.content = Box::pin(self.check_and_seal(&new, content)).await?;
        loop {
            let entry = self.entry(key).await?;
            let old = entry.as_ref().map(Stored::of).transpose()?;
            if keeps_paused {
                new.definition.paused = old.as_ref().is_some_and(|old| old.definition.paused);
            }
            let (mut stored, mut change) = (new.clone(), Change::Created);
            // An expression that an earlier release accepted must not keep its schedule from being paused or
            // edited.
            if let Times::Cron(text) = &new.definition.times
                && old
                    .as_ref()
                    .is_none_or(|old| old.definition.times != new.definition.times)
            {
                timing::check_steps(text)?;
            }
            if let Some(old) = old {
                authorize(&old.definition)?;
                if old.definition == new.definition
                    && is_sealed(&old.content) == is_sealed(&new.content)
                    && self.open(&old).is_ok_and(|old| old == *content)
                {
                    return Ok((self.describe(old).await, Change::Nothing));
                }
                (stored.id, stored.created, change) = (old.id, old.created, Change::Replaced);
                (stored.updated, stored.since) = (self.now(), self.now_seconds());
                if new.definition.continues(&old.definition) {
                    stored.since = old.since;
                } else if !new.definition.has_destination_of(&old.definition) {
                    stored.since += HOLD_SECONDS;
                }
            }
            let value = stored.encode();
            self.check_room(key, value.len())?;
            self.lanes
                .quotas
                .admit_schedule(project, key, rates::runs_per_minute(&new.definition))?;
            let added = value
                .len()
                .saturating_sub(entry.as_ref().map_or(0, |entry| entry.value.len()));
            let _reserved = Box::pin(self.lanes.quotas.admit_definition(project, added as u64)).await?;
            let revision = entry.map_or(0, |entry| entry.revision);
            if self.write(key, Some(value.into()), revision).await? {
                // The change is committed. If this fails, the runner starts it.
                if let Ok(Some(started)) = self.start(key).await {
                    stored = started;
                }
                return Ok((self.describe(stored).await, change));
            }
        }
    }

    /// Starts a held definition from now, which is later than every run that the previous one can still send.
    ///
    /// Returns it unless it was not held, or has changed meanwhile.
    async fn start(&self, key: u128) -> Result<Option<Stored>, RequestError> {
        let Some(entry) = self.registry.get(SCHEDULES, key) else {
            return Ok(None);
        };
        let mut stored = Stored::of(&entry)?;
        if !stored.is_held() {
            return Ok(None);
        }
        stored.updated = self.now();
        stored.since = stored.updated.0 / 1_000_000;
        let value = stored.encode();
        let is_written = self.write(key, Some(value.into()), entry.revision).await?;
        Ok(is_written.then_some(stored))
    }

    pub async fn get<E: From<RequestError>>(
        &self,
        (project, name): (&str, &str),
        authorize: impl Fn(&Definition) -> Result<(), E>,
    ) -> Result<Schedule, E> {
        let (stored, _) = self.find(project, name).await?;
        authorize(&stored.definition)?;
        Ok(self.describe(stored).await)
    }

    /// The project's schedules by name: all or those of one `queue`, whose queues pass `filter`.
    pub async fn list(
        &self,
        project: &str,
        queue: Option<&str>,
        page: &PageRequest,
        filter: impl Fn(&str) -> bool,
    ) -> Result<Page<Schedule>, RequestError> {
        Box::pin(self.registry.sync(SCHEDULES)).await?;
        let mut found = {
            let mut index = self.index.lock();
            index.update(&self.registry)?;
            let listed = index.after(project, queue, page.cursor.as_deref().unwrap_or_default());
            let allowed = listed.filter(|(_, queue)| filter(queue));
            let entries = allowed.filter_map(|(key, _)| self.registry.get(SCHEDULES, key));
            let wanted = entries
                .take(page.limit as usize + 1)
                .map(|entry| Stored::of(&entry));
            wanted.collect::<Result<Vec<_>, _>>()?
        };
        let has_more = found.len() > page.limit as usize;
        found.truncate(page.limit as usize);
        let next_cursor = found.last().filter(|_| has_more).map(|last| last.name.clone());
        // A schedule may have got another queue since the index was updated.
        found.retain(|stored| filter(&stored.definition.queue));
        let items = join_all(found.into_iter().map(|stored| self.describe(stored))).await;
        Ok(Page { items, next_cursor })
    }

    /// Returns the definition that was deleted. A run that is being sent may still arrive.
    pub async fn delete<E: From<RequestError>>(
        &self,
        (project, name): (&str, &str),
        authorize: impl Fn(&Definition) -> Result<(), E>,
    ) -> Result<Definition, E> {
        loop {
            let (stored, revision) = self.find(project, name).await?;
            authorize(&stored.definition)?;
            if self.write(key_of(project, name), None, revision).await? {
                return Ok(stored.definition);
            }
        }
    }

    /// Sends one extra message now, also if the schedule is paused. `key` is the client's idempotency key.
    pub async fn run_now<E: From<RequestError>>(
        &self,
        (project, name): (&str, &str),
        key: Option<&str>,
        authorize: impl Fn(&Definition) -> Result<(), E>,
    ) -> Result<(Delivered, Definition), E> {
        let (stored, _) = self.find(project, name).await?;
        authorize(&stored.definition)?;
        let delivered = Box::pin(self.send_manual(&stored, key)).await?;
        // The message is stored, so the run must not be reported as failed.
        if !delivered.duplicate
            && let Err(error) = Box::pin(self.write_manual_run(stored.id, self.now())).await
        {
            tracing::debug!(schedule = name, %error, "cannot record a manual run");
        }
        Ok((delivered, stored.definition))
    }

    pub fn totals(&self) -> Totals {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Totals {
            runs: read(&self.counters.runs),
            failures: read(&self.counters.failures),
            failing: read(&self.counters.failing),
        }
    }

    /// Whether a run that was due at `time` is still to be sent or skipped. One that has failed does not
    /// count.
    pub(crate) async fn has_run_due(&self, time: WallTime) -> Result<bool, RequestError> {
        self.registry.sync(SCHEDULES).await?;
        for (_, entry) in self.registry.entries(SCHEDULES) {
            let stored = Stored::of(&entry)?;
            let progress = self.read_progress(stored.id).await?;
            let next =
                Timing::new(&stored.definition, stored.since)?.next(progress.through.max(stored.since));
            let runs = !stored.definition.paused && progress.error_of(&stored).is_none();
            if runs && next.is_some_and(|next| wall_time(next) <= time) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Never fails, so that one partition that is down does not hide a whole list.
    async fn describe(&self, stored: Stored) -> Schedule {
        let reads =
            futures_util::future::join(self.read_progress(stored.id), self.read_manual_run(stored.id));
        let (progress, last_manual_run) = Box::pin(reads).await;
        let (last_run, mut last_error) = match progress {
            Ok(progress) => (progress.last_run, progress.error_of(&stored).map(str::to_owned)),
            Err(error) => (None, Some(format!("its progress cannot be read: {error}"))),
        };
        // The next run may be far away, so a deleted queue is reported before that run fails.
        if let Err(error) = Box::pin(self.target(&stored)).await
            && error.class == ErrorClass::NotFound
        {
            last_error = Some(error.message);
        }
        let mut next_runs = Vec::new();
        let since = if stored.is_held() {
            self.now_seconds()
        } else {
            stored.since
        };
        if !stored.definition.paused
            && let Ok(timing) = Timing::new(&stored.definition, since)
        {
            let runs = timing.after(self.now_seconds().max(since));
            next_runs.extend(runs.take(NEXT_RUNS).map(wall_time));
        }
        Schedule {
            content: self.open(&stored).ok(),
            name: stored.name,
            definition: stored.definition,
            created: stored.created,
            updated: stored.updated,
            last_run: last_run.map(wall_time),
            last_manual_run: last_manual_run.ok().flatten(),
            last_error,
            next_runs,
        }
    }

    /// Checks the limits as if the entry at `key` had `bytes`.
    fn check_room(&self, key: u128, bytes: usize) -> Result<(), RequestError> {
        let (mut count, mut project_bytes, mut cluster_bytes) = (1, bytes, bytes);
        for (other, entry) in self.lanes.replicas.catalog.machine().registry_entries(SCHEDULES) {
            if other == key {
                // A limit that concurrent requests have exceeded must not keep a schedule from being paused.
                if entry.value.len() >= bytes {
                    return Ok(());
                }
                continue;
            }
            cluster_bytes += entry.value.len();
            if project_of(other) == project_of(key) {
                (count, project_bytes) = (count + 1, project_bytes + entry.value.len());
            }
        }
        if count > PROJECT_SCHEDULES_MAX || project_bytes > PROJECT_BYTES_MAX {
            let mib = PROJECT_BYTES_MAX >> 20;
            return Err(full(format_args!(
                "a project can have {PROJECT_SCHEDULES_MAX} of {mib} MiB together"
            )));
        }
        if cluster_bytes > CLUSTER_BYTES_MAX {
            let mib = CLUSTER_BYTES_MAX >> 20;
            return Err(full(format_args!(
                "those of the cluster can have {mib} MiB together"
            )));
        }
        Ok(())
    }

    /// A schedule and the revision of its entry.
    async fn find(&self, project: &str, name: &str) -> Result<(Stored, u64), RequestError> {
        check_name(name)?;
        let entry = self.entry(key_of(project, name)).await?;
        let entry = entry.ok_or_else(|| RequestError {
            class: ErrorClass::NotFound,
            code: "schedule_not_found",
            message: format!("schedule {name:?} does not exist"),
        })?;
        Ok((Stored::of(&entry)?, entry.revision))
    }

    /// A linearizable read.
    async fn entry(&self, key: u128) -> Result<Option<Entry>, RequestError> {
        Box::pin(self.registry.sync(SCHEDULES)).await?;
        Ok(self.registry.get(SCHEDULES, key))
    }

    /// Returns false if the entry no longer has this revision.
    async fn write(&self, key: u128, value: Option<Bytes>, revision: u64) -> Result<bool, RequestError> {
        let write = Write {
            table: SCHEDULES,
            key,
            value,
            if_revision: Some(revision),
            ttl_seconds: None,
        };
        match Box::pin(self.registry.write(write)).await? {
            Ok(()) => Ok(true),
            Err(WriteError::Conflict) => Ok(false),
            Err(error) => Err(full(error)),
        }
    }

    fn state(&self) -> StateStore<'_> {
        StateStore(&self.state)
    }

    fn now(&self) -> WallTime {
        WallTime(self.lanes.replicas.clock.wall_us())
    }

    /// Runs are at whole seconds since 1970.
    fn now_seconds(&self) -> u64 {
        self.now().0 / 1_000_000
    }
}

fn wall_time(seconds: u64) -> WallTime {
    WallTime(0).plus_seconds(seconds)
}

fn invalid(message: impl fmt::Display) -> RequestError {
    RequestError {
        class: ErrorClass::Invalid,
        code: "invalid_request",
        message: message.to_string(),
    }
}

fn full(why: impl fmt::Display) -> RequestError {
    let message = format!("there is no room for more schedules: {why}");
    RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message)
}
