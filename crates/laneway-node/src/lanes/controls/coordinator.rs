//! Paces bulk tasks, on the catalog's leader.
//!
//! A task's remaining work is the dead letters that still match it. A new coordinator just counts them again, and two at once
//! only go faster.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::{DeadLetterId, PartitionId};
use tokio::time::{Instant, sleep, sleep_until};

use super::step::Step;
use super::task::TASKS;
use super::{LaneControls, POLL, Task, TaskStatus};
use crate::api::{ErrorClass, RequestError};

const BATCH_ROWS_MAX: usize = 250;
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

impl LaneControls {
    /// Runs until it is aborted.
    pub(super) async fn coordinate(self) {
        let (mut running, mut drivers) = (BTreeSet::new(), FuturesUnordered::new());
        let mut seen = None;
        loop {
            let revision = self.is_coordinator().then(|| self.registry().revision(TASKS));
            if revision.is_some() && revision != seen {
                for Task { id, finished, .. } in self.local_tasks() {
                    if finished.is_none() && running.insert(id) {
                        drivers.push(self.drive(id).map(move |()| id));
                    }
                }
            }
            seen = revision;
            tokio::select! {
                biased;
                Some(id) = drivers.next() => {
                    running.remove(&id);
                    seen = None;
                }
                () = sleep(POLL) => {}
            }
        }
    }

    fn is_coordinator(&self) -> bool {
        self.lanes.replicas.leads(PartitionId::CATALOG)
    }

    /// One attempt. The coordinator starts another if the task is still unfinished.
    async fn drive(&self, id: u128) {
        if let Err(error) = Box::pin(self.run_task(id)).await {
            let saved = self
                .update(id, &|task| task.failure = Some(error.message.clone()))
                .await;
            tracing::debug!(%error, saved = saved.is_ok(), "a dead-letter task will be retried");
            sleep(POLL).await;
        }
    }

    async fn run_task(&self, id: u128) -> Result<(), RequestError> {
        let (task, _) = self.load(id)?;
        let partitions = self.lanes.router.partition_ids().len();
        let before = self.count(&task.selection).await?.count;
        let skipped = self.pass(&task, before).await?;
        let remaining = self.count(&task.selection).await?.count;
        let is_deleted = self
            .lanes
            .replicas
            .catalog
            .machine()
            .queue_by_id(task.selection.queue)
            .is_none();
        // A split may have moved dead letters out of the pass's reach.
        let is_stalled = remaining == before && partitions == self.lanes.router.partition_ids().len();
        let finish = |task: &mut Task| {
            (task.status, task.failure) = match &skipped {
                _ if is_deleted => (TaskStatus::Failed, Some("the queue was deleted".to_owned())),
                _ if remaining == 0 => (TaskStatus::Done, None),
                _ if task.status == TaskStatus::Cancelling => (TaskStatus::Cancelled, None),
                Some(reason) if is_stalled => (TaskStatus::Failed, Some(reason.clone())),
                _ => return,
            };
            if !is_deleted {
                task.remaining = remaining;
            }
            task.finished = Some(self.now());
        };
        self.update(id, &finish).await.map(drop)
    }

    /// Steps the partitions in turn. Returns why any dead letters are left, or `None` if the pass was interrupted.
    async fn pass(&self, task: &Task, mut remaining: u64) -> Result<Option<String>, RequestError> {
        let (router, rate) = (&self.lanes.router, task.rate.get());
        let mut cursors: VecDeque<_> = router.partition_ids().map(|id| (id, DeadLetterId(0))).collect();
        let (mut rows_limit, mut latency) = (BATCH_ROWS_MAX, Duration::ZERO);
        let (mut saved, mut skipped) = (Instant::now(), "some payloads cannot be read".to_owned());
        while let Some((partition, first)) = cursors.pop_front() {
            if !self.is_coordinator() || self.load(task.id)?.0.status != TaskStatus::Running {
                return Ok(None);
            }
            let started = Instant::now();
            let rows_max = batch_rows(rate, latency).min(rows_limit);
            let step = Step {
                selection: Arc::clone(&task.selection),
                action: task.action,
                first,
                rows_max,
            };
            let stepped = match router
                .at_group_with(&self.lanes, router.leader_deadline(), partition, step)
                .await
            {
                // Leave room for clients.
                Err(error) if error.class == ErrorClass::Overloaded && rows_max > 1 => {
                    rows_limit = rows_max / 2;
                    cursors.push_back((partition, first));
                    sleep(POLL).await;
                    continue;
                }
                stepped => stepped?,
            };
            cursors.extend(stepped.next.map(|next| (partition, next)));
            skipped = stepped.skipped.unwrap_or(skipped);
            remaining = remaining.saturating_sub(stepped.processed);
            if saved.elapsed() >= SAVE_INTERVAL {
                saved = Instant::now();
                self.update(task.id, &|task| {
                    (task.remaining, task.failure) = (remaining, None)
                })
                .await?;
            }
            latency = started.elapsed();
            sleep_until(started + Duration::from_secs(stepped.processed) / rate).await;
        }
        Ok(Some(skipped))
    }
}

/// Rows for a tenth of a second. When steps take longer, batches grow to keep the rate, up to one second's worth.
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
