//! Listing jobs across all partitions, newest first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use laneway_core::ids::{Offset, PartitionId};
use laneway_core::messages::jobs::{JobFilter, JobId, JobKey, Listed, Located, PackQuery};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Jobs;
use crate::api::RequestError;
use crate::budget;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::read::{FullJob, JobStatus, Response};
use crate::messages::{Error, Page, PageRequest, WallTime, validate};
use crate::routing::AtLeader;

/// Room for a job without its values, with a long error.
pub(super) const LISTED_JOB_BYTES: u64 = 8 << 10;

/// However many partitions share a scan, each may return this many jobs.
const PARTITION_JOBS_MIN: usize = 16;

impl Jobs {
    /// Jobs without their values. A page may be short or empty and still have a cursor.
    pub fn jobs<'a>(&'a self, mut filter: JobFilter, page: &'a PageRequest) -> Response<'a, Page<JobStatus>> {
        Box::pin(async move {
            let cursor: Option<String> = validate::page(page).map_err(failed)?;
            resume(&mut filter, cursor.as_deref())?;
            let limit = page.limit as usize;
            let grant = budget::reserve_exactly(LISTED_JOB_BYTES * u64::from(page.limit)).await?;
            let (jobs, end) = merge(self.ask_lists(filter, Scan::default(), limit).await?, limit);
            let items: Vec<JobStatus> = jobs.into_iter().map(|(_, job)| job.into()).collect();
            grant.keep(items.iter().map(JobStatus::bytes).sum());
            let next_cursor = end.map(format_cursor);
            Ok(Page { items, next_cursor })
        })
    }

    /// Up to `limit` jobs, for which the caller has reserved memory.
    pub(super) async fn scan_jobs(
        &self,
        filter: &JobFilter,
        scan: Scan,
        limit: usize,
    ) -> Result<Listed<FullJob>, RequestError> {
        let share = limit / usize::from(self.router.slots().count());
        let first = share.max(PARTITION_JOBS_MIN).min(limit);
        let lists = self.ask_lists(filter.clone(), scan, first).await?;
        let head = |(jobs, end): &Listed<FullJob>| jobs.first().map(|(key, _)| *key).or(*end);
        let heads: Vec<JobKey> = lists.iter().filter_map(head).collect();
        let (mut jobs, end) = merge(lists, limit);
        let Some(end) = end.filter(|_| jobs.len() <= limit / 2) else {
            return Ok((jobs, end));
        };
        // Consecutive sends often share a partition, and then the others' jobs were too old for this page.
        // Rather than read those again for every share, continue in the time before they begin.
        let (reached, older): (Vec<JobKey>, Vec<JobKey>) = heads.into_iter().partition(|head| *head >= end);
        let floor = older.into_iter().max().map(|(time, _)| WallTime(time.0 + 1));
        let rest = JobFilter {
            since: floor.unwrap_or(filter.since),
            before: Some(end),
            ..filter.clone()
        };
        let room = limit - jobs.len();
        let second = room.div_ceil(reached.len());
        let (more, stopped) = merge(self.ask_lists(rest, scan, second).await?, room);
        jobs.extend(more);
        let at_floor = floor.map(|time| end.min((time, JobId(0))));
        Ok((jobs, stopped.or(at_floor)))
    }

    /// Up to `limit` jobs of each partition.
    async fn ask_lists(
        &self,
        mut filter: JobFilter,
        scan: Scan,
        limit: usize,
    ) -> Result<Vec<Listed<FullJob>>, RequestError> {
        let group = filter.group.take();
        self.router
            .ask_all(ListJobs {
                filter,
                group,
                scan,
                limit,
            })
            .await
    }
}

/// Narrows the filter to the jobs after the cursor.
pub(super) fn resume(filter: &mut JobFilter, cursor: Option<&str>) -> Result<(), RequestError> {
    if let Some(text) = cursor {
        let key = parse_cursor(text).ok_or_else(|| failed(Error::invalid_cursor()))?;
        filter.before = Some(filter.before.map_or(key, |before| before.min(key)));
    }
    Ok(())
}

pub(super) fn format_cursor((time, id): JobKey) -> String {
    format!("{}.{id}", time.0)
}

fn parse_cursor(text: &str) -> Option<JobKey> {
    let (time, id) = text.split_once('.')?;
    Some((WallTime(time.parse().ok()?), id.parse().ok()?))
}

/// The partitions' lists are all complete only down to the latest of their ends.
fn merge<T>(lists: Vec<Listed<T>>, limit: usize) -> Listed<T> {
    let mut end = lists.iter().filter_map(|(_, end)| *end).max();
    let all = lists.into_iter().flat_map(|(jobs, _)| jobs);
    let mut all: Vec<_> = all.filter(|(key, _)| Some(*key) >= end).collect();
    all.sort_unstable_by_key(|(key, _)| Reverse(*key));
    if all.len() > limit {
        all.truncate(limit);
        end = all.last().map(|(key, _)| *key);
    }
    (all, end)
}

/// What a scan asks of the partitions.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) only_open: bool,
    /// The jobs come with the frames of their arguments, and the open ones with their progress.
    pub(crate) with_arguments: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListJobs {
    pub(crate) filter: JobFilter,
    /// The filter's tenant, which its encoding leaves out.
    pub(crate) group: Option<String>,
    pub(crate) scan: Scan,
    pub(crate) limit: usize,
}

impl AtLeader for ListJobs {
    const WRITES: bool = false;
    type Answer = Listed<FullJob>;

    async fn run(mut self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        self.filter.group = self.group.take();
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        if !self.scan.with_arguments {
            return self
                .list(&leader, |status| JobStatus::without_values(status.job))
                .await;
        }
        let only_arguments = |status: JobStatus| JobStatus {
            arguments: status.arguments,
            ..JobStatus::without_values(status.job)
        };
        leader
            .add_arguments(self.list(&leader, only_arguments).await?)
            .await
    }
}

impl ListJobs {
    /// `keep` drops the values of a packed job that are not wanted.
    async fn list(
        self,
        leader: &Leader<'_>,
        keep: fn(JobStatus) -> JobStatus,
    ) -> Result<Listed<FullJob>, RequestError> {
        let (filter, limit, only_open) = (self.filter.clone(), self.limit, self.scan.only_open);
        let listed = leader.query(move |tables, now| {
            let (mut jobs, end) = if only_open {
                tables.list_open_jobs(&self.filter, limit, now.wall)
            } else {
                tables.list_jobs(&self.filter, limit, now.wall)
            };
            for (_, located) in &mut jobs {
                if let Located::Record(job) = located {
                    job.wait = tables.job_wait(job, now);
                }
            }
            // The page ends where the list of the jobs in memory does, if not sooner.
            let mut query = PackQuery::of_jobs(&self.filter);
            query.since = end.map_or(query.since, |(time, _)| time.max(query.since));
            let scan = (!only_open).then(|| tables.packs_to_list(query, limit, now.wall));
            (jobs, end, scan.filter(|scan| !scan.is_empty()))
        });
        let (mut jobs, end, scan) = listed.await?;
        let mut views = Vec::from_iter(jobs.iter_mut().filter_map(|(_, located)| match located {
            Located::Record(job) => Some(&mut **job),
            Located::Legacy(..) => None,
        }));
        leader
            .show_waits_by_clock(Vec::from_iter(views.iter_mut().map(|job| &mut **job)))
            .await?;
        let records = views.into_iter().map(|job| (job.id, &mut job.record)).collect();
        leader.join_attempts(records).await?;
        let packed = jobs.iter().filter_map(|(_, located)| match located {
            Located::Legacy(id, frame) => Some((*id, *frame)),
            Located::Record(_) => None,
        });
        let mut packed = leader.unpack_intact(packed.collect(), keep).await?;
        let jobs = jobs.into_iter().filter_map(|(key, located)| {
            let status = match located {
                Located::Record(job) => JobStatus::without_values(*job),
                Located::Legacy(id, _) => packed.remove(&id)?,
            };
            let matches = filter
                .name
                .as_ref()
                .is_none_or(|name| name == status.job.record.name());
            matches.then(|| (key, status.into()))
        });
        let in_memory = (jobs.collect(), end);
        let Some(scan) = scan else { return Ok(in_memory) };
        let on_disk = leader.list_packed(scan, filter, keep).await?;
        Ok(merge(vec![in_memory, on_disk], limit))
    }
}

impl Leader<'_> {
    /// [`Self::unpack`], without the legacy packs that are skipped as damaged.
    async fn unpack_intact(
        &self,
        mut wanted: Vec<(JobId, Offset)>,
        keep: fn(JobStatus) -> JobStatus,
    ) -> Result<BTreeMap<JobId, JobStatus>, RequestError> {
        loop {
            let (result, before) = (self.unpack(wanted.clone(), keep).await, wanted.len());
            if result.is_err() && self.skips_damage() {
                wanted.retain(|(id, frame)| !self.has_damage(id.slot(), [*frame]));
            }
            if wanted.len() == before {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_where_the_first_partition_stopped() {
        let key = |time| (WallTime(time), JobId(0));
        let list = |times: &[u64], end: Option<u64>| -> Listed<()> {
            (times.iter().map(|time| (key(*time), ())).collect(), end.map(key))
        };
        let lists = || vec![list(&[9, 4], None), list(&[8], Some(5)), list(&[7, 3], Some(3))];
        assert_eq!(merge(lists(), 5), list(&[9, 8, 7], Some(5)));
        assert_eq!(merge(lists(), 2), list(&[9, 8], Some(8)));
        assert_eq!(
            merge(vec![list(&[2], None), list(&[1], None)], 2),
            list(&[2, 1], None)
        );
    }
}
