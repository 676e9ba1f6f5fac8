//! The one filter for listing jobs, counting them and acting on them. Partitions apply its [`JobFilter`], and
//! the gateway applies the rest to what they return.

pub(crate) mod bodies;

use laneway_core::messages::jobs::{JobFilter, JobKey, JobState, JobView, Listed};

use self::bodies::{Candidate, Matches};
use super::Jobs;
use super::arguments::ArgumentsPart;
use super::list::{LISTED_JOB_BYTES, Scan, format_cursor, resume};
use crate::access::Principal;
use crate::api::{ErrorCode, RequestError};
use crate::budget::{self, Grant};
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::log::{self, LOG_BYTES_MAX};
use crate::messages::records::read::{FullJob, JobStatus, PROGRESS_BYTES_MAX, Response};
use crate::messages::records::request::ARGUMENT_BYTES_MAX;
use crate::messages::{PageRequest, validate};

/// Jobs that one scan reads. It reads fewer while memory is short.
const SCAN_JOBS_MIN: u64 = 32;
const SCAN_JOBS_MAX: u64 = 1_000;

/// Scans after which a page is returned although it is not full.
const PAGE_SCANS_MAX: usize = 10;

/// The arguments are read with the log, which shares their frame.
const VALUE_BYTES: u64 = (ARGUMENT_BYTES_MAX + LOG_BYTES_MAX + PROGRESS_BYTES_MAX) as u64;

#[derive(Clone, Debug)]
pub struct JobSelection {
    pub filter: JobFilter,
    /// Part of the job's error, in lower case.
    pub error: Option<String>,
    pub group: Option<String>,
    /// The caller must be allowed to peek.
    pub arguments: Option<ArgumentsPart>,
    /// The jobs come with their arguments, and the open ones with their progress.
    pub with_arguments: bool,
    /// Only the jobs of this caller's queues match.
    pub caller: Principal,
}

/// A page of the jobs that match a [`JobSelection`].
#[derive(Debug)]
pub struct SelectedJobs {
    pub items: Vec<JobStatus>,
    pub next_cursor: Option<String>,
    /// In a search by arguments, the jobs that may match but could not be searched in full.
    pub unsearched: Option<u64>,
}

impl JobSelection {
    /// `None` unless it is a search by arguments.
    pub(super) fn count_unsearched(&self, matches: &Matches) -> Option<u64> {
        self.arguments.as_ref().map(|_| matches.unsearched.len() as u64)
    }

    /// Whether it selects all jobs of the queues that it includes.
    pub(super) fn is_whole_queues(&self) -> bool {
        let whole = JobFilter {
            project: self.filter.project.clone(),
            queue: self.filter.queue.clone(),
            ..JobFilter::default()
        };
        self.filter == whole && !self.is_search()
    }

    /// Whether the gateway drops some of a partition's jobs, beside those of forbidden queues.
    fn is_search(&self) -> bool {
        self.error.is_some() || self.group.is_some() || self.arguments.is_some()
    }

    fn reads_arguments(&self) -> bool {
        self.with_arguments || self.arguments.is_some()
    }

    fn job_bytes(&self) -> u64 {
        LISTED_JOB_BYTES + if self.reads_arguments() { VALUE_BYTES } else { 0 }
    }

    /// It does not look at the arguments.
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

impl Jobs {
    /// Like [`Self::jobs`], with the whole filter.
    pub fn selected_jobs<'a>(
        &'a self,
        mut selection: JobSelection,
        page: &'a PageRequest,
    ) -> Response<'a, SelectedJobs> {
        Box::pin(async move {
            if !selection.is_search() && !selection.with_arguments {
                let mut page = self.jobs(selection.filter.clone(), page).await?;
                page.items.retain(|status| selection.matches(&status.job));
                return Ok(SelectedJobs {
                    items: page.items,
                    next_cursor: page.next_cursor,
                    unsearched: None,
                });
            }
            let cursor: Option<String> = validate::page(page).map_err(failed)?;
            resume(&mut selection.filter, cursor.as_deref())?;
            let (limit, mut found) = (page.limit as usize, Vec::new());
            let jobs_max = if selection.is_search() {
                SCAN_JOBS_MAX
            } else {
                page.limit.into()
            };
            let grant = self.reserve_jobs(&selection, jobs_max).await?;
            for _ in 0..PAGE_SCANS_MAX {
                let (jobs, end) = self.scan_selected(&selection, false, &grant).await?;
                found.extend(jobs);
                selection.filter.before = end;
                if end.is_none() || found.len() >= limit || bytes_of(&found) > grant.bytes() / 2 {
                    break;
                }
            }
            grant.keep(bytes_of(&found));
            let scanned = (found, selection.filter.before);
            let mut matches = self
                .search_bodies(selection.arguments.as_ref(), scanned, false)
                .await?;
            matches.truncate(limit);
            Ok(SelectedJobs {
                unsearched: selection.count_unsearched(&matches),
                next_cursor: matches.end.map(format_cursor),
                items: matches.jobs.into_iter().map(|(_, job)| job).collect(),
            })
        })
    }

    /// One batch of the matching jobs. `applies_to` is an action's own condition.
    pub(super) async fn match_batch(
        &self,
        selection: &JobSelection,
        grant: Grant,
        only_open: bool,
        applies_to: Option<impl Fn(&JobView) -> bool>,
    ) -> Result<Matches, RequestError> {
        let (mut found, end) = self.scan_selected(selection, only_open, &grant).await?;
        found.retain(|it| {
            applies_to
                .as_ref()
                .is_none_or(|applies_to| applies_to(&it.status.job))
        });
        // Holding the scan's reservation while waiting for the bodies' could starve the request.
        grant.keep(bytes_of(&found));
        self.search_bodies(selection.arguments.as_ref(), (found, end), applies_to.is_some())
            .await
    }

    /// Reserves the memory for [`Self::match_batch`].
    pub(super) async fn reserve_scan(&self, selection: &JobSelection) -> Result<Grant, RequestError> {
        self.reserve_jobs(selection, SCAN_JOBS_MAX).await
    }

    async fn reserve_jobs(&self, selection: &JobSelection, jobs_max: u64) -> Result<Grant, RequestError> {
        let (bytes, jobs_max) = (
            selection.job_bytes(),
            jobs_max.clamp(SCAN_JOBS_MIN, SCAN_JOBS_MAX),
        );
        budget::reserve(bytes * SCAN_JOBS_MIN..=bytes * jobs_max).await
    }

    /// The candidates among the next jobs that `grant` has room for, and where the scan has stopped.
    async fn scan_selected(
        &self,
        selection: &JobSelection,
        only_open: bool,
        grant: &Grant,
    ) -> Result<(Vec<Candidate>, Option<JobKey>), RequestError> {
        let limit = usize::try_from(grant.bytes() / selection.job_bytes()).expect("at most SCAN_JOBS_MAX");
        let scan = Scan {
            only_open,
            with_arguments: selection.reads_arguments(),
        };
        let filter = JobFilter {
            group: selection.group.clone(),
            ..selection.filter.clone()
        };
        let (jobs, end) = self.scan_jobs(&filter, scan, limit).await?;
        let mut found = Vec::new();
        for (key, job) in jobs {
            let mut status = JobStatus::from(job);
            if selection.matches(&status.job) {
                let is_match = self.match_arguments(selection, &mut status)?;
                found.extend((is_match != Some(false)).then_some(Candidate {
                    key,
                    status,
                    is_undecided: is_match.is_none(),
                }));
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok((found, end))
    }

    /// Decrypts the job's values, and leaves it those that the selection asks for. Without their key, a
    /// listing shows the job without them, but a search fails rather than miss it. `None` if the record does
    /// not hold enough of the arguments to tell whether they match.
    fn match_arguments(
        &self,
        selection: &JobSelection,
        status: &mut JobStatus,
    ) -> Result<Option<bool>, RequestError> {
        let open = |mut value| self.keyring.open_body(&mut value).map(|()| value);
        let (frame, progress) = (status.arguments.take().map(open), status.progress.take());
        let frame = match frame.transpose() {
            Err(error) if selection.arguments.is_some() => return Err(error),
            frame => frame.unwrap_or_default(),
        };
        let arguments = frame
            .as_ref()
            .and_then(log::decode)
            .map(|(arguments, _)| arguments);
        let is_truncated = status.job.record.spec().is_some_and(|spec| spec.is_truncated);
        let is_match = match (&selection.arguments, &arguments) {
            (None, _) => Some(true),
            (Some(part), Some(start)) if is_truncated => part.is_in_start(start),
            (Some(part), all) => all.as_ref().map(|all| part.is_in(all)),
        };
        if selection.with_arguments {
            (status.arguments, status.progress) = (arguments, progress.and_then(|it| open(it).ok()));
        }
        Ok(is_match)
    }
}

fn bytes_of(candidates: &[Candidate]) -> u64 {
    candidates.iter().map(|it| it.status.bytes()).sum()
}

impl Leader<'_> {
    /// Adds to a listing the frames of the arguments, and the progress of open jobs.
    pub(super) async fn add_arguments(
        &self,
        (listed, end): Listed<FullJob>,
    ) -> Result<Listed<FullJob>, RequestError> {
        let (mut jobs, mut keys, mut unread) = (Vec::new(), Vec::new(), Vec::new());
        for (key, job) in listed {
            let mut status = JobStatus::from(job);
            if status.arguments.is_some() || status.job.record.details.is_none() {
                jobs.push((key, status.into()));
                continue;
            }
            let record = &mut status.job.record;
            (record.result, record.progress) = (None, record.progress.filter(|_| record.end.is_none()));
            keys.push(key);
            unread.push(status.job);
        }
        match self.with_values(unread.clone(), u64::MAX, true).await {
            // A frame is damaged, or was replaced meanwhile. The latter happens to some of many running jobs
            // at any time, so each job is read again by itself.
            Err(error) if error.is(ErrorCode::Retry) || unread.iter().any(|job| self.skips_values(job)) => {
                for (key, job) in keys.into_iter().zip(unread) {
                    let status = self.reread(job).await?;
                    jobs.extend(status.map(|status| (key, status.into())));
                }
            }
            read => jobs.extend(keys.into_iter().zip(read?.into_iter().map(Into::into))),
        }
        jobs.sort_unstable_by_key(|(key, _)| std::cmp::Reverse(*key));
        Ok((jobs, end))
    }

    fn skips_values(&self, job: &JobView) -> bool {
        self.has_damage(job.id.slot(), job.record.frames()) && self.skips_damage()
    }

    /// The job as it was listed, with its present values. `None` if it has been deleted.
    async fn reread(&self, job: JobView) -> Result<Option<JobStatus>, RequestError> {
        let present = match self.with_values(vec![job.clone()], u64::MAX, true).await {
            Err(_) if self.skips_values(&job) => return Ok(Some(JobStatus::without_values(job))),
            Err(error) if error.is(ErrorCode::Retry) => self.read_latest_job(job.id, false).await?,
            read => read?.pop(),
        };
        Ok(present.map(|present| JobStatus {
            arguments: present.arguments,
            progress: present.progress.filter(|_| job.record.end.is_none()),
            ..JobStatus::without_values(job)
        }))
    }
}
