//! The one filter for listing jobs, counting them and acting on them. Partitions apply its [`JobFilter`], and
//! the gateway applies the rest to what they return.

use laneway_core::internal::jobs::{JobFilter, JobState, JobView, Listed};
use laneway_raft::FeatureLevel;

use super::list::{LISTED_JOB_BYTES, format_cursor, resume};
use super::records::{JobStatus, Response};
use crate::access::Principal;
use crate::api::RequestError;
use crate::budget::{self, Grant};
use crate::messages::{Messages, Page, PageRequest};

/// Jobs that one scan reads. It reads fewer while memory is short.
const SCAN_JOBS_MIN: u64 = 32;
const SCAN_JOBS_MAX: u64 = 1_000;

/// Scans after which a page is returned although it is not full.
const PAGE_SCANS_MAX: usize = 10;

#[derive(Clone, Debug)]
pub struct JobSelection {
    pub filter: JobFilter,
    /// Part of the job's error, in lower case.
    pub error: Option<String>,
    pub group: Option<String>,
    /// Only the jobs of this caller's queues match.
    pub caller: Principal,
}

impl JobSelection {
    fn matches(&self, job: &JobView) -> bool {
        // A job that has succeeded shows no error.
        let error = job
            .record
            .error
            .as_deref()
            .filter(|_| job.state != JobState::Succeeded);
        let has_error = |part: &str| error.is_some_and(|error| error.to_lowercase().contains(part));
        self.caller.can_access(&job.record.queue_name)
            && self
                .group
                .as_deref()
                .is_none_or(|group| job.group() == Some(group))
            && self.error.as_deref().is_none_or(has_error)
    }
}

/// Reserves the memory for [`Messages::scan_selected`].
pub(super) async fn reserve_scan() -> Result<Grant, RequestError> {
    budget::reserve(LISTED_JOB_BYTES * SCAN_JOBS_MIN..=LISTED_JOB_BYTES * SCAN_JOBS_MAX).await
}

impl Messages {
    /// Like [`Self::jobs`], with the whole filter.
    #[doc(hidden)]
    pub fn selected_jobs<'a>(
        &'a self,
        mut selection: JobSelection,
        page: &'a PageRequest,
    ) -> Response<'a, Page<JobStatus>> {
        Box::pin(async move {
            if selection.error.is_none() && selection.group.is_none() {
                let mut page = self.jobs(selection.filter.clone(), page).await?;
                page.items.retain(|status| selection.matches(&status.job));
                return Ok(page);
            }
            resume(&mut selection.filter, page.cursor.as_deref())?;
            self.router
                .require_level(FeatureLevel::RELEASE_0_5, "listing jobs")
                .await?;
            let (grant, limit, mut found) = (reserve_scan().await?, page.limit as usize, Vec::new());
            for _ in 0..PAGE_SCANS_MAX {
                let (jobs, end) = self.scan_selected(&selection, false, &grant).await?;
                found.extend(jobs);
                selection.filter.before = end;
                if end.is_none() || found.len() >= limit {
                    break;
                }
            }
            if found.len() > limit {
                found.truncate(limit);
                selection.filter.before = found.last().map(|(key, _)| *key);
            }
            let items: Vec<JobStatus> = found.into_iter().map(|(_, job)| job).collect();
            grant.keep(items.iter().map(JobStatus::bytes).sum());
            let next_cursor = selection.filter.before.map(format_cursor);
            Ok(Page { items, next_cursor })
        })
    }

    /// The matches among the next jobs that `grant` has room for.
    pub(super) async fn scan_selected(
        &self,
        selection: &JobSelection,
        only_open: bool,
        grant: &Grant,
    ) -> Result<Listed<JobStatus>, RequestError> {
        let limit = usize::try_from(grant.bytes() / LISTED_JOB_BYTES).expect("at most SCAN_JOBS_MAX");
        let filter = JobFilter {
            group: selection.group.clone(),
            ..selection.filter.clone()
        };
        let (jobs, end) = self.scan_jobs(&filter, only_open, limit).await?;
        let jobs = jobs.into_iter().map(|(key, job)| (key, JobStatus::from(job)));
        Ok((
            jobs.filter(|(_, status)| selection.matches(&status.job))
                .collect(),
            end,
        ))
    }
}
