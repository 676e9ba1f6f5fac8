//! The layout: the cluster's members, and the nodes that should hold each group. It is one entry of the
//! catalog's registry.
//!
//! It is only the desired state. Raft membership is the actual one, and safety never depends on a current
//! layout. A cluster has no layout until one is needed; every node then holds every partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::registry::{Table, Write, tables};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::Router;
use super::liveness::Health;
use crate::api::{NodeState, RequestError};

const TABLE: Table = tables::LAYOUT;
const KEY: u128 = 0;

/// Catalog voters in a cluster of at least as many nodes. Smaller clusters have three.
const CATALOG_VOTERS_MAX: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) replicas: Option<u16>,
    pub(crate) rebuild_after_seconds: u32,
    pub(crate) move_bytes_per_second: u64,
    pub(crate) nodes: BTreeMap<u16, NodeEntry>,
    /// A group without one keeps its members. Nodes outside the catalog's assignment are its learners.
    pub(crate) assignments: BTreeMap<PartitionId, Assignment>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeEntry {
    pub(crate) address: String,
    /// An operator gave the address, so it takes precedence over the cluster file.
    pub(crate) overrides_file: bool,
    pub(crate) zone: Option<String>,
    pub(crate) state: NodeState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) voters: BTreeSet<u16>,
    pub(crate) leader: Option<u16>,
}

#[derive(Serialize, Deserialize)]
enum Stored {
    V1(Layout),
}

/// A committed layout, with the registry revision that orders it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KnownLayout {
    pub(crate) revision: u64,
    pub(crate) layout: Option<Arc<Layout>>,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            replicas: None,
            rebuild_after_seconds: 600,
            move_bytes_per_second: 64 << 20,
            nodes: BTreeMap::new(),
            assignments: BTreeMap::new(),
        }
    }
}

impl Layout {
    /// A node that is not listed counts as leaving.
    pub(crate) fn state(&self, node: u16) -> NodeState {
        self.nodes
            .get(&node)
            .map_or(NodeState::Leaving, |entry| entry.state)
    }

    pub(crate) fn staying(&self) -> impl Iterator<Item = u16> + '_ {
        self.nodes
            .iter()
            .filter(|(_, entry)| entry.state != NodeState::Leaving)
            .map(|(node, _)| *node)
    }

    /// How many voters the group should have.
    pub(crate) fn voter_count(&self, group: PartitionId) -> usize {
        let nodes = self.staying().count();
        nodes.min(match self.replicas.map(usize::from) {
            None => nodes,
            Some(replicas) if group != PartitionId::CATALOG => replicas,
            Some(replicas) if nodes >= CATALOG_VOTERS_MAX => replicas.max(CATALOG_VOTERS_MAX),
            Some(_) => 3,
        })
    }

    /// Whether the group is assigned to other nodes only.
    pub(crate) fn excludes(&self, group: PartitionId, node: u16) -> bool {
        self.assignments
            .get(&group)
            .is_some_and(|assignment| !assignment.voters.contains(&node))
    }

    fn encode(self) -> Bytes {
        codec::encode(&Stored::V1(self)).into()
    }
}

/// The write that deletes the layout, whatever it is.
pub(crate) fn deletion() -> Write {
    Write {
        table: TABLE,
        key: KEY,
        value: None,
        if_revision: None,
        ttl_seconds: None,
    }
}

impl KnownLayout {
    /// The write that replaces exactly this layout.
    pub(crate) fn replace_with(&self, next: Layout) -> Write {
        let revision = if self.layout.is_some() { self.revision } else { 0 };
        Write {
            table: TABLE,
            key: KEY,
            value: Some(next.encode()),
            if_revision: Some(revision),
            ttl_seconds: None,
        }
    }
}

impl Router {
    pub(crate) fn layout(&self) -> Option<Arc<Layout>> {
        self.known_layout.borrow().layout.clone()
    }

    /// Catches up with the catalog replica here.
    pub(crate) fn refresh_layout(&self) -> KnownLayout {
        let (revision, value) = {
            let machine = self.replicas.catalog.machine();
            (
                machine.registry_header(TABLE).revision,
                machine
                    .registry_entry(TABLE, KEY)
                    .map(|entry| entry.value.clone()),
            )
        };
        if revision > self.known_layout.borrow().revision {
            match value.map(|value| codec::decode(&value)).transpose() {
                Ok(stored) => self.adopt_layout(KnownLayout {
                    revision,
                    layout: stored.map(|Stored::V1(layout)| Arc::new(layout)),
                }),
                Err(error) => tracing::error!(%error, "cannot read the cluster layout"),
            }
        }
        self.known_layout.borrow().clone()
    }

    pub(crate) fn adopt_layout(&self, offered: KnownLayout) {
        self.known_layout.send_if_modified(|known| {
            let is_newer = offered.revision > known.revision;
            if is_newer {
                *known = offered;
            }
            is_newer
        });
    }

    /// Whether a replica here can be expected to keep up with the partition. Otherwise its leader must be
    /// asked.
    pub(crate) fn is_local(&self, partition: PartitionId) -> bool {
        self.layout().is_none_or(|layout| {
            let us = self.local.identity();
            !layout.excludes(partition, us.node)
                && self
                    .replicas
                    .group(partition)
                    .is_some_and(|group| group.members().voters.contains(&us.raft_id()))
        })
    }

    /// Rejects a write early if this node would store it wherever it goes, and no peer has room to lead
    /// instead. Leaders check their own disks.
    pub(crate) fn check_gateway_disk(&self) -> Result<(), RequestError> {
        let has_room = |peer| {
            self.liveness
                .health(peer)
                .is_some_and(|it| it != Health::Impaired)
        };
        match self.replicas.check_disk() {
            Err(_)
                if self
                    .peers
                    .as_ref()
                    .is_some_and(|peers| peers.nodes().any(has_room)) =>
            {
                Ok(())
            }
            Err(_)
                if self
                    .layout()
                    .is_some_and(|layout| layout.voter_count(PartitionId(0)) < layout.nodes.len()) =>
            {
                Ok(())
            }
            checked => checked,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_golden() {
        let node = NodeEntry {
            address: "h:1".into(),
            overrides_file: true,
            zone: Some("z".into()),
            state: NodeState::Leaving,
        };
        let assignment = Assignment {
            voters: [7].into(),
            leader: Some(7),
        };
        let layout = Layout {
            replicas: Some(3),
            rebuild_after_seconds: 4,
            move_bytes_per_second: 5,
            nodes: [(7, node)].into(),
            assignments: [(PartitionId(6), assignment)].into(),
        };
        assert_eq!(
            &layout.encode()[..],
            b"\x01\0\x01\x03\x04\x05\x01\x07\x03h:1\x01\x01\x01z\x02\x01\x06\x01\x07\x01\x07"
        );
    }
}
