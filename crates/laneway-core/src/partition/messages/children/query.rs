//! Reading what a job's children have come to.

use std::borrow::Cow;

use super::index::Tally;
use crate::messages::jobs::{ChildOutcomes, ChildPlace, ChildWait, JobId, JobRecord, child_key_hash};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

impl MessageTables {
    /// `None` if the job has no children with this key.
    pub fn children_have_ended(&self, id: JobId, key: &str) -> Option<bool> {
        let tally = self.index.children.tallies.get(&(id, child_key_hash(key)))?;
        self.parent_of_held(id)?;
        Some(tally.ended == tally.count)
    }

    /// The keys under which the job holds children.
    pub fn child_keys(&self, id: JobId) -> u32 {
        let keys = self.index.children.key_counts.get(&id);
        keys.map_or(0, |keys| u32::try_from(*keys).unwrap_or(u32::MAX))
    }

    /// Visits up to `limit` children and keys, from a place on.
    pub fn child_outcomes(&self, id: JobId, from: ChildPlace, limit: usize, now: WallTime) -> ChildOutcomes {
        let (mut page, mut visited) = (ChildOutcomes::default(), 0);
        for (key, tally) in self.current_tallies(id, from.0) {
            let has_ended = tally.ended == tally.count;
            let first = if has_ended && key == from.0 { from.1 } else { 0 };
            // Any other key counts as one visit.
            let end = if has_ended { tally.count } else { 1 };
            for (index, child) in (first..end).zip(self.index.children.held(id, (key, first))) {
                if visited == limit {
                    page.next = Some((key, index));
                    return page;
                }
                visited += 1;
                if has_ended {
                    page.ended.extend(self.job_view(child, now));
                } else if tally.sent == tally.count {
                    page.pending.extend(self.key_of(child).map(|text| (key, text)));
                }
            }
        }
        page
    }

    pub fn child_waits(&self, id: JobId) -> impl Iterator<Item = ChildWait> {
        let tallies = self.current_tallies(id, 0);
        let open = tallies.filter(|(_, tally)| tally.ended < tally.count);
        open.filter_map(move |(key, Tally { count, ended, .. })| {
            let key = self.key_of(self.index.children.held(id, (key, 0)).next()?)?;
            Some(ChildWait { key, count, ended })
        })
    }

    /// The job's record, if it holds children that count for it. They do not once it has forgotten them, or
    /// if it has only the id of their parent.
    pub(super) fn parent_of_held(&self, id: JobId) -> Option<Cow<'_, JobRecord>> {
        let child = self.index.children.held(id, (0, 0)).next()?;
        let (number, record) = (self.records[&child].parent()?.number, self.stored_job(id)?);
        let family = record.family()?;
        (family.forgotten..family.sent)
            .contains(&number)
            .then_some(record)
    }

    fn current_tallies(&self, id: JobId, from: u128) -> impl Iterator<Item = (u128, Tally)> {
        let tallies = self
            .parent_of_held(id)
            .map(|_| self.index.children.tallies(id, from));
        tallies.into_iter().flatten()
    }

    fn key_of(&self, child: JobId) -> Option<Box<str>> {
        Some(self.records[&child].parent()?.key.clone())
    }
}
