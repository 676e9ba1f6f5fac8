//! Which partition owns each slot.
//!
//! The table follows from two numbers: the partitions that the cluster was created with, and those it has
//! now. It starts as slot modulo count. Each further partition takes every second slot of the largest one.
//! Stored data depends on this rule.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionId, SLOTS, Slot};

/// Maps slots to the partitions `0..count`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotTable {
    initial: u16,
    count: u16,
    owners: Vec<PartitionId>,
    /// The parent of each partition from `initial` on.
    parents: Vec<PartitionId>,
}

/// The split that creates `child`, in a cluster that was created with `initial` partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Split {
    pub initial: u16,
    pub child: PartitionId,
}

/// How a partition responds to a [`Split`]. Only `Done` can have changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SplitReply {
    /// The slots were given away, now or earlier.
    Done,
    NotParent,
    TransactionOpen,
    RedriveBatchHeld,
}

/// The latest growth of the partition count, as the catalog stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    /// The count when it started.
    pub from: u16,
    /// The partitions that requests are routed to.
    pub count: u16,
    pub target: u16,
}

impl Growth {
    pub fn is_running(self) -> bool {
        self.count < self.target
    }
}

impl Split {
    /// The partition count after the split.
    pub fn count(self) -> u16 {
        self.child.0.saturating_add(1)
    }

    /// The table after the split.
    pub fn table(self) -> SlotTable {
        SlotTable::new(self.initial, self.count())
    }
}

impl SlotTable {
    /// The numbers are clamped to `1 <= initial <= count <= SLOTS`.
    pub fn new(initial: u16, count: u16) -> Self {
        let initial = initial.clamp(1, SLOTS);
        let count = count.clamp(initial, SLOTS);
        let mut owners: Vec<_> = (0..SLOTS).map(|slot| PartitionId(slot % initial)).collect();
        let mut sizes = vec![0u16; count.into()];
        for owner in &owners {
            sizes[usize::from(owner.0)] += 1;
        }
        let mut parents = Vec::new();
        for child in initial..count {
            let largest = (0..child).min_by_key(|id| Reverse(sizes[usize::from(*id)]));
            let parent = largest.expect("there is at least one partition");
            for owner in owners
                .iter_mut()
                .filter(|owner| owner.0 == parent)
                .skip(1)
                .step_by(2)
            {
                *owner = PartitionId(child);
                sizes[usize::from(parent)] -= 1;
                sizes[usize::from(child)] += 1;
            }
            parents.push(PartitionId(parent));
        }
        Self {
            initial,
            count,
            owners,
            parents,
        }
    }

    pub fn initial(&self) -> u16 {
        self.initial
    }

    pub fn count(&self) -> u16 {
        self.count
    }

    pub fn ids(&self) -> impl ExactSizeIterator<Item = PartitionId> + use<> {
        (0..self.count).map(PartitionId)
    }

    pub fn owner(&self, slot: Slot) -> PartitionId {
        self.owners[usize::from(slot.0 % SLOTS)]
    }

    /// The partition that `id` was split from.
    pub fn parent(&self, id: PartitionId) -> Option<PartitionId> {
        self.parents
            .get(usize::from(id.0.checked_sub(self.initial)?))
            .copied()
    }

    /// `id`, its parent, and so on up to an initial partition.
    pub fn lineage(&self, id: PartitionId) -> impl Iterator<Item = PartitionId> + '_ {
        std::iter::successors(Some(id), |id| self.parent(*id))
    }

    /// `id` and its descendants, ascending: where a lease or dead letter that `id` created can be now.
    pub fn family(&self, id: PartitionId) -> Vec<PartitionId> {
        self.ids()
            .filter(|other| self.lineage(*other).any(|ancestor| ancestor == id))
            .collect()
    }

    /// The partition that had the slots of `id` when the cluster had `count` partitions.
    pub fn predecessor(&self, id: PartitionId, count: u16) -> PartitionId {
        self.lineage(id).find(|ancestor| ancestor.0 < count).unwrap_or(id)
    }

    /// How many slots `id` had when it was created.
    pub fn slots_at_creation(&self, id: PartitionId) -> usize {
        self.owners
            .iter()
            .filter(|owner| self.lineage(**owner).any(|ancestor| ancestor == id))
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubling_gives_slot_modulo_count() {
        for (initial, count) in [(1, 1), (7, 7), (3, 6), (4, 16), (1, SLOTS)] {
            let table = SlotTable::new(initial, count);
            assert!(
                (0..SLOTS).all(|slot| table.owner(Slot(slot)).0 == slot % count),
                "{initial} to {count}"
            );
        }
    }

    #[test]
    fn a_split_moves_slots_only_from_its_parent_to_its_child() {
        for (initial, count) in [(1, 1), (3, 7), (5, 100), (7, SLOTS - 1)] {
            let (before, after) = (SlotTable::new(initial, count), SlotTable::new(initial, count + 1));
            let child = PartitionId(count);
            let moves = (0..SLOTS).map(|slot| (before.owner(Slot(slot)), after.owner(Slot(slot))));
            let moves: Vec<_> = moves.filter(|(from, to)| from != to).collect();
            assert!(!moves.is_empty());
            assert_eq!(
                moves,
                vec![(after.parent(child).unwrap(), child); after.slots_at_creation(child)]
            );
        }
    }

    #[test]
    fn families_follow_the_splits() {
        let table = SlotTable::new(4, 16);
        assert_eq!(table.family(PartitionId(1)), [1, 5, 9, 13].map(PartitionId));
        assert_eq!(table.family(PartitionId(5)), [5, 13].map(PartitionId));
        assert_eq!(table.family(PartitionId(16)), []);
        assert_eq!(table.predecessor(PartitionId(13), 6), PartitionId(5));
        assert_eq!(table.predecessor(PartitionId(13), 5), PartitionId(1));
    }
}
