//! Replaying and discarding dead letters of every kind of queue.

use std::time::Duration;

use laneway_wire::controls::TaskAction;
use laneway_wire::dead_letters::{BulkRequest, BulkTask, BulkTasks, LetterReplay, ReplayedLetter};

use crate::path::{push_given, push_segment};
use crate::{Client, ClientError};

/// A task first counts its dead letters, which reads a whole dead-letter queue.
const COUNT_WAIT: Duration = Duration::from_secs(600);

/// In these methods, `queue` names a lane queue, a message queue, its dead-letter queue, or a tyo-mq realm.
/// `kind` is `lane`, `message` or `realm`, and is needed only if queues of several kinds have that name.
impl Client {
    /// Starts a bulk replay or discard, which runs on the broker.
    pub async fn start_bulk_task(
        &self,
        queue: &str,
        kind: Option<&str>,
        action: TaskAction,
        request: &BulkRequest,
    ) -> Result<BulkTask, ClientError> {
        let verb = match action {
            TaskAction::Replay => "replay",
            TaskAction::Discard => "discard",
        };
        self.post_waiting(&path(&["tasks", verb], Some(queue), kind), request, COUNT_WAIT)
            .await
    }

    /// Lists bulk tasks, newest first.
    pub async fn bulk_tasks(
        &self,
        queue: Option<&str>,
        kind: Option<&str>,
    ) -> Result<BulkTasks, ClientError> {
        self.get(&path(&["tasks"], queue, kind)).await
    }

    /// Reads a bulk task's progress.
    pub async fn bulk_task(&self, id: &str) -> Result<BulkTask, ClientError> {
        self.get(&path(&["tasks", id], None, None)).await
    }

    /// Stops a bulk task after its current batch. What it has done stays done.
    pub async fn cancel_bulk_task(&self, id: &str) -> Result<BulkTask, ClientError> {
        self.post(
            &path(&["tasks", id, "cancel"], None, None),
            &serde_json::Map::new(),
        )
        .await
    }

    /// Replays one dead letter, perhaps with a new payload. Fails with status 404 if it is gone.
    pub async fn replay_dead_letter(
        &self,
        queue: &str,
        kind: Option<&str>,
        id: &str,
        request: &LetterReplay,
    ) -> Result<ReplayedLetter, ClientError> {
        self.post(&path(&["messages", id, "replay"], Some(queue), kind), request)
            .await
    }
}

fn path(segments: &[&str], queue: Option<&str>, kind: Option<&str>) -> String {
    let mut path = String::from("/v1/dead-letters");
    for segment in segments {
        push_segment(&mut path, segment);
    }
    push_given(&mut path, [("queue", queue), ("kind", kind)]);
    path
}
