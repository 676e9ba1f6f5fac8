//! Listing jobs, newest first. A page merges the ordered groups, so its cost depends on their number and on
//! that of the dormant packs, and not on that of the records.

use std::collections::BinaryHeap;

use crate::messages::jobs::{
    DormantJobPack, JobEnd, JobFilter, JobId, JobKey, JobState, LegacyJob, Listed, Located,
};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

/// Jobs that one page looks at.
const SCAN_MAX: usize = 16_384;

/// Descending. A packed job comes with the number of its pack.
type Source<'a> = Box<dyn Iterator<Item = (JobKey, Option<(u32, LegacyJob)>)> + 'a>;

impl JobFilter {
    fn includes(&self, end: Option<JobEnd>, project: &str, queue: &str) -> bool {
        self.includes_queue(project, queue) && self.includes_end(end)
    }

    fn includes_queue(&self, project: &str, queue: &str) -> bool {
        self.project == project && self.queue.as_ref().is_none_or(|wanted| wanted == queue)
    }

    fn includes_end(&self, end: Option<JobEnd>) -> bool {
        self.state.is_none_or(|state| match end {
            Some(end) => end.state() == state,
            None => matches!(state, JobState::Waiting | JobState::Ready | JobState::Running),
        })
    }

    fn may_include(&self, pack: &DormantJobPack) -> bool {
        pack.queue_names()
            .any(|(project, queue)| self.includes_queue(project, queue))
            && pack.ends().any(|end| self.includes_end(end))
    }
}

impl MessageTables {
    /// Without the jobs in record packs. Only its frame can tell whether a packed job has the filter's name
    /// and tenant.
    pub fn list_jobs(&self, filter: &JobFilter, limit: usize, now: WallTime) -> Listed<Located> {
        let states = filter.state.as_slice();
        self.list_in_states(filter, states, limit, now)
    }

    /// The jobs that have not ended, whatever the filter's state. It visits no finished record.
    pub fn list_open_jobs(&self, filter: &JobFilter, limit: usize, now: WallTime) -> Listed<Located> {
        // Open jobs of all three states share their groups.
        let filter = JobFilter {
            state: Some(JobState::Ready),
            ..filter.clone()
        };
        let states = [JobState::Waiting, JobState::Ready, JobState::Running];
        self.list_in_states(&filter, &states, limit, now)
    }

    /// With no `states`, a record may have any.
    fn list_in_states(
        &self,
        filter: &JobFilter,
        states: &[JobState],
        limit: usize,
        now: WallTime,
    ) -> Listed<Located> {
        let mut sources: Vec<_> = self.sources_of(filter).map(Iterator::peekable).collect();
        let heads = sources.iter_mut().enumerate();
        let mut heads: BinaryHeap<_> = heads.filter_map(|(at, it)| Some((it.peek()?.0, at))).collect();
        let name_hash = filter.name.as_deref().map(LegacyJob::name_hash);
        let (mut found, mut last) = (Vec::new(), None);
        for _ in 0..SCAN_MAX {
            let Some((key, at)) = heads.pop().filter(|((time, _), _)| *time >= filter.since) else {
                return (found, None);
            };
            let packed = sources[at].next().and_then(|(_, packed)| packed);
            heads.extend(sources[at].peek().map(|(key, _)| (*key, at)));
            let located = match packed {
                None => self.matching_record(key.1, filter, states, now),
                Some((_, job)) if name_hash.is_some_and(|hash| !job.may_be_named(hash)) => None,
                Some((number, job)) => {
                    let pack = &self.legacy_packs[&number];
                    (now < pack.expires(job.ended)).then_some(Located::Legacy(job.id, pack.frame))
                }
            };
            if located.is_some() && found.len() == limit {
                break;
            }
            found.extend(located.map(|located| (key, located)));
            last = Some(key);
        }
        (found, last)
    }

    fn matching_record(
        &self,
        id: JobId,
        filter: &JobFilter,
        states: &[JobState],
        now: WallTime,
    ) -> Option<Located> {
        let record = self.live_record(id, now)?;
        let matches = filter.includes_queue(&record.project, &record.queue_name)
            && filter.name.as_ref().is_none_or(|name| name == record.name())
            && filter
                .group
                .as_deref()
                .is_none_or(|group| record.tenant() == Some(group))
            && (states.is_empty() || states.contains(&self.job_state(&record, now)));
        let view = matches.then(|| self.job_view(id, now)).flatten()?;
        Some(Located::Record(Box::new(view)))
    }

    fn sources_of<'a>(&'a self, filter: &'a JobFilter) -> impl Iterator<Item = Source<'a>> {
        let before = filter.before.unwrap_or((WallTime(u64::MAX), JobId(0)));
        let records = self.index.jobs.groups.iter().filter_map(move |(group, keys)| {
            let any = &self.records[&keys.first()?.1];
            let jobs = keys.range(..before).rev().map(|key| (*key, None));
            let is_included = filter.includes(group.end, &any.project, &any.queue_name);
            is_included.then(|| Box::new(jobs) as Source<'a>)
        });
        let packs = self
            .index
            .jobs
            .legacy_packs
            .iter()
            .filter_map(move |(group, packs)| {
                let any = &self.legacy_packs[&packs.first()?.1];
                let jobs = packs.range(..(before, 0)).rev().flat_map(move |&(_, number)| {
                    let jobs = &self.legacy_packs[&number].jobs;
                    let jobs = &jobs[..jobs.partition_point(|job| (job.ended, job.id) < before)];
                    jobs.iter()
                        .rev()
                        .map(move |job| ((job.ended, job.id), Some((number, *job))))
                });
                let is_included = filter.includes(group.end, &any.project, &any.queue_name);
                is_included.then(|| Box::new(jobs) as Source<'a>)
            });
        let dormant = self.dormant_before(filter, before).map(|key| (key, None));
        records.chain(packs).chain([Box::new(dormant) as Source<'a>])
    }

    /// Descending. Dormant packs overlap in time, so each waits under an upper bound of its keys, and is
    /// searched only when that bound is the highest.
    fn dormant_before(&self, filter: &JobFilter, before: JobKey) -> impl Iterator<Item = JobKey> {
        let packs = self
            .dormant
            .iter()
            .filter(|(_, pack)| pack.oldest() <= before.0 && filter.may_include(pack));
        let bound = |pack: &DormantJobPack| before.min((WallTime(pack.newest.0.saturating_add(1)), JobId(0)));
        let mut heads: BinaryHeap<_> = packs
            .map(|(number, pack)| (bound(pack), false, *number))
            .collect();
        std::iter::from_fn(move || {
            loop {
                let (key, is_job, number) = heads.pop()?;
                let pack = &self.dormant[&number];
                let earlier = pack.indexes().map(|at| pack.key(at)).filter(|other| *other < key);
                heads.extend(earlier.max().map(|next| (next, true, number)));
                if is_job {
                    return Some(key);
                }
            }
        })
    }
}
