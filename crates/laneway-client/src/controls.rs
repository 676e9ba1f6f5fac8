//! The controls of lane queues.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

use laneway_wire::Int;
use laneway_wire::controls::{
    DeadLetterTask, DeadLetterTasks, LaneControls, LaneControlsPatch, LanePage, PurgeLanesRequest,
    PurgeLanesResponse, TaskAction, TaskRequest,
};

use crate::path::{push_given, push_query, push_segment};
use crate::queue::queue_path;
use crate::{Client, ClientError};

/// Selects rows of [`Client::lanes`].
#[derive(Clone, Debug, Default)]
pub struct LaneQuery {
    /// Part of the lane's name.
    pub search: Option<String>,
    pub group: Option<String>,
    /// A lane state, or `stuck`.
    pub state: Option<String>,
    pub limit: Option<u32>,
    pub skip: u32,
}

impl Client {
    /// Reads all controls of a lane queue.
    pub async fn lane_controls(&self, queue: &str) -> Result<LaneControls, ClientError> {
        self.get(&(queue_path(queue) + "/controls")).await
    }

    /// Changes the given controls of a lane queue, and keeps the others.
    pub async fn set_lane_controls(
        &self,
        queue: &str,
        patch: &LaneControlsPatch,
    ) -> Result<LaneControls, ClientError> {
        let controls = self.patch(&(queue_path(queue) + "/controls"), patch).await?;
        // The broker stores a retry delay of 0 like none at all, for which workers back off. So the client
        // remembers it.
        match patch.retry_backoff_ms {
            Some(Int(0)) => _ = self.zero_delays().insert(queue.to_owned()),
            Some(_) => _ = self.zero_delays().remove(queue),
            None => {}
        }
        Ok(controls)
    }

    pub(crate) fn zero_delays(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.zero_delays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lanes with their leases and last errors, worst first.
    pub async fn lanes(&self, queue: &str, query: &LaneQuery) -> Result<LanePage, ClientError> {
        let mut path = format!("{}/lanes?offset={}", queue_path(queue), query.skip);
        let limit = query.limit.map(|limit| limit.to_string());
        push_given(
            &mut path,
            [
                ("search", query.search.as_deref()),
                ("consumerGroup", query.group.as_deref()),
                ("state", query.state.as_deref()),
                ("limit", limit.as_deref()),
            ],
        );
        self.get(&path).await
    }

    /// Deletes the messages of a queue or lane. Dead letters stay.
    pub async fn purge(
        &self,
        queue: &str,
        request: &PurgeLanesRequest,
    ) -> Result<PurgeLanesResponse, ClientError> {
        self.post(&(queue_path(queue) + "/purge"), request).await
    }

    /// Starts a bulk replay or discard of dead letters, which runs on the broker.
    pub async fn start_task(
        &self,
        queue: &str,
        action: TaskAction,
        request: &TaskRequest,
    ) -> Result<DeadLetterTask, ClientError> {
        let route = match action {
            TaskAction::Replay => "/dlq/replay",
            TaskAction::Discard => "/dlq/discard",
        };
        self.post(&(queue_path(queue) + route), request).await
    }

    /// Bulk tasks, newest first.
    pub async fn tasks(&self, queue: Option<&str>) -> Result<DeadLetterTasks, ClientError> {
        let mut path = String::from("/api/v1/dlq/tasks");
        push_query(&mut path, "queue", queue.unwrap_or_default());
        self.get(&path).await
    }

    pub async fn task(&self, queue: &str, id: &str) -> Result<DeadLetterTask, ClientError> {
        self.get(&task_path(queue, id)).await
    }

    /// The task stops after its current batch.
    pub async fn cancel_task(&self, queue: &str, id: &str) -> Result<DeadLetterTask, ClientError> {
        self.post(&(task_path(queue, id) + "/cancel"), &serde_json::Map::new())
            .await
    }
}

fn task_path(queue: &str, id: &str) -> String {
    let mut path = queue_path(queue) + "/dlq/tasks";
    push_segment(&mut path, id);
    path
}
