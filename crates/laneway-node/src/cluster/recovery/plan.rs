//! Decides which groups lost their quorum, and what to do next. Pure.
//!
//! A parent comes before the partitions that were split from it, because its log may still create their
//! replicas. The catalog comes last, because it must move past everything that the partitions' logs hold.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::registry::Write;
use laneway_core::slots::{Growth, SlotTable, Split};
use laneway_raft::node_number;
use laneway_replica::catalog::GROWTH_TABLE;
use laneway_storage::codec;
use laneway_storage::wal::LogPosition;
use serde::{Deserialize, Serialize};

use super::inventory::{CatalogState, Replica};
use super::report::{RecoveredGroup, RecoverySource};
use super::survivors::{Located, Survivors, rank};
use crate::routing::layout::{self, Assignment, KnownLayout, Layout, NodeEntry};

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) lost: Vec<RecoveredGroup>,
    /// What can be done now, and on which node.
    pub(super) steps: Vec<(u16, Step)>,
    /// The groups that have no leader or lack a split.
    pub(super) unfinished: Vec<PartitionId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Step {
    Force(Force),
    /// Creates an empty partition. `split` is the latest one that it took part in.
    Recreate {
        partition: PartitionId,
        split: Option<Split>,
        term_floor: u64,
    },
    /// Has a leader apply a split that its partition has lost.
    Split {
        parent: PartitionId,
        split: LostSplit,
    },
}

/// Makes a replica the only voter of its group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Force {
    pub(super) group: PartitionId,
    pub(super) last: LogPosition,
    pub(super) term_floor: u64,
    pub(super) learners: BTreeSet<u64>,
    /// For a partition.
    pub(super) splits: Vec<LostSplit>,
    /// For the catalog.
    pub(super) repairs: Vec<CatalogCommand>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostSplit {
    pub(super) split: Split,
    pub(super) child_survives: bool,
}

struct Planner<'a> {
    survivors: &'a Survivors,
    table: SlotTable,
    term_floor: u64,
    plan: Plan,
}

impl Plan {
    pub(super) fn new(survivors: &Survivors) -> Self {
        let terms = survivors.inventories.values().map(|node| node.term_max);
        let mut planner = Planner {
            survivors,
            table: survivors.table(),
            term_floor: terms.max().unwrap_or(0),
            plan: Self::default(),
        };
        for id in planner.table.ids() {
            match survivors.best(id) {
                Some(best) => planner.plan_partition(id, best),
                None => planner.plan_without_replica(id),
            }
        }
        planner.plan_catalog();
        planner.plan
    }
}

impl Planner<'_> {
    fn plan_partition(&mut self, id: PartitionId, best @ (raft_id, replica): Located<'_>) {
        let splits: Vec<_> = self
            .splits_of(id)
            .filter(|lost| lacks(replica, lost.split.child))
            .collect();
        if replica.serves {
            let Some(&split) = splits.first() else { return };
            // A recovery was interrupted, or has just created this partition from its parent.
            self.plan.lost.push(from_replica(id, best));
            let step = Step::Split { parent: id, split };
            self.plan.steps.push((node_number(raft_id), step));
        } else if !self.can_elect(id) {
            self.plan.lost.push(from_replica(id, best));
            if self.is_parent_settled(id) {
                self.force(id, best, splits, Vec::new());
            }
        }
        self.plan.unfinished.push(id);
    }

    fn plan_without_replica(&mut self, id: PartitionId) {
        self.plan.unfinished.push(id);
        let surviving = |ancestor| self.survivors.best(ancestor);
        let lineage: Vec<_> = self.table.lineage(id).collect();
        let nearest = lineage
            .windows(2)
            .find_map(|pair| Some((pair[0], surviving(pair[1])?)));
        if let Some((_, ancestor)) = nearest.filter(|(child, (_, replica))| lacks(replica, *child)) {
            return self.plan.lost.push(RecoveredGroup {
                source: RecoverySource::Parent,
                last_index: None,
                open_transactions: 0,
                ..from_replica(id, ancestor)
            });
        }
        let Some(node) = self.home_of(id) else { return };
        self.plan.lost.push(RecoveredGroup {
            partition: id,
            source: RecoverySource::Empty,
            node,
            last_index: None,
            last_write: None,
            open_transactions: 0,
        });
        if self.is_parent_settled(id) {
            let own = self.table.parent(id).map(|_| self.split_creating(id));
            let step = Step::Recreate {
                partition: id,
                split: self.splits_of(id).last().map(|lost| lost.split).or(own),
                term_floor: self.term_floor,
            };
            self.plan.steps.push((node, step));
        }
    }

    fn plan_catalog(&mut self) {
        let id = PartitionId::CATALOG;
        let best = self.survivors.best(id);
        if best.is_some_and(|(_, replica)| replica.serves) {
            return;
        }
        if let Some(best) = best.filter(|_| !self.can_elect(id)) {
            self.plan.lost.push(from_replica(id, best));
            if self.plan.unfinished.is_empty() {
                let state = &self.survivors.inventories[&node_number(best.0)].catalog;
                self.force(id, best, Vec::new(), self.repairs(state));
            }
        }
        self.plan.unfinished.push(id);
    }

    /// Whether some survivor would win an election among the survivors, by the membership in its own log.
    fn can_elect(&self, id: PartitionId) -> bool {
        self.survivors.replicas(id).any(|(candidate, own)| {
            let grants = |(_, voter): &Located<'_>| {
                let mut required = [voter.last].into_iter().chain(voter.vote_floor);
                required.all(|position| rank(position) <= rank(own.last))
            };
            let votes: BTreeSet<_> = self
                .survivors
                .replicas(id)
                .filter(grants)
                .map(|(id, _)| id)
                .collect();
            let sets = &own.voter_sets;
            sets.iter().any(|set| set.contains(&candidate))
                && sets
                    .iter()
                    .all(|set| set.intersection(&votes).count() * 2 > set.len())
        })
    }

    /// Whether no member of the parent can still create a replica of `id` by applying the split.
    fn is_parent_settled(&self, id: PartitionId) -> bool {
        self.table.parent(id).is_none_or(|parent| {
            self.survivors.best(parent).is_some_and(|(_, leader)| {
                let mut replicas = self.survivors.replicas(parent);
                leader.serves
                    && !replicas
                        .any(|(raft_id, replica)| leader.members.contains(&raft_id) && lacks(replica, id))
            })
        })
    }

    /// All splits of `parent`, in order.
    fn splits_of(&self, parent: PartitionId) -> impl Iterator<Item = LostSplit> + '_ {
        let children = self
            .table
            .ids()
            .filter(move |id| self.table.parent(*id) == Some(parent));
        children.map(|child| LostSplit {
            split: self.split_creating(child),
            child_survives: self.survivors.best(child).is_some(),
        })
    }

    fn split_creating(&self, child: PartitionId) -> Split {
        let initial = self.table.initial();
        Split { initial, child }
    }

    /// The node for an empty partition: one that has the catalog, and if possible is assigned the partition.
    fn home_of(&self, id: PartitionId) -> Option<u16> {
        let layout = self.survivors.layout().layout;
        let nodes = self
            .survivors
            .replicas(PartitionId::CATALOG)
            .map(|(raft_id, _)| node_number(raft_id));
        nodes.min_by_key(|node| layout.as_ref().is_some_and(|layout| layout.excludes(id, *node)))
    }

    fn force(
        &mut self,
        group: PartitionId,
        (raft_id, replica): Located<'_>,
        splits: Vec<LostSplit>,
        repairs: Vec<CatalogCommand>,
    ) {
        let survivors = self.survivors.inventories.values().map(|node| node.raft_id);
        let force = Force {
            group,
            last: replica.last,
            term_floor: self.term_floor,
            learners: survivors
                .filter(|id| *id != raft_id && replica.members.contains(id))
                .collect(),
            splits,
            repairs,
        };
        self.plan.steps.push((node_number(raft_id), Step::Force(force)));
    }

    /// Brings the catalog in line with what the partitions and the other nodes have seen of it.
    fn repairs(&self, catalog: &CatalogState) -> Vec<CatalogCommand> {
        let inventories = self.survivors.inventories.values();
        let deleted: BTreeSet<_> = inventories
            .flat_map(|node| &node.deleted_queues)
            .copied()
            .collect();
        let repair = CatalogCommand::Repair {
            newest: CatalogVersion(self.survivors.newest_version()),
            present: self.survivors.unknown_queues().into_keys().collect(),
            deleted: deleted.into_iter().collect(),
        };
        let count = self.table.count();
        let growth = catalog
            .growth
            .filter(|growth| growth.count < count)
            .map(|growth| {
                let target = growth.target.max(count);
                let from = if growth.is_running() {
                    growth.from
                } else {
                    growth.count
                };
                Write {
                    table: GROWTH_TABLE,
                    key: 0,
                    value: Some(codec::encode(&Growth { from, count, target }).into()),
                    if_revision: None,
                    ttl_seconds: None,
                }
            });
        let writes = growth
            .into_iter()
            .chain(self.layout_writes(catalog.layout_revision));
        [repair]
            .into_iter()
            .chain(writes.map(CatalogCommand::Registry))
            .collect()
    }

    /// Nodes ignore a layout whose revision they have seen. Each deletion raises the revision by one.
    fn layout_writes(&self, revision: u64) -> Vec<Write> {
        let newest = self.survivors.layout();
        if newest.revision <= revision && newest.layout.is_some() {
            return Vec::new();
        }
        let mut writes: Vec<_> = (revision..newest.revision).map(|_| layout::deletion()).collect();
        let layout = newest
            .layout
            .as_deref()
            .cloned()
            .unwrap_or_else(|| self.first_layout());
        writes.push(KnownLayout::default().replace_with(layout));
        writes
    }

    /// Keeps the lost nodes listed, so that empty nodes under their numbers get their replicas.
    fn first_layout(&self) -> Layout {
        let voters = self.survivors.members();
        let nodes = voters.iter().map(|node| (*node, NodeEntry::default())).collect();
        let everywhere = Assignment { voters, leader: None };
        let groups = self.table.ids().chain([PartitionId::CATALOG]);
        Layout {
            nodes,
            assignments: groups.map(|group| (group, everywhere.clone())).collect(),
            ..Layout::default()
        }
    }
}

/// Whether a replica of the parent has yet to apply the split that creates `child`.
fn lacks(replica: &Replica, child: PartitionId) -> bool {
    replica.split_epoch <= child.0
}

fn from_replica(partition: PartitionId, (raft_id, replica): Located<'_>) -> RecoveredGroup {
    RecoveredGroup {
        partition,
        source: RecoverySource::Replica,
        node: node_number(raft_id),
        last_index: Some(replica.last.0),
        last_write: Some(replica.last_write).filter(|time| time.0 > 0),
        open_transactions: replica.open_transactions,
    }
}
