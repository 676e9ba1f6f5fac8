//! What holds back a job that is ready, which is what its message waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::QueueId;
use laneway_core::messages::Position;
use laneway_core::messages::jobs::{JobId, JobState, JobView};

use crate::messages::Messages;
use crate::messages::controls::status::Wait;

/// The reason may involve every partition, and one that is down must not stall the read of a job.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Messages {
    /// Omits the jobs that are not ready, that wait only for a worker, or whose reason cannot be read now.
    pub fn job_holds<'a>(
        &self,
        jobs: impl Iterator<Item = &'a JobView>,
    ) -> BoxFuture<'_, BTreeMap<JobId, Wait>> {
        let mut ready: BTreeMap<QueueId, BTreeMap<Position, JobId>> = BTreeMap::new();
        for job in jobs.filter(|job| job.state == JobState::Ready) {
            let of_queue = ready.entry(job.record.queue).or_default();
            of_queue.extend(job.record.position.map(|position| (position, job.id)));
        }
        let queues = ready.into_iter().map(|(queue, jobs)| self.holds_in(queue, jobs));
        let all = join_all(queues);
        Box::pin(async move { all.await.into_iter().flatten().collect() })
    }

    async fn holds_in(&self, queue: QueueId, jobs: BTreeMap<Position, JobId>) -> Vec<(JobId, Wait)> {
        let Some(queue) = self.catalog(|catalog| catalog.queue(queue).cloned()) else {
            return Vec::new();
        };
        let views = self.control_views(&queue, jobs.keys().copied().collect());
        let Ok(Ok((views, counts))) = tokio::time::timeout(EXPLAIN_TIMEOUT, views).await else {
            return Vec::new();
        };
        let mut holds = Vec::new();
        for (position, view) in views {
            let wait = match view.waits_for {
                // It is due and about to be released, or its state has changed since it was read.
                Some(Wait::Time | Wait::Retry | Wait::UniqueKey) => None,
                own => own.or_else(|| counts.holds(view.priority)),
            };
            holds.extend(jobs.get(&position).copied().zip(wait));
        }
        holds
    }
}
