//! Finding the pack of a job by its id, in 8 bytes for each job.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::jobs::JobId;
use crate::partition::messages::index::set_member;

/// The [`tag`] of each packed job, with the number of its pack.
#[derive(Debug, Default, PartialEq)]
pub(super) struct TagIndex(BTreeSet<(u32, u32)>);

/// The first 32 bits of an id.
pub(super) fn tag(id: JobId) -> u32 {
    u32::try_from(id.0 >> 96).expect("32 bits are left")
}

/// The number of a new pack with this job. A counter would have to be shared by the halves of a split.
pub(super) fn free_number<T>(packs: &BTreeMap<u32, T>, first: JobId) -> u32 {
    let mut number = tag(first);
    while packs.contains_key(&number) {
        number = number.wrapping_add(1);
    }
    number
}

impl TagIndex {
    pub(super) fn set(&mut self, id: JobId, number: u32, exists: bool) {
        set_member(&mut self.0, (tag(id), number), exists);
    }

    /// Removes a job's entry, unless one of the jobs that stay in its pack shares it.
    pub(super) fn remove(&mut self, id: JobId, number: u32, mut staying: impl Iterator<Item = JobId>) {
        if staying.all(|other| tag(other) != tag(id)) {
            self.set(id, number, false);
        }
    }

    /// The packs with a job whose id begins like this one.
    pub(super) fn packs_like(&self, id: JobId) -> impl Iterator<Item = u32> {
        let entries = self.0.range((tag(id), 0)..=(tag(id), u32::MAX));
        entries.map(|(_, number)| *number)
    }

    /// The jobs from an id on, ascending. `like` finds those that share the tag of an id.
    pub(super) fn ascending<T, I: Iterator<Item = (JobId, T)>>(
        &self,
        from: JobId,
        like: impl Fn(JobId) -> I,
    ) -> impl Iterator<Item = T> {
        let next = move |first: u32| self.0.range((first, 0)..).next().map(|(tag, _)| *tag);
        let tags = std::iter::successors(next(tag(from)), move |tag| next(tag.checked_add(1)?));
        tags.flat_map(move |tag| {
            let jobs = like(JobId(u128::from(tag) << 96));
            let mut jobs: Vec<_> = jobs.filter(|(id, _)| *id >= from).collect();
            jobs.sort_unstable_by_key(|(id, _)| *id);
            jobs.into_iter().map(|(_, job)| job)
        })
    }
}
