//! Counting jobs by state. The partitions' counters serve a filter that names at most a queue. Any other is
//! counted by scans, a batch at a time, and so are the open jobs of a queue that also has plain messages.

use laneway_core::ids::PartitionId;
use laneway_core::internal::jobs::{JobState, QueueJobCounts, StateCounts};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::list::{format_cursor, resume};
use super::records::Response;
use super::select::JobSelection;
use crate::api::RequestError;
use crate::messages::Messages;
use crate::routing::AtLeader;

/// Precedes the cursor of a count that has the finished jobs already.
const OPEN: &str = "open.";

#[doc(hidden)]
impl Messages {
    /// One batch of counts, and the cursor of the next. Needs feature level 8.
    pub fn count_job_states<'a>(
        &'a self,
        mut selection: JobSelection,
        cursor: Option<&'a str>,
    ) -> Response<'a, (StateCounts, Option<String>)> {
        Box::pin(async move {
            let after_open = cursor.and_then(|cursor| cursor.strip_prefix(OPEN));
            resume(&mut selection.filter, after_open.or(cursor))?;
            self.router
                .require_level(FeatureLevel::RELEASE_0_8, "counting jobs")
                .await?;
            let grant = self.reserve_scan(&selection).await?;
            let (mut counts, mut only_open) = (StateCounts::default(), after_open.is_some());
            if selection.is_whole_queues() && self.router.has_level(FeatureLevel::RELEASE_0_9).await? {
                (counts, only_open) = self.read_counters(&selection).await?;
                if !only_open {
                    return Ok((counts, None));
                }
                counts[..=JobState::Running as usize].fill(0);
            }
            let (jobs, end) = self.scan_selected(&selection, only_open, &grant).await?;
            for (_, status) in jobs {
                counts[status.job.state as usize] += 1;
            }
            let prefix = if only_open { OPEN } else { "" };
            Ok((counts, end.map(|end| prefix.to_owned() + &format_cursor(end))))
        })
    }
}

impl Messages {
    /// Also returns whether the counts lack some open jobs.
    async fn read_counters(&self, selection: &JobSelection) -> Result<(StateCounts, bool), RequestError> {
        let request = CountJobs(selection.filter.project.clone(), selection.filter.queue.clone());
        let (mut sum, mut lacks_open) = (StateCounts::default(), false);
        for queue in self.router.ask_all(request).await?.into_iter().flatten() {
            if selection.caller.can_access(&queue.queue_name) {
                sum.iter_mut()
                    .zip(queue.jobs)
                    .for_each(|(sum, jobs)| *sum += jobs);
                lacks_open |= queue.lacks_open;
            }
        }
        Ok((sum, lacks_open))
    }
}

/// Reads the counters of a project, or of one of its queues. Needs feature level 9.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountJobs(String, Option<String>);

impl AtLeader for CountJobs {
    const WRITES: bool = false;
    type Answer = Vec<QueueJobCounts>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let counts = partition
            .look_linear(move |running| running.machine.messages().count_jobs(&self.0, self.1.as_deref()));
        counts.await
    }
}
