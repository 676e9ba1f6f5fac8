//! The leaders that an operator or the balancer prefers to those that follow from the partition counts. They
//! are one entry of the catalog's registry, apart from the layout, which many clusters do not have.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_core::registry::{Write, WriteError, tables};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::api::{ClusterChange, Placement, RequestError};
use crate::registry::Registry;
use crate::routing::liveness::Health;

const BALANCE_ABOVE_DEFAULT: u32 = 200;

/// An idempotent change of [`LeaderOverrides`]. A group of `None` means all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderChange {
    /// Transfers leadership to the node, and keeps it there.
    Pin(Option<PartitionId>, u16),
    Unpin(Option<PartitionId>),
    BalanceAbove(u32),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderOverrides {
    balance_above: Option<u32>,
    pub pinned: BTreeMap<PartitionId, u16>,
    /// The balancer's moves. A pin takes precedence.
    pub(super) moved: BTreeMap<PartitionId, u16>,
}

#[derive(Serialize, Deserialize)]
enum Stored {
    V1(LeaderOverrides),
}

impl LeaderOverrides {
    /// The balancer relieves only a node with more commands per second. 0 turns it off.
    pub fn balance_above(&self) -> u32 {
        self.balance_above.unwrap_or(BALANCE_ABOVE_DEFAULT)
    }
}

impl Cluster {
    pub(crate) fn overrides(&self) -> LeaderOverrides {
        let entry = self.registry().get(tables::LEADER_OVERRIDES, 0);
        let stored = entry.and_then(|entry| codec::decode(&entry.value).ok());
        stored.map(|Stored::V1(overrides)| overrides).unwrap_or_default()
    }

    /// The group's pinned or moved leader, while that node can lead it.
    pub(super) fn override_of(
        &self,
        overrides: &LeaderOverrides,
        id: PartitionId,
        own: Health,
    ) -> Option<u16> {
        let mut nodes = overrides
            .pinned
            .get(&id)
            .into_iter()
            .chain(overrides.moved.get(&id))
            .copied();
        nodes.find(|node| self.is_assigned(id, *node) && self.is_fit_to_lead(*node, own))
    }

    /// A machine that later joins under the number of a removed node must not inherit its leaders.
    pub(super) async fn forget_removed_nodes(&self) -> Result<(), RequestError> {
        let Some(layout) = self.router.refresh_layout().layout else {
            return Ok(());
        };
        let is_member = |node: &u16| layout.nodes.contains_key(node);
        let known = self.overrides();
        if known.pinned.values().chain(known.moved.values()).all(is_member) {
            return Ok(());
        }
        let forget = |overrides: &mut LeaderOverrides| {
            overrides.pinned.retain(|_, node| is_member(node));
            overrides.moved.retain(|_, node| is_member(node));
        };
        self.edit_overrides(&forget).await
    }

    /// Corrects the target leaders. Without a layout they stay unset, because `ctl` detects one by them.
    pub(super) fn with_overrides(&self, mut placement: Placement) -> Placement {
        let overrides = self.overrides();
        let health = self.health();
        for group in &mut placement.groups {
            let node = self.override_of(&overrides, group.partition, health);
            let node = node.filter(|node| group.target.contains(node));
            group.target_leader = group.target_leader.map(|by_count| node.unwrap_or(by_count));
        }
        placement
    }

    pub(super) fn is_assigned(&self, id: PartitionId, node: u16) -> bool {
        self.router
            .layout()
            .is_none_or(|layout| !layout.excludes(id, node))
    }

    /// `own` is this node's health, which is too costly to compute for each group.
    pub(super) fn is_fit_to_lead(&self, node: u16, own: Health) -> bool {
        let health = if self.is_node(node) {
            Some(own)
        } else {
            self.router.liveness.health(node)
        };
        matches!(health, Some(Health::Healthy | Health::NoArchive)) && self.may_lead(node)
    }

    pub(crate) async fn change_leaders(&self, change: LeaderChange) -> Result<(), RequestError> {
        match change {
            LeaderChange::Pin(only, node) => {
                self.change_cluster(ClusterChange::TransferLeader(only, node))
                    .await?;
            }
            LeaderChange::Unpin(Some(id)) => self.check_group(id)?,
            LeaderChange::Unpin(None) | LeaderChange::BalanceAbove(_) => {}
        }
        let edit = |overrides: &mut LeaderOverrides| match change {
            LeaderChange::Pin(only, node) => {
                for id in self.router.group_ids() {
                    if only.map_or_else(|| self.is_assigned(id, node), |only| only == id) {
                        overrides.pinned.insert(id, node);
                    }
                }
            }
            LeaderChange::Unpin(only) => overrides.pinned.retain(|id, _| only.is_some_and(|it| it != *id)),
            LeaderChange::BalanceAbove(commands) => overrides.balance_above = Some(commands),
        };
        self.edit_overrides(&edit).await
    }

    /// Repeats the edit until no other write comes between.
    pub(super) async fn edit_overrides(
        &self,
        edit: &(dyn Fn(&mut LeaderOverrides) + Sync),
    ) -> Result<(), RequestError> {
        let registry = self.registry();
        let table = tables::LEADER_OVERRIDES;
        loop {
            registry.sync(table).await?;
            let revision = registry.get(table, 0).map_or(0, |entry| entry.revision);
            let mut overrides = self.overrides();
            edit(&mut overrides);
            if overrides.balance_above() == 0 {
                overrides.moved.clear();
            }
            let write = Write {
                table,
                key: 0,
                value: Some(codec::encode(&Stored::V1(overrides)).into()),
                if_revision: Some(revision),
                ttl_seconds: None,
            };
            match registry.write(write).await? {
                Err(WriteError::Conflict) => {}
                written => return written.map_err(|error| crate::routing::unexpected(&error)),
            }
        }
    }

    fn registry(&self) -> Registry {
        let router = Arc::clone(&self.router);
        Registry { router }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_are_golden() {
        let stored = Stored::V1(LeaderOverrides {
            balance_above: Some(9),
            pinned: [(PartitionId(2), 3)].into(),
            moved: [(PartitionId(4), 5)].into(),
        });
        assert_eq!(
            &codec::encode(&stored)[..],
            b"\x01\0\x01\x09\x01\x02\x03\x01\x04\x05"
        );
    }
}
