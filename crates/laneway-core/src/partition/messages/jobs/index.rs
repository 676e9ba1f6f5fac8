//! The indexes of job records.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::counts::JobCounters;
use super::dormant::index::DormantIndex;
use super::record_packs::RecordPackIndex;
use super::tags::TagIndex;
use crate::ids::{QueueId, Slot};
use crate::messages::jobs::{JobEnd, JobId, JobKey, JobRecord, JobStart, LEGACY_JOB_BYTES, LegacyPack};
use crate::messages::workflows::{Member, Phase};
use crate::messages::{MessageKey, Position};
use crate::partition::LoadError;
use crate::partition::messages::MessageTables;
use crate::partition::messages::index::{Index, set_member};
use crate::partition::messages::workflows::started::Pages;
use crate::rows::RowKey;
use crate::time::WallTime;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct JobIndex {
    /// Without the dormant jobs, like `expiring` and `groups`.
    pub(crate) by_position: BTreeMap<Position, JobId>,
    /// Ended jobs outside workflows, without those that have a dead letter.
    pub(crate) expiring: BTreeSet<(WallTime, JobId)>,
    /// Those that have one, by the end of their `keep`.
    pub(super) dead_letters: BTreeSet<(WallTime, JobId)>,
    pub(super) groups: BTreeMap<Group, BTreeSet<JobKey>>,
    /// The numbers of each group's packs, by their first job.
    pub(super) legacy_packs: BTreeMap<Group, BTreeSet<(JobKey, u32)>>,
    pub(super) legacy_ids: TagIndex,
    pub(super) expiring_legacy_packs: BTreeSet<(WallTime, u32)>,
    pub(super) record_packs: RecordPackIndex,
    pub(super) dormant: DormantIndex,
    pub(super) counters: JobCounters,
    /// The size of all values and packs.
    pub(super) value_bytes: u64,
    /// What the records and their values count towards each project's quota.
    pub(super) stored_bytes: BTreeMap<Box<str>, u64>,
}

/// Records that a listing includes or excludes together, and that may share a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    queue: QueueId,
    pub(super) end: Option<JobEnd>,
    /// The slot and `keep` of records that may be packed.
    pub(super) packing: Option<(Slot, u32)>,
}

impl Group {
    pub(super) fn of(id: JobId, record: &JobRecord) -> Self {
        let end = record.end.map(|(_, end)| end);
        Self {
            queue: record.queue,
            end,
            packing: record
                .may_move_to_disk()
                .then(|| (id.slot(), record.keep_seconds)),
        }
    }
}

fn set_in_group<T: Ord>(groups: &mut BTreeMap<Group, BTreeSet<T>>, group: Group, item: T, exists: bool) {
    let items = groups.entry(group).or_default();
    set_member(items, item, exists);
    if items.is_empty() {
        groups.remove(&group);
    }
}

pub(crate) fn set_entry<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, exists: bool) {
    if exists {
        map.insert(key, value);
    } else {
        map.remove(&key);
    }
}

/// Adds to a counter or subtracts from it. A counter of 0 has no entry.
pub(crate) fn adjust<K: Ord>(counters: &mut BTreeMap<K, u64>, key: K, amount: u64, adds: bool) {
    match counters.entry(key) {
        entry if adds => *entry.or_default() += amount,
        Entry::Occupied(mut entry) if *entry.get() > amount => *entry.get_mut() -= amount,
        Entry::Occupied(entry) => assert_eq!(entry.remove(), amount, "a counter fell below 0"),
        Entry::Vacant(_) => panic!("a counter fell below 0"),
    }
}

impl Index {
    pub(super) fn set_job(&mut self, id: JobId, record: &JobRecord, pages: &Pages, exists: bool) {
        self.steps.set_job(id, record, pages, exists);
        self.children.set_job(id, record, exists);
        if let Some(position) = record.position {
            set_entry(&mut self.jobs.by_position, position, id, exists);
        }
        let key = (record.end.map_or(record.sent, |(ended, _)| ended), id);
        set_in_group(&mut self.jobs.groups, Group::of(id, record), key, exists);
        if let Some(expires) = record.expires() {
            let set = match record.position {
                Some(_) => &mut self.jobs.dead_letters,
                None => &mut self.jobs.expiring,
            };
            set_member(set, (expires, id), exists);
        }
        self.jobs.dormant.count_packable(record.packable_span(), exists);
        self.jobs.count_record(record, exists);
    }
}

impl JobIndex {
    /// A record counts the same towards quotas while it is dormant.
    pub(super) fn count_record(&mut self, record: &JobRecord, exists: bool) {
        let attempts = record.stored_attempts.as_ref().map_or(0, |it| it.bytes);
        let bytes = record.values_size() + u64::from(attempts);
        if exists {
            self.value_bytes += bytes;
        } else {
            self.value_bytes -= bytes;
        }
        self.count_stored(&record.project, record.stored_bytes(), exists);
        let queue = (record.queue, &*record.project, &*record.queue_name);
        self.counters
            .adjust(queue, record.end.map(|(_, end)| end), 1, exists);
    }

    pub(super) fn set_legacy_pack(&mut self, number: u32, pack: &LegacyPack, exists: bool) {
        let group = Group {
            queue: pack.queue,
            end: Some(pack.end),
            packing: Some((pack.slot, pack.keep_seconds)),
        };
        set_in_group(&mut self.legacy_packs, group, (pack.first, number), exists);
        set_member(
            &mut self.expiring_legacy_packs,
            (pack.expires(pack.newest), number),
            exists,
        );
        for job in &pack.jobs {
            self.legacy_ids.set(job.id, number, exists);
        }
        self.count_legacy_jobs(pack, pack.jobs.len() as u64, exists);
    }

    pub(super) fn count_legacy_jobs(&mut self, pack: &LegacyPack, jobs: u64, exists: bool) {
        let bytes = jobs * u64::from(pack.bytes_each);
        if exists {
            self.value_bytes += bytes;
        } else {
            self.value_bytes -= bytes;
        }
        self.count_stored(&pack.project, bytes + jobs * LEGACY_JOB_BYTES, exists);
        let queue = (pack.queue, &*pack.project, &*pack.queue_name);
        self.counters.adjust(queue, Some(pack.end), jobs, exists);
    }

    pub(crate) fn count_stored(&mut self, project: &str, bytes: u64, exists: bool) {
        match self.stored_bytes.get_mut(project) {
            // The usual case needs no copy of the name.
            Some(total) if exists => *total += bytes,
            Some(total) if *total > bytes => *total -= bytes,
            Some(_) | None => adjust(&mut self.stored_bytes, project.into(), bytes, exists),
        }
    }
}

impl MessageTables {
    /// Checks and indexes the rows that were loaded, once the lanes are.
    pub(crate) fn index_records(&mut self) -> Result<(), LoadError> {
        for (id, record) in &self.records {
            if !self.is_sound(*id, record) {
                let key = RowKey::Messages(MessageKey::JobRecord(*id));
                return Err(LoadError::Misfit { key });
            }
            self.index.set_job(*id, record, &self.pages, true);
        }
        for (number, pack) in &self.legacy_packs {
            self.index.jobs.set_legacy_pack(*number, pack, true);
        }
        for (id, pack) in &self.record_packs {
            self.index.jobs.set_record_pack(*id, pack, true);
        }
        self.index_dormant()?;
        for id in self.index.children.parents() {
            self.classify_family(id);
        }
        let mut steps = Vec::new();
        for (id, workflow) in &self.workflows {
            self.index.set_workflow(*id, workflow, true);
            steps.extend((0..).zip(&workflow.steps).map(|(step, _)| (*id, step)));
        }
        for (id, step) in steps {
            self.classify_step(id, step);
        }
        Ok(())
    }

    pub(super) fn is_sound(&self, id: JobId, record: &JobRecord) -> bool {
        let has_message = |at: Position| {
            let is_there = match self.live_lane(at.lane) {
                Some(lane) => self.message_at(lane.queue, at).is_some(),
                None => self.lanes.contains_key(&at.lane),
            };
            is_there && at.lane.slot() == id.slot() && !self.index.jobs.by_position.contains_key(&at)
        };
        let has_step = |member: Member| {
            let steps = self
                .workflows
                .get(&member.workflow)
                .map_or(0, |it| it.steps.len());
            let is_running = matches!(member.phase, Phase::Held(_) | Phase::Started);
            usize::from(member.step) < steps
                && member.workflow.slot() == id.slot()
                && (!is_running || record.end.is_none())
        };
        record.position.map_or_else(|| record.end.is_some(), has_message)
            && record.member.is_none_or(has_step)
            && record
                .parent()
                .is_none_or(|it| it.id.slot() == id.slot() && it.index < it.count)
            && (record.end.is_none() || record.start == JobStart::default())
            && record.sleep_state().saved_receives.is_none_or(|receives| {
                let lane = record.position.and_then(|at| self.lanes.get(&at.lane));
                receives <= record.attempts && lane.is_some_and(|lane| lane.name.is_scheduled())
            })
    }
}
