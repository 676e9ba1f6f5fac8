//! Searching the frames of record packs. The caller reads them, so that it can do so outside the actor.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{
    JobFilter, JobId, JobKey, Label, Listed, PackEntry, PackFrame, PackId, PackKey, PackView, RecordPack,
};
use crate::time::WallTime;

/// A page reads the frames that reach across its start, one for each of its entries, and at most this many
/// more.
const SPARE_FRAMES_MAX: usize = 64;

pub type ReadPack<'a, E> = &'a mut dyn FnMut(PackId) -> Result<PackFrame, E>;

/// The first entry that `pick` takes. It also gets the entry's pack and index.
pub fn find_entry<T, E>(
    views: &[PackView],
    read: ReadPack<'_, E>,
    mut pick: impl FnMut(PackId, u16, &PackEntry<'_>) -> Option<T>,
) -> Result<Option<T>, E> {
    for view in views {
        let frame = read(view.id)?;
        let found = view
            .entries(&frame)
            .find_map(|(index, entry)| pick(view.id, index, &entry));
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Selects the entries that have all of these labels, in a range of a listing.
#[derive(Clone, Debug)]
pub struct PackQuery {
    pub project: String,
    pub labels: Vec<Label>,
    pub since: WallTime,
    pub before: JobKey,
}

impl PackQuery {
    pub fn of_jobs(filter: &JobFilter) -> Self {
        let labels = [
            filter.group.as_deref().map(Label::tenant),
            filter.name.as_deref().map(Label::name),
            filter.queue.as_deref().map(Label::queue),
            filter.state.map(Label::state),
        ];
        Self {
            project: filter.project.clone(),
            labels: labels.into_iter().flatten().collect(),
            since: filter.since,
            before: filter.before.unwrap_or((WallTime(u64::MAX), JobId(0))),
        }
    }

    pub fn matches(&self, entry: &PackEntry<'_>) -> bool {
        entry.time >= self.since && entry.key() < self.before && self.labels.iter().all(|it| entry.has(*it))
    }

    pub(crate) fn may_match(&self, pack: &RecordPack, now: WallTime) -> bool {
        let summary = &pack.summary;
        now < summary.expires
            && summary.newest >= self.since
            && (summary.oldest, JobId(0)) < self.before
            && *pack.project == *self.project
            && self
                .labels
                .iter()
                .all(|it| summary.filter.may_hold(PackKey::label(*it)))
    }
}

/// Every entry of a pack with this newest time comes before the key.
fn bound(newest: WallTime) -> JobKey {
    (WallTime(newest.0.saturating_add(1)), JobId(0))
}

/// The packs that one page of a listing may need.
#[derive(Clone, Debug)]
pub struct PackScan {
    query: PackQuery,
    limit: usize,
    /// Newest first.
    views: Vec<PackView>,
    /// The packs that were left out have only entries before this key.
    end: Option<JobKey>,
}

impl PackScan {
    pub(crate) fn new(
        query: PackQuery,
        limit: usize,
        mut packs: Vec<(PackId, &RecordPack)>,
        now: WallTime,
    ) -> Self {
        // The page can end only below the packs that reach across its start.
        let crossing = packs
            .iter()
            .filter(|(_, pack)| bound(pack.summary.newest) >= query.before);
        let (taken, mut end) = (crossing.count() + limit + SPARE_FRAMES_MAX, None);
        let order = |(id, pack): &(PackId, &RecordPack)| Reverse((pack.summary.newest, *id));
        if packs.len() > taken {
            let (_, (_, next), _) = packs.select_nth_unstable_by_key(taken, order);
            end = Some(bound(next.summary.newest));
            packs.truncate(taken);
        }
        packs.sort_unstable_by_key(order);
        let views = packs
            .into_iter()
            .map(|(id, pack)| PackView::new(id, pack, now))
            .collect();
        Self {
            query,
            limit,
            views,
            end,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    /// A page of the entries that `decode` takes. It holds one frame at a time.
    pub fn list<T, E>(
        &self,
        read: ReadPack<'_, E>,
        mut decode: impl FnMut(&PackEntry<'_>) -> Result<Option<T>, E>,
    ) -> Result<Listed<T>, E> {
        let limit = self.limit;
        // One more than the limit shows that the page is not the last.
        let mut best: BTreeMap<JobKey, T> = BTreeMap::new();
        let is_too_old = |best: &BTreeMap<JobKey, T>, key: JobKey| {
            best.len() > limit && best.first_key_value().is_some_and(|(worst, _)| key <= *worst)
        };
        for view in &self.views {
            if is_too_old(&best, bound(view.newest)) {
                break;
            }
            let frame = read(view.id)?;
            let entries = view.entries(&frame).map(|(_, entry)| entry);
            let is_wanted =
                |entry: &PackEntry<'_>| self.query.matches(entry) && !is_too_old(&best, entry.key());
            let mut wanted: Vec<_> = entries.filter(is_wanted).collect();
            wanted.sort_unstable_by_key(|entry| Reverse(entry.key()));
            for entry in wanted {
                if is_too_old(&best, entry.key()) {
                    break;
                }
                best.extend(decode(&entry)?.map(|item| (entry.key(), item)));
                if best.len() > limit + 1 {
                    best.pop_first();
                }
            }
        }
        let complete = best.into_iter().rev().filter(|(key, _)| Some(*key) >= self.end);
        let mut found: Vec<_> = complete.collect();
        if found.len() <= limit {
            return Ok((found, self.end));
        }
        found.truncate(limit);
        let end = found.last().map(|(key, _)| *key);
        Ok((found, end))
    }
}
