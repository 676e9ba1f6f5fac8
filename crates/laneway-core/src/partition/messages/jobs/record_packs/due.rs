//! Chooses the records to pack and the packs to merge.
//!
//! A busy slot gets a small pack every few seconds, and those are merged once. A quiet one gets its few
//! records together with all other slots, so that they share a log entry, and each time merges them with its
//! smallest packs.

mod workflows;

use std::collections::BTreeMap;

use super::{MergeKey, merge_key};
use crate::ids::{Offset, Slot};
use crate::messages::jobs::{
    JobId, JobKey, JobLists, PACK_BYTES_MAX, PACK_ENTRIES_MAX, PackId, PackPlan, PackPolicy, PackSource,
};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

/// A pack joins a merge if it is at most this many times the size of the newer ones. So a record is copied a
/// number of times that is logarithmic in the size of a pack.
const MERGE_RATIO: u64 = 8;

/// A busy slot merges its small packs once it has this many.
const SMALL_PACKS_MAX: usize = 8;

/// A slot that has finished nothing for so long merges the small packs that are left.
const IDLE_SECONDS: u64 = 30;

/// A record that expires this soon would be gone before its pack is committed.
const MARGIN_SECONDS: u64 = 2;

/// About what the plans of one call read and write.
const PLANNED_BYTES_MAX: u64 = 8 << 20;

/// About what an entry takes without its texts and values.
const ENTRY_BYTES: u64 = 192;

/// A plan, with the estimated size of its frame.
struct Draft {
    plan: PackPlan,
    entries: usize,
    bytes: u64,
}

impl Draft {
    fn new(slot: Slot, project: &str, keep_seconds: u32) -> Self {
        let plan = PackPlan {
            slot,
            project: project.into(),
            keep_seconds,
            sources: Vec::new(),
        };
        Self {
            plan,
            entries: 0,
            bytes: 0,
        }
    }

    /// The first source always fits.
    fn try_add(&mut self, source: PackSource, entries: usize, bytes: u64) -> bool {
        let is_over = self.entries + entries > PACK_ENTRIES_MAX || self.bytes + bytes > PACK_BYTES_MAX;
        if is_over && self.entries > 0 {
            return false;
        }
        self.plan.sources.push(source);
        self.entries += entries;
        self.bytes += bytes;
        true
    }
}

#[derive(Default)]
struct Plans {
    all: Vec<(PackPlan, u64)>,
    bytes: u64,
}

impl Plans {
    fn has_room(&self) -> bool {
        self.bytes < PLANNED_BYTES_MAX
    }

    fn push(&mut self, Draft { mut plan, bytes, .. }: Draft) {
        plan.sources.sort_unstable();
        self.all.push((plan, bytes));
        self.bytes += bytes;
    }
}

fn entry_bytes(tables: &MessageTables, id: JobId) -> u64 {
    let record = &tables.records[&id];
    let lists = tables.job_lists(id).and_then(JobLists::packed_bytes).unwrap_or(0);
    let attempts = record.stored_attempts.as_ref().map_or(0, |it| it.bytes);
    let details = record.details.as_deref().map_or(0, crate::memory::content_bytes);
    ENTRY_BYTES + record.error_bytes() + record.values_size() + u64::from(attempts) + details + lists
}

fn minus_seconds(time: WallTime, seconds: u64) -> WallTime {
    WallTime(time.0.saturating_sub(seconds * 1_000_000))
}

impl MessageTables {
    /// The packs that are worth making now, each with about its size. No two share a source.
    pub fn record_packs_due(&self, now: WallTime, policy: PackPolicy) -> Vec<(PackPlan, u64)> {
        let mut plans = Plans::default();
        self.plan_records(now, policy, &mut plans);
        self.plan_workflows(now, policy, &mut plans);
        self.plan_merges(now, &mut plans);
        self.plan_conversions(&mut plans);
        plans.all
    }

    fn plan_records(&self, now: WallTime, policy: PackPolicy, plans: &mut Plans) {
        let aged = WallTime(minus_seconds(now, policy.age_seconds).0.min(now.0 / 1000 * 1000));
        let mut found: BTreeMap<(Slot, u32, &str), Vec<_>> = BTreeMap::new();
        let mut is_overdue = false;
        for (group, keys) in &self.index.jobs.groups {
            let Some((slot, keep_seconds)) = group.packing else {
                continue;
            };
            let lasting = minus_seconds(now.plus_seconds(MARGIN_SECONDS), keep_seconds.into());
            let keys = keys.range((lasting.min(aged), JobId(0))..(aged, JobId(0)));
            let Some((oldest, id)) = keys.clone().next() else {
                continue;
            };
            is_overdue |= oldest.plus_seconds(policy.patience_seconds) <= now;
            let project = &*self.records[id].project;
            found.entry((slot, keep_seconds, project)).or_default().push(keys);
        }
        let jobs_min = if is_overdue { 1 } else { policy.jobs_min };
        for ((slot, keep_seconds, project), groups) in found {
            let keys = || groups.iter().cloned().flatten();
            if !plans.has_room() || keys().nth(jobs_min - 1).is_none() {
                continue;
            }
            let mut draft = Draft::new(slot, project, keep_seconds);
            let add = |draft: &mut Draft, key: &JobKey| {
                draft.try_add(PackSource::Record(*key), 1, entry_bytes(self, key.1))
            };
            for key in keys() {
                if !add(&mut draft, key) {
                    if !plans.has_room() {
                        break;
                    }
                    plans.push(std::mem::replace(
                        &mut draft,
                        Draft::new(slot, project, keep_seconds),
                    ));
                    add(&mut draft, key);
                }
            }
            let (records, bytes) = (draft.entries, draft.bytes);
            let is_full = self.add_small_packs(&mut draft, Offset(u64::MAX));
            let packs = draft.plan.sources.len() - records + 1;
            if records >= policy.jobs_min && !is_full && packs < SMALL_PACKS_MAX {
                draft.plan.sources.truncate(records);
                draft.bytes = bytes;
            }
            plans.push(draft);
        }
    }

    /// Adds small packs of the draft's slot, from `newest` down. Returns whether it stopped at a full draft.
    fn add_small_packs(&self, draft: &mut Draft, newest: Offset) -> bool {
        let slot = draft.plan.slot;
        let key = merge_key(slot, draft.plan.keep_seconds, &draft.plan.project);
        let small = &self.index.jobs.record_packs.small;
        for &(_, frame) in small.range((key, Offset(0))..=(key, newest)).rev() {
            let pack = &self.record_packs[&PackId { slot, frame }];
            let (remaining, bytes) = (pack.remaining(), pack.remaining_bytes());
            if pack.project != draft.plan.project {
                continue;
            }
            if draft.entries > 0 && bytes > MERGE_RATIO * draft.bytes {
                break;
            }
            if !draft.try_add(PackSource::Pack { frame, remaining }, remaining.into(), bytes) {
                return true;
            }
        }
        false
    }

    fn plan_merges(&self, now: WallTime, plans: &mut Plans) {
        let key_of = |(plan, _): &(PackPlan, u64)| merge_key(plan.slot, plan.keep_seconds, &plan.project);
        let mut busy: Vec<MergeKey> = plans.all.iter().map(key_of).collect();
        busy.sort_unstable();
        let mut small = self.index.jobs.record_packs.small.iter().rev().peekable();
        while let Some(&(key @ (slot, keep_seconds, _), frame)) = small.next().filter(|_| plans.has_room()) {
            if small.peek().is_none_or(|(next, _)| *next != key) || busy.binary_search(&key).is_ok() {
                continue;
            }
            let newest = &self.record_packs[&PackId { slot, frame }];
            if now < newest.summary.newest.plus_seconds(IDLE_SECONDS) {
                continue;
            }
            let mut draft = Draft::new(slot, &newest.project, keep_seconds);
            self.add_small_packs(&mut draft, frame);
            if let [_, .., PackSource::Pack { frame: last, .. }] = draft.plan.sources[..] {
                while small.next_if(|next| **next >= (key, last)).is_some() {}
                plans.push(draft);
            }
        }
    }

    /// Plans to replace the legacy packs, which keep each job's id in memory.
    fn plan_conversions(&self, plans: &mut Plans) {
        for numbers in self.index.jobs.legacy_packs.values() {
            let mut packs = numbers
                .iter()
                .map(|(_, number)| (*number, &self.legacy_packs[number]))
                .peekable();
            while let Some((_, first)) = packs.peek() {
                if !plans.has_room() {
                    return;
                }
                let mut draft = Draft::new(first.slot, &first.project, first.keep_seconds);
                while let Some(&(number, pack)) = packs.peek() {
                    let jobs = u16::try_from(pack.jobs.len()).unwrap_or(u16::MAX);
                    let bytes = u64::from(jobs) * (u64::from(pack.bytes_each) + ENTRY_BYTES / 4);
                    let frame = pack.frame;
                    if !draft.try_add(PackSource::LegacyPack { number, frame, jobs }, jobs.into(), bytes) {
                        break;
                    }
                    packs.next();
                }
                plans.push(draft);
            }
        }
    }
}
