//! Why a ready job does not start.

use std::collections::BTreeSet;

use laneway_client::Client;
use laneway_client::wire::workflows::{Job, JobState};

/// Each queue takes a request to every node.
const QUEUES_MAX: usize = 10;

/// The queues that have no worker. The broker's other reasons are in each job.
pub(super) struct Holds(BTreeSet<String>);

impl Holds {
    /// JSON has only the broker's fields, so it needs no request.
    pub(super) async fn read(client: &Client, jobs: &[Job], json: bool) -> Self {
        let free = jobs.iter().filter(|job| !json && is_free(job));
        let queues: BTreeSet<_> = free.map(|job| &job.queue).collect();
        let mut unattended = BTreeSet::new();
        for queue in queues.into_iter().take(QUEUES_MAX) {
            // The caller may lack the permission, and a node that is down may have had a worker.
            if let Ok(workers) = client.queue_workers(Some("message"), queue).await
                && !workers.unattended.is_empty()
                && workers.missing_nodes.is_empty()
            {
                unattended.insert(queue.clone());
            }
        }
        Self(unattended)
    }

    pub(super) fn of(&self, job: &Job) -> Option<String> {
        let has_no_worker = is_free(job) && self.0.contains(&job.queue);
        job.held_by
            .clone()
            .or_else(|| has_no_worker.then(|| "no worker".to_owned()))
    }

    pub(super) fn state_cell(&self, job: &Job) -> String {
        match self.of(job) {
            Some(reason) => format!("{} ({reason})", job.state.as_str()),
            None => job.state.as_str().to_owned(),
        }
    }
}

fn is_free(job: &Job) -> bool {
    job.state == JobState::Ready && job.held_by.is_none()
}
