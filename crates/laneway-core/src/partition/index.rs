//! What is derived from the rows, so that every command is quick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::bundle::weight;
use super::counts::QueueCounts;
use super::dormant::{DormantIndex, DormantReady};
use super::ranking::StuckRanking;
use crate::command::RequestKey;
use crate::ids::{DeadLetterId, LaneId, LeaseId, Offset, QueueId};
use crate::rows::{BundleRow, BundleState, Lease, Standing};
use crate::settings::{GroupRow, GroupStart, QUEUE_MODE_GROUP};
use crate::slots::SlotTable;
use crate::time::{LeaseTime, WallTime};

/// Number of a group in its queue, in order of registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupNumber(pub(super) u32);

impl GroupNumber {
    pub(super) fn at(self) -> usize {
        usize::try_from(self.0).expect("32 bits fit an index")
    }
}

/// Everything derived. No entry but those of `dead` promises that its queue is still there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Index {
    /// The slot table as of the latest split here. Without one, the partition has given no slot away.
    pub(super) slot_table: Option<SlotTable>,
    /// Live queues.
    pub(super) queues: BTreeMap<QueueId, QueueIndex>,
    /// Deleted queues that have rows left.
    pub(super) dead: BTreeMap<QueueId, QueueIndex>,
    pub(super) dormant: DormantIndex,
    /// Awake lanes by hash of queue and name.
    pub(super) names: BTreeSet<(u64, LaneId)>,
    /// Lanes whose counts are not in their queue's sums just now.
    pub(super) uncounted: BTreeSet<LaneId>,
    /// Leases, lapsed ones included.
    pub(super) deadlines: BTreeSet<(LeaseTime, LaneId, GroupNumber)>,
    /// The same by id.
    pub(super) leases: BTreeSet<(LeaseId, LaneId, GroupNumber)>,
    /// Lanes held back.
    pub(super) ripenings: BTreeSet<(WallTime, LaneId, GroupNumber)>,
    /// Dead letters by place.
    pub(super) pins: BTreeSet<(LaneId, Offset, DeadLetterId)>,
    /// Kept answers by hash of the request's id and part.
    pub(super) requests: BTreeSet<(u64, u64)>,
    /// Kept answers of settled leases, by the hash of lease and lane.
    pub(super) settled: BTreeSet<(u64, u64)>,
    /// Dedup keys of undecided transactions.
    pub(super) reserved: BTreeSet<u128>,
    /// What the prepared parts of undecided transactions take.
    pub(super) prepared_bytes: u64,
}

/// A queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct QueueIndex {
    /// Those that are awake.
    pub(super) lanes: BTreeSet<LaneId>,
    pub(super) dormant_lanes: usize,
    pub(super) dead_letters: BTreeSet<DeadLetterId>,
    /// By number.
    pub(super) groups: Vec<GroupIndex>,
    pub(super) by_name: BTreeMap<String, GroupNumber>,
    /// Numbers in name order.
    pub(super) order: Arc<[GroupNumber]>,
    pub(super) queue_mode: Option<GroupNumber>,
    /// Sums over its lanes, without dead letters.
    pub(super) sums: QueueCounts,
    /// Like the sums, it leaves out the uncounted lanes.
    pub(super) stuck: StuckRanking,
}

/// A group of a queue.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct GroupIndex {
    pub(super) name: String,
    pub(super) start: GroupStart,
    pub(super) dormant: DormantReady,
    /// Claimable lanes that are awake, longest-ready first.
    pub(super) ready: BTreeSet<(u64, LaneId)>,
}

impl GroupIndex {
    pub(super) fn ready_lanes(&self) -> usize {
        self.ready.len() + self.dormant.lanes
    }
}

impl QueueIndex {
    pub(super) fn add_group(&mut self, row: &GroupRow) -> GroupNumber {
        let number = GroupNumber(u32::try_from(self.groups.len()).expect("the catalog bounds groups"));
        self.groups.push(GroupIndex {
            name: row.name.clone(),
            start: row.start,
            dormant: DormantReady::default(),
            ready: BTreeSet::new(),
        });
        self.by_name.insert(row.name.clone(), number);
        if row.name == QUEUE_MODE_GROUP {
            self.queue_mode = Some(number);
        }
        self.order = self.by_name.values().copied().collect();
        number
    }

    /// Forgets a group; those registered after it move up by one.
    pub(super) fn remove_group(&mut self, number: GroupNumber) {
        self.groups.remove(number.at());
        let numbers = (0..).map(GroupNumber);
        let by_name = self.groups.iter().map(|group| group.name.clone()).zip(numbers);
        self.by_name = by_name.collect();
        self.queue_mode = self.by_name.get(QUEUE_MODE_GROUP).copied();
        self.order = self.by_name.values().copied().collect();
    }

    pub(super) fn is_swept(&self) -> bool {
        self.lanes.is_empty() && self.dormant_lanes == 0 && self.dead_letters.is_empty()
    }
}

impl Index {
    /// A queue that is not live counts as deleted.
    pub(super) fn live_or_dead(&mut self, queue: QueueId) -> &mut QueueIndex {
        self.queues
            .get_mut(&queue)
            .unwrap_or_else(|| self.dead.entry(queue).or_default())
    }

    pub(super) fn insert_standing(
        &mut self,
        queue: QueueId,
        lane: LaneId,
        group: GroupNumber,
        standing: Standing,
    ) {
        match standing {
            Standing::Idle => {}
            Standing::Held(until) => drop(self.ripenings.insert((until, lane, group))),
            Standing::Ready(sequence) => {
                let queue = self
                    .queues
                    .get_mut(&queue)
                    .expect("only lanes of live queues become ready");
                queue.groups[group.at()].ready.insert((sequence, lane));
            }
        }
    }

    /// Also for lanes of deleted queues.
    pub(super) fn remove_standing(
        &mut self,
        queue: QueueId,
        lane: LaneId,
        group: GroupNumber,
        standing: Standing,
    ) {
        match standing {
            Standing::Idle => {}
            Standing::Held(until) => drop(self.ripenings.remove(&(until, lane, group))),
            Standing::Ready(sequence) => {
                let index = self.queues.get_mut(&queue).or_else(|| self.dead.get_mut(&queue));
                let group = index.and_then(|index| index.groups.get_mut(group.at()));
                group.map(|group| group.ready.remove(&(sequence, lane)));
            }
        }
    }

    pub(super) fn insert_lease(&mut self, lane: LaneId, group: GroupNumber, lease: Lease) {
        self.deadlines.insert((lease.deadline, lane, group));
        self.leases.insert((lease.id, lane, group));
    }

    pub(super) fn remove_lease(&mut self, lane: LaneId, group: GroupNumber, lease: Lease) {
        self.deadlines.remove(&(lease.deadline, lane, group));
        self.leases.remove(&(lease.id, lane, group));
    }

    pub(super) fn add_bundle(&mut self, row: &BundleRow) {
        if let BundleState::Prepared(prepared) = &row.state {
            self.reserved.extend(&prepared.keys);
            self.prepared_bytes += weight(prepared.payload.len());
        }
    }

    pub(super) fn remove_bundle(&mut self, row: &BundleRow) {
        if let BundleState::Prepared(prepared) = &row.state {
            for key in &prepared.keys {
                self.reserved.remove(key);
            }
            self.prepared_bytes -= weight(prepared.payload.len());
        }
    }
}

/// For [`Index::names`].
pub(super) fn name_hash(queue: QueueId, name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), queue.0)
}

/// For [`Index::requests`].
pub(super) fn request_hash(request: &RequestKey) -> u64 {
    xxh3_64_with_seed(request.id.as_bytes(), xxh3_64(&request.part.to_le_bytes()))
}
