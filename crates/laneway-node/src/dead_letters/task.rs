//! Bulk tasks on dead letters, stored in the catalog's registry.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::QueueId;
pub use laneway_core::messages::RedriveStatus as TaskStatus;
use laneway_core::registry::tables::DEAD_LETTER_TASKS;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::filter::Filter;
use super::step::{Action, Extension, Job, Selection};
use super::{DeadLetters, Kind};
use crate::api::triage::LetterId;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::dead_letters::Audience;
use crate::registry::{Registry, Write, WriteError};
use crate::routing::{unexpected, unreadable};

/// Limits on the tasks of one project.
const RUNNING_MAX: usize = 16;
const FINISHED_KEPT: usize = 100;

#[derive(Clone, Debug)]
pub struct NewTask {
    pub action: Action,
    pub filter: Filter,
    /// Messages per second.
    pub rate: NonZeroU32,
    /// Only count. The task is not stored.
    pub dry_run: bool,
    /// Reject the task unless exactly this many dead letters match.
    pub expect_count: Option<u64>,
}

/// What only some kinds of queue offer.
#[derive(Clone, Debug, Default)]
pub struct TaskOptions {
    /// Only these dead letters of a message queue or realm.
    pub letters: Option<BTreeSet<LetterId>>,
    pub audience: Audience,
    /// Only the error group with this key.
    pub error_group: Option<u64>,
}

/// A lane queue, a dead-letter queue or a realm.
#[derive(Clone, Debug)]
pub struct Source {
    pub kind: Kind,
    pub name: String,
    pub(crate) project: String,
    pub(crate) id: QueueId,
    /// Set if the caller named this message queue instead of its dead-letter queue.
    pub origin: Option<String>,
}

/// Stored, so it never gains a serialized field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: u128,
    pub queue: String,
    pub action: Action,
    pub rate: NonZeroU32,
    pub status: TaskStatus,
    pub total: u64,
    pub remaining: u64,
    /// When the newest of its dead letters failed.
    pub newest: Option<WallTime>,
    pub started: WallTime,
    pub finished: Option<WallTime>,
    /// Why it failed or, while it is unfinished, what it waits for.
    pub failure: Option<String>,
    pub(super) selection: Arc<Selection>,
    /// Stored after the other fields, unless it is the default.
    #[serde(skip)]
    extension: Arc<Extension>,
}

impl Task {
    pub fn kind(&self) -> Kind {
        self.extension.kind
    }

    pub fn audience(&self) -> Audience {
        self.extension.audience
    }

    pub fn filter(&self) -> &Filter {
        &self.selection.filter
    }

    pub(crate) fn project(&self) -> &str {
        &self.extension.project
    }

    pub(super) fn job(&self) -> Job {
        Job(Arc::clone(&self.selection), Arc::clone(&self.extension))
    }

    fn encode(&self) -> Bytes {
        if self.extension.is_default() {
            codec::encode(self).into()
        } else if let Some(key) = self.extension.error_group {
            codec::encode(&(self, &self.extension, key)).into()
        } else {
            codec::encode(&(self, &self.extension)).into()
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, codec::DecodeError> {
        if let Ok((task, mut extension, key)) = codec::decode::<(Self, Extension, u64)>(bytes) {
            extension.error_group = Some(key);
            let extension = Arc::new(extension);
            return Ok(Self { extension, ..task });
        }
        match codec::decode::<(Self, _)>(bytes) {
            Ok((task, extension)) => Ok(Self { extension, ..task }),
            Err(_) => codec::decode(bytes),
        }
    }
}

impl DeadLetters {
    /// Starts a task on the dead letters that match now.
    pub async fn start_task(
        &self,
        source: Source,
        new: NewTask,
        options: TaskOptions,
    ) -> Result<Task, RequestError> {
        let extension = Arc::new(Extension {
            kind: source.kind,
            project: source.project,
            letters: options.letters,
            audience: options.audience,
            error_group: options.error_group,
        });
        let mut selection = Arc::new(Selection {
            queue: source.id,
            filter: new.filter,
            cutoffs: None,
        });
        let job = Job(Arc::clone(&selection), Arc::clone(&extension));
        let counted = self.count(&job, Audience::AllGroups).await?;
        if let Some(expected) = new.expect_count.filter(|expected| *expected != counted.count) {
            let message = format!(
                "expected {expected} dead letters but found {}; nothing was done",
                counted.count
            );
            return Err(RequestError::of(
                ErrorClass::Conflict,
                ErrorCode::Conflict,
                message,
            ));
        }
        // Later failures are left out. Only lane queues number them.
        match source.kind {
            Kind::Lane => Arc::make_mut(&mut selection).cutoffs = Some(counted.cutoffs),
            Kind::Message | Kind::Realm => Arc::make_mut(&mut selection).filter.to = counted.newest,
        }
        let (started, is_done) = (self.now(), new.dry_run || counted.count == 0);
        let mut task = Task {
            id: rand::random(),
            queue: source.name,
            action: new.action,
            rate: new.rate,
            status: if is_done {
                TaskStatus::Done
            } else {
                TaskStatus::Running
            },
            total: counted.count,
            remaining: counted.count,
            newest: counted.newest,
            started,
            finished: is_done.then_some(started),
            failure: None,
            selection,
            extension,
        };
        if !new.dry_run {
            self.make_room(task.project()).await?;
            self.store(task.id, Some(&task), None).await?;
        } else if task.audience() == Audience::FailedGroup {
            task.failure = self.predict_failure(&task).await?;
        }
        Ok(task)
    }

    async fn predict_failure(&self, task: &Task) -> Result<Option<String>, RequestError> {
        let deliverable = self.count(&task.job(), Audience::FailedGroup).await?.count;
        Ok((deliverable < task.total).then(|| {
            format!(
                "{} dead letter(s) would be kept, because the consumer group that failed them was deleted: to replay to all groups, use POST /v1/dead-letters/tasks/replay with onlyFailedGroup false, or in ctl pass --all-groups",
                task.total - deliverable
            )
        }))
    }

    /// The tasks that `is_meant` accepts, newest first.
    pub async fn tasks(&self, is_meant: impl Fn(&Task) -> bool) -> Result<Vec<Task>, RequestError> {
        self.registry().sync(DEAD_LETTER_TASKS).await?;
        let mut tasks = self.local_tasks();
        tasks.retain(is_meant);
        tasks.sort_by_key(|task| Reverse(task.started));
        Ok(tasks)
    }

    /// A task that `is_meant` does not accept is not found.
    pub async fn task(&self, id: u128, is_meant: impl Fn(&Task) -> bool) -> Result<Task, RequestError> {
        self.registry().sync(DEAD_LETTER_TASKS).await?;
        Some(self.load(id)?.0).filter(is_meant).ok_or_else(no_task)
    }

    /// The task stops after its current batch. A finished task is returned unchanged.
    pub async fn cancel_task(&self, task: &Task) -> Result<Task, RequestError> {
        self.update(task.id, &|task| task.status = TaskStatus::Cancelling)
            .await
    }

    pub(super) fn local_tasks(&self) -> Vec<Task> {
        let entries = self.registry().entries(DEAD_LETTER_TASKS).into_iter();
        entries
            .filter_map(|(_, entry)| Task::decode(&entry.value).ok())
            .collect()
    }

    /// A task and its revision, from this node's replica.
    pub(super) fn load(&self, id: u128) -> Result<(Task, u64), RequestError> {
        let entry = self.registry().get(DEAD_LETTER_TASKS, id).ok_or_else(no_task)?;
        let task = Task::decode(&entry.value).map_err(|error| unreadable(&error))?;
        Ok((task, entry.revision))
    }

    /// Changes an unfinished task by compare-and-set.
    pub(super) async fn update(
        &self,
        id: u128,
        change: &(dyn Fn(&mut Task) + Sync),
    ) -> Result<Task, RequestError> {
        loop {
            let (old, revision) = self.load(id)?;
            let mut task = old.clone();
            if task.finished.is_none() {
                change(&mut task);
            }
            if task == old || self.store(id, Some(&task), Some(revision)).await? {
                return Ok(task);
            }
            self.registry().sync(DEAD_LETTER_TASKS).await?;
        }
    }

    pub(super) fn registry(&self) -> Registry {
        let router = Arc::clone(&self.lanes.router);
        Registry { router }
    }

    pub(super) fn now(&self) -> WallTime {
        WallTime(self.lanes.replicas.clock.wall_us())
    }

    async fn make_room(&self, project: &str) -> Result<(), RequestError> {
        let tasks = self.tasks(|task| task.project() == project).await?.into_iter();
        let (mut finished, running): (Vec<_>, Vec<_>) = tasks.partition(|task| task.finished.is_some());
        if running.len() >= RUNNING_MAX {
            let message = format!("{RUNNING_MAX} dead-letter tasks are running; wait for one or cancel it");
            return Err(RequestError::of(
                ErrorClass::Overloaded,
                ErrorCode::LimitReached,
                message,
            ));
        }
        finished.sort_by_key(|task| Reverse(task.finished));
        for task in finished.into_iter().skip(FINISHED_KEPT) {
            self.store(task.id, None, None).await?;
        }
        Ok(())
    }

    /// Returns false if the revision has changed.
    async fn store(
        &self,
        key: u128,
        task: Option<&Task>,
        if_revision: Option<u64>,
    ) -> Result<bool, RequestError> {
        let write = Write {
            table: DEAD_LETTER_TASKS,
            key,
            value: task.map(Task::encode),
            if_revision,
            ttl_seconds: None,
        };
        match self.registry().write(write).await? {
            Ok(()) => Ok(true),
            Err(WriteError::Conflict) => Ok(false),
            Err(error) => Err(unexpected(&error)),
        }
    }
}

fn no_task() -> RequestError {
    RequestError::of(ErrorClass::NotFound, ErrorCode::NotFound, "there is no such task")
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{DeadLetterId, PartitionId};

    use super::*;

    #[test]
    fn stored_forms_are_stable() {
        let text = |text: &str| Some(text.to_owned());
        let filter = Filter {
            group: text("g"),
            lane: text("l"),
            error: text("e"),
            error_contains: text("c"),
            from: Some(WallTime(10)),
            to: Some(WallTime(11)),
            ids: Some([DeadLetterId(12)].into()),
        };
        let cutoffs = Some([(PartitionId(0), DeadLetterId(13))].into());
        let mut task = Task {
            id: 2,
            queue: "q".to_owned(),
            action: Action::Discard,
            rate: NonZeroU32::new(3).unwrap(),
            status: TaskStatus::Running,
            total: 5,
            remaining: 4,
            newest: Some(WallTime(6)),
            started: WallTime(7),
            finished: None,
            failure: text("f"),
            selection: Arc::new(Selection {
                queue: QueueId(9),
                filter,
                cutoffs,
            }),
            extension: Arc::default(),
        };
        let stored = b"\x01\x02\x01q\x01\x03\x00\x05\x04\x01\x06\x07\x00\x01\x01f\x09\
            \x01\x01g\x01\x01l\x01\x01e\x01\x01c\x01\x0a\x01\x0b\x01\x01\x0c\x01\x01\x00\x0d";
        assert_eq!(task.encode(), stored[..]);
        assert_eq!(Task::decode(stored).unwrap(), task);

        task.extension = Arc::new(Extension {
            kind: Kind::Realm,
            project: "p".to_owned(),
            letters: Some(["e-f".parse().unwrap()].into()),
            audience: Audience::FailedGroup,
            error_group: None,
        });
        let stored = [&stored[..], b"\x02\x01p\x01\x01\x0e\x0f\x01"].concat();
        assert_eq!(task.encode(), stored);
        assert_eq!(Task::decode(&stored).unwrap(), task);

        Arc::make_mut(&mut task.extension).error_group = Some(16);
        let stored = [&stored[..], b"\x10"].concat();
        assert_eq!(task.encode(), stored);
        assert_eq!(Task::decode(&stored).unwrap(), task);
    }
}
