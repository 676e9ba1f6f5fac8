//! Runs bulk tasks. A task's remaining work is the dead letters that still match it, and it is done when a
//! count finds none.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, UuidText};
use laneway_core::registry::tables::DEAD_LETTER_TASKS;
use tokio::time::{Instant, sleep};

use super::step::Step;
use super::task::{Task, TaskStatus};
use super::{DeadLetters, Kind, START};
use crate::api::{ErrorClass, RequestError};
use crate::background::report_request_error;
use crate::lanes::dead_letters::Audience;
use crate::pacing::{self, POLL, Pass};

const BATCH_ROWS_MAX: usize = 250;
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// How long a cancelled task waits for an exact count of what is left.
const CANCEL_COUNT_WAIT: Duration = Duration::from_secs(2);

impl DeadLetters {
    /// Runs until it is aborted.
    pub(crate) async fn coordinate(self: Arc<Self>) {
        let revision = || self.registry().revision(DEAD_LETTER_TASKS);
        let unfinished = || {
            let tasks = self.local_tasks().into_iter();
            tasks
                .filter(|task| task.finished.is_none())
                .map(|task| task.id)
                .collect()
        };
        pacing::coordinate(&self.lanes.replicas, revision, unfinished, |id| self.drive(id)).await;
    }

    async fn drive(&self, id: u128) {
        if let Err(error) = Box::pin(self.run_once(id)).await {
            let note = |task: &mut Task| task.failure = Some(error.message.clone());
            drop(self.update(id, &note).await);
            report_request_error(error.class, &error);
            sleep(POLL).await;
        }
    }

    /// Makes one pass and counts what is left. The task stays unfinished if another pass may help.
    async fn run_once(&self, id: u128) -> Result<(), RequestError> {
        let (task, _) = self.load(id)?;
        let stalled = self.pass(&task).await?;
        if !self.is_coordinator() {
            return Ok(());
        }
        let job = task.job();
        let cancelled = async {
            while self.is_running(id) {
                sleep(POLL).await;
            }
            sleep(CANCEL_COUNT_WAIT).await;
        };
        let remaining = tokio::select! {
            biased;
            counted = self.count(&job, Audience::AllGroups) => match counted {
                Err(error) if self.is_running(id) => return Err(error),
                counted => counted.ok().map(|counted| counted.count),
            },
            () = cancelled => None,
        };
        let is_deleted = self.is_queue_deleted(&task);
        let finish = |task: &mut Task| {
            task.remaining = remaining.filter(|_| !is_deleted).unwrap_or(task.remaining);
            (task.status, task.failure) = match remaining {
                _ if is_deleted => (TaskStatus::Failed, Some("the queue was deleted".to_owned())),
                Some(0) => (TaskStatus::Done, None),
                _ if task.status == TaskStatus::Cancelling => (TaskStatus::Cancelled, None),
                _ if stalled.is_some() => (TaskStatus::Failed, stalled.clone()),
                _ => return,
            };
            task.finished = Some(self.now());
        };
        self.update(id, &finish).await.map(drop)
    }

    /// Returns the reason if a complete pass resolved nothing, so that another would not either.
    async fn pass(&self, task: &Task) -> Result<Option<String>, RequestError> {
        let partitions = self.lanes.router.partition_ids().len();
        let operation = format!(
            "dead-letter task {} of {:?}",
            &*UuidText::new(task.id),
            task.queue
        );
        let (mut pass, rate) = (Pass::new(&self.lanes.router, operation, START), task.rate.get());
        let (mut rows_limit, mut latency, mut saved) = (BATCH_ROWS_MAX, Duration::ZERO, Instant::now());
        let (mut processed, mut skipped) = (0, "some payloads cannot be read".to_owned());
        while let Some((route, from)) = pass.next().await
            && self.is_coordinator()
            && self.is_running(task.id)
        {
            let (started, rows_max) = (Instant::now(), batch_rows(rate, latency).min(rows_limit));
            let step = Step {
                job: task.job(),
                action: task.action,
                from,
                rows_max,
            };
            match self
                .send_step(route, step)
                .await
                .map_err(|error| error.into_error())
            {
                Ok(stepped) => {
                    pass.advance(stepped.next, stepped.processed, rate);
                    processed += stepped.processed;
                    skipped = stepped.skipped.unwrap_or(skipped);
                    (rows_limit, latency) = (BATCH_ROWS_MAX.min(rows_limit + 1), started.elapsed());
                }
                Err(error) => {
                    if error.class == ErrorClass::Overloaded {
                        // Leave room for clients.
                        rows_limit = rows_max.div_ceil(2);
                    }
                    pass.retry(error.class, error.message);
                }
            }
            if saved.elapsed() >= SAVE_INTERVAL {
                self.save_progress(task, processed, pass.waiting_for()).await?;
                saved = Instant::now();
            }
        }
        self.save_progress(task, processed, None).await?;
        // A split may have moved dead letters out of a step's reach.
        let is_complete = pass.is_finished() && partitions == self.lanes.router.partition_ids().len();
        Ok((is_complete && processed == 0).then_some(skipped))
    }

    async fn save_progress(
        &self,
        task: &Task,
        processed: u64,
        waiting_for: Option<String>,
    ) -> Result<(), RequestError> {
        let remaining = task.remaining.saturating_sub(processed);
        let save = |task: &mut Task| {
            task.remaining = task.remaining.min(remaining);
            task.failure = waiting_for.clone();
        };
        self.update(task.id, &save).await.map(drop)
    }

    fn is_coordinator(&self) -> bool {
        self.lanes.replicas.leads(PartitionId::CATALOG)
    }

    fn is_running(&self, id: u128) -> bool {
        self.load(id)
            .is_ok_and(|(task, _)| task.status == TaskStatus::Running)
    }

    fn is_queue_deleted(&self, task: &Task) -> bool {
        let (catalog, queue) = (self.lanes.replicas.catalog.machine(), task.selection.queue);
        match task.kind() {
            Kind::Lane => catalog.queue_by_id(queue).is_none(),
            Kind::Message | Kind::Realm => catalog.messages().queue(queue).is_none(),
        }
    }
}

/// Rows for a tenth of a second. When steps take longer, batches grow to keep the rate, up to one second's
/// worth.
fn batch_rows(rate: u32, latency: Duration) -> usize {
    let rows = (u128::from(rate) * latency.as_millis().clamp(100, 1000)).div_ceil(1000);
    usize::try_from(rows).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_steps_get_larger_batches() {
        assert_eq!(
            [0, 500, 9000].map(|ms| batch_rows(60, Duration::from_millis(ms))),
            [6, 30, 60]
        );
        assert_eq!(batch_rows(1, Duration::ZERO), 1);
    }
}
