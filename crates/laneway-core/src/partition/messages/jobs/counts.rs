//! Counters of each queue's jobs, so that counting them by state visits no record.

use std::collections::BTreeMap;

use crate::ids::QueueId;
use crate::messages::jobs::{JobEnd, JobState, QueueJobCounts, StateCounts};
use crate::partition::messages::MessageTables;

/// A queue without jobs has no entry.
#[derive(Debug, Default, PartialEq)]
pub(super) struct JobCounters(BTreeMap<QueueId, Counter>);

/// It has the names, because records outlive their queue.
#[derive(Debug, PartialEq)]
struct Counter {
    project: Box<str>,
    queue_name: Box<str>,
    /// All jobs that have not ended count as ready.
    jobs: StateCounts,
}

impl JobCounters {
    fn has_open(&self, queue: QueueId) -> bool {
        self.0
            .get(&queue)
            .is_some_and(|it| it.jobs[JobState::Ready as usize] > 0)
    }

    pub(super) fn adjust(
        &mut self,
        (queue, project, queue_name): (QueueId, &str, &str),
        end: Option<JobEnd>,
        jobs: u64,
        exists: bool,
    ) {
        let counter = self.0.entry(queue).or_insert_with(|| Counter {
            project: project.into(),
            queue_name: queue_name.into(),
            jobs: StateCounts::default(),
        });
        let count = &mut counter.jobs[end.map_or(JobState::Ready, JobEnd::state) as usize];
        if exists {
            *count += jobs;
        } else {
            *count = count.checked_sub(jobs).expect("a counter fell below 0");
        }
        if counter.jobs == StateCounts::default() {
            self.0.remove(&queue);
        }
    }
}

impl MessageTables {
    pub(crate) fn has_open_jobs(&self, queue: QueueId) -> bool {
        self.index.jobs.counters.has_open(queue)
    }

    /// The counts of each of a project's queues, or of those with this name. An expired record counts until
    /// it is removed. The jobs in record packs are left out.
    pub fn count_jobs(&self, project: &str, queue_name: Option<&str>) -> Vec<QueueJobCounts> {
        let mut all = Vec::new();
        for (queue, counter) in &self.index.jobs.counters.0 {
            if *counter.project != *project || queue_name.is_some_and(|name| *name != *counter.queue_name) {
                continue;
            }
            let mut jobs = counter.jobs;
            let open = std::mem::take(&mut jobs[JobState::Ready as usize]);
            // If every message of the queue is a job, its counts of messages tell their states.
            let messages = self.index.queues.get(queue).map(|index| index.counts);
            let messages = messages.filter(|messages| messages.total() == open);
            if let Some(messages) = messages {
                jobs[JobState::Waiting as usize] = messages.delayed;
                jobs[JobState::Ready as usize] = messages.visible;
                jobs[JobState::Running as usize] = messages.in_flight + messages.moving;
            }
            all.push(QueueJobCounts {
                queue_name: counter.queue_name.clone(),
                jobs,
                lacks_open: open > 0 && messages.is_none(),
            });
        }
        all
    }
}
