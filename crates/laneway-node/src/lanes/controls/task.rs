//! Bulk tasks on dead letters, stored in the catalog's registry.

use std::cmp::Reverse;
use std::num::NonZeroU32;
use std::sync::Arc;

pub use laneway_core::messages::RedriveStatus as TaskStatus;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::selection::{Filter, Selection};
use super::{LaneControls, Response, not_found};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::registry::{Registry, Table, Write, WriteError};
use crate::routing::{unexpected, unreadable};

pub(super) const TASKS: Table = Table(60);
const RUNNING_MAX: usize = 16;
const FINISHED_KEPT: usize = 100;
const NO_TASK: &str = "the queue has no such task";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Move each dead letter to the tail of its lane.
    Replay,
    Discard,
}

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

/// Stored, so it never gains a field.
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
    /// Why it failed, or the error that it is retrying after.
    pub failure: Option<String>,
    pub(super) selection: Arc<Selection>,
}

impl LaneControls {
    /// Starts a task on the dead letters that match now. It survives failovers and restarts.
    pub fn start_task<'a>(&'a self, queue: &'a str, new: NewTask) -> Response<'a, Task> {
        Box::pin(async move {
            let mut selection = Arc::new(Selection {
                queue: self.resolve(queue).await?,
                filter: new.filter,
                cutoffs: None,
            });
            let matches = self.count(&selection).await?;
            if let Some(expected) = new.expect_count.filter(|expected| *expected != matches.count) {
                let message = format!(
                    "expected {expected} dead letters but found {}; nothing was done",
                    matches.count
                );
                return Err(RequestError::of(
                    ErrorClass::Conflict,
                    ErrorCode::Conflict,
                    message,
                ));
            }
            Arc::make_mut(&mut selection).cutoffs = Some(matches.cutoffs);
            let (started, is_done) = (self.now(), new.dry_run || matches.count == 0);
            let task = Task {
                id: rand::random(),
                queue: queue.to_owned(),
                action: new.action,
                rate: new.rate,
                status: if is_done {
                    TaskStatus::Done
                } else {
                    TaskStatus::Running
                },
                total: matches.count,
                remaining: matches.count,
                newest: matches.newest,
                started,
                finished: is_done.then_some(started),
                failure: None,
                selection,
            };
            if !new.dry_run {
                self.make_room().await?;
                self.store(task.id, Some(&task), None).await?;
            }
            Ok(task)
        })
    }

    /// The tasks of all queues, newest first.
    pub fn tasks(&self) -> Response<'_, Vec<Task>> {
        Box::pin(async move {
            self.registry().sync(TASKS).await?;
            Ok(self.local_tasks())
        })
    }

    pub fn task<'a>(&'a self, queue: &'a str, id: u128) -> Response<'a, Task> {
        Box::pin(async move {
            self.registry().sync(TASKS).await?;
            let (task, _) = self.load(id)?;
            (task.queue == queue)
                .then_some(task)
                .ok_or_else(|| not_found(NO_TASK))
        })
    }

    /// The task stops after its current batch. A finished task is returned unchanged.
    pub fn cancel_task<'a>(&'a self, queue: &'a str, id: u128) -> Response<'a, Task> {
        Box::pin(async move {
            self.task(queue, id).await?;
            self.update(id, &|task| task.status = TaskStatus::Cancelling)
                .await
        })
    }

    pub(super) fn local_tasks(&self) -> Vec<Task> {
        let entries = self.registry().entries(TASKS);
        let mut tasks: Vec<Task> = entries
            .iter()
            .filter_map(|(_, entry)| codec::decode(&entry.value).ok())
            .collect();
        tasks.sort_by_key(|task| Reverse(task.started));
        tasks
    }

    /// A task and its revision, from this node's replica.
    pub(super) fn load(&self, id: u128) -> Result<(Task, u64), RequestError> {
        let entry = self.registry().get(TASKS, id).ok_or_else(|| not_found(NO_TASK))?;
        Ok((
            codec::decode(&entry.value).map_err(|error| unreadable(&error))?,
            entry.revision,
        ))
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
            self.registry().sync(TASKS).await?;
        }
    }

    pub(super) fn registry(&self) -> Registry {
        Registry {
            router: Arc::clone(&self.lanes.router),
        }
    }

    pub(super) fn now(&self) -> WallTime {
        WallTime(self.lanes.replicas.clock.wall_us())
    }

    async fn make_room(&self) -> Result<(), RequestError> {
        let (mut finished, running): (Vec<_>, Vec<_>) = self
            .tasks()
            .await?
            .into_iter()
            .partition(|task| task.finished.is_some());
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
        let value = task.map(|task| codec::encode(task).into());
        match self
            .registry()
            .write(Write {
                table: TASKS,
                key,
                value,
                if_revision,
                ttl_seconds: None,
            })
            .await?
        {
            Ok(()) => Ok(true),
            Err(WriteError::Conflict) => Ok(false),
            Err(error) => Err(unexpected(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};

    use super::*;

    #[test]
    fn stored_form_is_stable() {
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
        let task = Task {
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
        };
        let stored = b"\x01\x02\x01q\x01\x03\x00\x05\x04\x01\x06\x07\x00\x01\x01f\x09\
            \x01\x01g\x01\x01l\x01\x01e\x01\x01c\x01\x0a\x01\x0b\x01\x01\x0c\x01\x01\x00\x0d";
        assert_eq!(codec::decode::<Task>(stored).unwrap(), task);
    }
}
