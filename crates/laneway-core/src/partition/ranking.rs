//! The stuck lanes of a queue in the order of their listing, so that a page visits only its own lanes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::LaneId;

/// The stuck heads of one lane. A lane queue has up to one per consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StuckHeads {
    heads: u32,
    parked: u32,
    /// Whether the worst head is parked, and its backlog.
    worst: (bool, u64),
}

impl StuckHeads {
    pub(super) fn add(&mut self, is_parked: bool, backlog: u64) {
        self.heads += 1;
        self.parked += u32::from(is_parked);
        self.worst = self.worst.max((is_parked, backlog));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StuckRanking {
    lanes: BTreeMap<LaneId, StuckHeads>,
    order: BTreeSet<(Reverse<(bool, u64)>, LaneId)>,
    heads: u64,
    parked: u64,
}

impl StuckRanking {
    /// The stuck heads of all lanes, including the parked ones.
    pub fn heads(&self) -> u64 {
        self.heads
    }

    pub fn parked(&self) -> u64 {
        self.parked
    }

    /// Each lane after whether its worst head is parked and that head's backlog: parked ones first, then by
    /// backlog.
    pub fn worst_first(&self) -> impl Iterator<Item = ((bool, u64), LaneId)> {
        self.order.iter().map(|(worst, lane)| (worst.0, *lane))
    }

    pub fn lanes_from(&self, first: LaneId) -> impl Iterator<Item = LaneId> {
        self.lanes.range(first..).map(|(lane, _)| *lane)
    }

    pub(super) fn set(&mut self, lane: LaneId, new: StuckHeads) {
        self.remove(lane);
        if new.heads > 0 {
            self.lanes.insert(lane, new);
            self.order.insert((Reverse(new.worst), lane));
            self.heads += u64::from(new.heads);
            self.parked += u64::from(new.parked);
        }
    }

    pub(super) fn remove(&mut self, lane: LaneId) {
        if let Some(old) = self.lanes.remove(&lane) {
            self.order.remove(&(Reverse(old.worst), lane));
            self.heads -= u64::from(old.heads);
            self.parked -= u64::from(old.parked);
        }
    }
}
