//! Listing jobs, their figures by name, and deleting one. All need feature level 5.

use laneway_wire::workflows::{JobNames, JobPage, JobState};

use super::{JOBS, page_path, path};
use crate::path::push_query;
use crate::{Client, ClientError};

/// Which jobs to list.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct JobQuery {
    /// Only those of this queue, which may have been deleted.
    pub queue: Option<String>,
    /// Only those with this name.
    pub name: Option<String>,
    /// Only those in this state.
    pub state: Option<JobState>,
    /// Only those that ended, or else were sent, since this RFC 3339 time or within an age such as `1h`.
    pub since: Option<String>,
    /// The `next_cursor` of the previous page.
    pub cursor: Option<String>,
}

impl Client {
    /// Lists up to `limit` jobs, newest first, without their arguments, progress and results.
    pub async fn jobs(&self, query: &JobQuery, limit: usize) -> Result<JobPage, ClientError> {
        let state = query.state.map(JobState::as_str);
        let mut path = page_path(JOBS.to_owned(), state, limit, query.cursor.as_deref());
        for (name, value) in [
            ("queue", &query.queue),
            ("name", &query.name),
            ("since", &query.since),
        ] {
            if let Some(value) = value {
                push_query(&mut path, name, value);
            }
        }
        self.get(&path).await
    }

    /// The counts and times of the jobs that ended in a queue within the last hour, by name.
    pub async fn job_names(&self, queue: &str) -> Result<JobNames, ClientError> {
        self.get(&path("/v1/queues", &[queue, "job-names"])).await
    }

    /// The same for the last day. Needs feature level 8.
    pub async fn job_names_of_day(&self, queue: &str) -> Result<JobNames, ClientError> {
        self.get(&(path("/v1/queues", &[queue, "job-names"]) + "?window=day"))
            .await
    }

    /// Deletes the record of a finished job that is in no workflow.
    pub async fn delete_job(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&path(JOBS, &[id])).await
    }
}
