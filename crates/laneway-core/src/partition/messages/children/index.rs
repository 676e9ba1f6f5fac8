//! The indexes of held children. They also hold the counters of each key, so a child's end changes no other
//! row, and a parent that waits has only the record of a sleeping job.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::jobs::{Bond, ChildPlace, JobId, JobRecord};
use crate::partition::messages::index::set_member;
use crate::partition::messages::jobs::index::{adjust, set_entry};

/// The children of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tally {
    pub(super) count: u32,
    pub(super) sent: u32,
    pub(super) ended: u32,
}

/// Each key begins with the parent.
#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct ChildIndex {
    pub(super) places: BTreeMap<(JobId, ChildPlace), JobId>,
    /// The children that have never ended.
    running: BTreeSet<(JobId, JobId)>,
    pub(super) tallies: BTreeMap<(JobId, u128), Tally>,
    pub(super) key_counts: BTreeMap<JobId, u64>,
    pub(super) child_counts: BTreeMap<JobId, u64>,
    /// The jobs that hold children which a round must release. Their own record may be gone.
    pub(in crate::partition::messages) unsettled: BTreeSet<JobId>,
}

impl ChildIndex {
    pub(in crate::partition::messages) fn set_job(&mut self, id: JobId, record: &JobRecord, exists: bool) {
        let Some(parent) = record.holder() else { return };
        let place @ (key, _) = parent.place();
        set_entry(&mut self.places, (parent.id, place), id, exists);
        if record.end.is_none() && parent.bond == Bond::Held {
            set_member(&mut self.running, (parent.id, id), exists);
        }
        adjust(&mut self.child_counts, parent.id, 1, exists);
        let tally = self.tallies.entry((parent.id, key)).or_default();
        let change = |total: &mut u32, by: u32| *total = if exists { *total + by } else { *total - by };
        tally.count = parent.count;
        change(&mut tally.sent, 1);
        change(&mut tally.ended, record.end.is_some().into());
        if tally.sent == u32::from(exists) {
            adjust(&mut self.key_counts, parent.id, 1, exists);
        }
        if tally.sent == 0 {
            self.tallies.remove(&(parent.id, key));
        }
    }

    pub(in crate::partition::messages) fn parents(&self) -> Vec<JobId> {
        self.child_counts.keys().copied().collect()
    }

    /// By place.
    pub(super) fn held(&self, parent: JobId, from: ChildPlace) -> impl Iterator<Item = JobId> {
        let places = (parent, from)..=(parent, (u128::MAX, u32::MAX));
        self.places.range(places).map(|(_, id)| *id)
    }

    pub(super) fn running(&self, parent: JobId) -> impl Iterator<Item = JobId> {
        let ids = (parent, JobId(0))..=(parent, JobId(u128::MAX));
        self.running.range(ids).map(|(_, id)| *id)
    }

    /// By the hash of the key.
    pub(super) fn tallies(&self, parent: JobId, from: u128) -> impl Iterator<Item = (u128, Tally)> {
        let tallies = self.tallies.range((parent, from)..=(parent, u128::MAX));
        tallies.map(|((_, key), tally)| (*key, *tally))
    }
}
