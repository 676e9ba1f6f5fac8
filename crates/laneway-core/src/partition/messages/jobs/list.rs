//! Listing jobs, newest first. A page merges the ordered groups, so its cost depends on their number and not
//! on that of the records.

use std::collections::BinaryHeap;

use super::index::Group;
use crate::messages::jobs::{JobFilter, JobId, JobKey, JobState, Listed, Located, PackedJob};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

/// Jobs that one page looks at.
const SCAN_MAX: usize = 16_384;

/// Descending. A packed job comes with the number of its pack.
type Source<'a> = Box<dyn Iterator<Item = (JobKey, Option<(u32, PackedJob)>)> + 'a>;

impl JobFilter {
    fn includes(&self, group: &Group, project: &str, queue: &str) -> bool {
        let may_be = |state: JobState| match group.end {
            Some(end) => end.state() == state,
            None => matches!(state, JobState::Waiting | JobState::Ready | JobState::Running),
        };
        self.project == project
            && self.queue.as_ref().is_none_or(|wanted| wanted == queue)
            && self.state.is_none_or(may_be)
    }
}

impl MessageTables {
    /// A packed job may have another name than the filter's, which only its frame can tell.
    #[doc(hidden)]
    pub fn list_jobs(&self, filter: &JobFilter, limit: usize, now: WallTime) -> Listed<Located> {
        let mut sources: Vec<_> = self.sources_of(filter).map(Iterator::peekable).collect();
        let heads = sources.iter_mut().enumerate();
        let mut heads: BinaryHeap<_> = heads.filter_map(|(at, it)| Some((it.peek()?.0, at))).collect();
        let name_hash = filter.name.as_deref().map(PackedJob::name_hash);
        let (mut found, mut last) = (Vec::new(), None);
        for _ in 0..SCAN_MAX {
            let Some((key, at)) = heads.pop().filter(|((time, _), _)| *time >= filter.since) else {
                return (found, None);
            };
            let packed = sources[at].next().and_then(|(_, packed)| packed);
            heads.extend(sources[at].peek().map(|(key, _)| (*key, at)));
            let located = match packed {
                None => self.matching_record(key.1, filter, now),
                Some((_, job)) if name_hash.is_some_and(|hash| !job.may_be_named(hash)) => None,
                Some((number, job)) => {
                    let pack = &self.packs[&number];
                    (now < pack.expires(job.ended)).then_some(Located::Packed(job.id, pack.frame))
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

    fn matching_record(&self, id: JobId, filter: &JobFilter, now: WallTime) -> Option<Located> {
        let record = self.live_record(id, now)?;
        let matches = filter.name.as_ref().is_none_or(|name| name == record.name())
            && filter
                .state
                .is_none_or(|state| state == self.job_state(record, now));
        let view = matches.then(|| self.job_view(id, now)).flatten()?;
        Some(Located::Record(Box::new(view)))
    }

    fn sources_of<'a>(&'a self, filter: &'a JobFilter) -> impl Iterator<Item = Source<'a>> {
        let before = filter.before.unwrap_or((WallTime(u64::MAX), JobId(0)));
        let records = self.index.jobs.groups.iter().filter_map(move |(group, keys)| {
            let any = &self.records[&keys.first()?.1];
            let jobs = keys.range(..before).rev().map(|key| (*key, None));
            let is_included = filter.includes(group, &any.project, &any.queue_name);
            is_included.then(|| Box::new(jobs) as Source<'a>)
        });
        let packs = self.index.jobs.packs.iter().filter_map(move |(group, packs)| {
            let any = &self.packs[&packs.first()?.1];
            let jobs = packs.range(..(before, 0)).rev().flat_map(move |&(_, number)| {
                let jobs = &self.packs[&number].jobs;
                let jobs = &jobs[..jobs.partition_point(|job| (job.ended, job.id) < before)];
                jobs.iter()
                    .rev()
                    .map(move |job| ((job.ended, job.id), Some((number, *job))))
            });
            let is_included = filter.includes(group, &any.project, &any.queue_name);
            is_included.then(|| Box::new(jobs) as Source<'a>)
        });
        records.chain(packs)
    }
}
