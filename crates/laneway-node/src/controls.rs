//! What operators do with lane queues: pause, tune retries, diagnose, purge, and replay or discard dead
//! letters in bulk.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::api::RequestError;
pub use crate::dead_letters::filter::Filter;
pub use crate::dead_letters::step::Action;
pub use crate::dead_letters::task::{NewTask, Task, TaskStatus};
use crate::dead_letters::task::{Source, TaskOptions};
use crate::dead_letters::{DeadLetters, Kind};
pub use crate::lanes::controls::*;
use crate::lanes::dead_letters::Audience;
use crate::messages::DEFAULT_PROJECT;

type Response<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

impl LaneControls {
    /// Starts a task on the dead letters that match now. It survives failovers and restarts.
    pub fn start_task<'a>(&'a self, queue: &'a str, new: NewTask) -> Response<'a, Task> {
        Box::pin(async move {
            let source = Source {
                kind: Kind::Lane,
                name: queue.to_owned(),
                project: DEFAULT_PROJECT.to_owned(),
                id: self.resolve(queue).await?,
                origin: None,
            };
            let mut options = TaskOptions::default();
            if new.action == Action::Replay {
                options.audience = Audience::FailedGroup;
            }
            self.dead_letters().start_task(source, new, options).await
        })
    }

    /// The tasks of all lane queues, newest first.
    pub fn tasks(&self) -> Response<'_, Vec<Task>> {
        Box::pin(async move { self.dead_letters().tasks(|task| task.kind() == Kind::Lane).await })
    }

    pub fn task<'a>(&'a self, queue: &'a str, id: u128) -> Response<'a, Task> {
        let is_meant = move |task: &Task| task.kind() == Kind::Lane && task.queue == queue;
        Box::pin(async move { self.dead_letters().task(id, is_meant).await })
    }

    /// The task stops after its current batch. A finished task is returned unchanged.
    pub fn cancel_task<'a>(&'a self, queue: &'a str, id: u128) -> Response<'a, Task> {
        Box::pin(async move {
            self.dead_letters()
                .cancel_task(&self.task(queue, id).await?)
                .await
        })
    }

    fn dead_letters(&self) -> DeadLetters {
        DeadLetters::new(self.lanes.clone(), Arc::default())
    }
}
