//! Where replicas are, where they should be, and the operations that change it.

use std::net::{IpAddr, Ipv6Addr};

use laneway_core::ids::PartitionId;
use serde::{Deserialize, Serialize};

/// Longest host name of DNS, in bytes.
const HOST_BYTES_MAX: usize = 253;

/// An idempotent change of the cluster's layout. Once accepted, it is carried out in the background.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PlacementChange {
    /// Without `peer`, the node must be in the cluster file.
    AddNode {
        node: u16,
        peer: Option<String>,
    },
    /// Puts the machine at `peer` in the place of a stopped node, under the same number.
    ReplaceNode {
        node: u16,
        peer: String,
    },
    /// Moves the node's replicas away, then forgets it.
    RemoveNode(u16),
    /// Keeps leadership off the node.
    Drain(u16),
    Undrain(u16),
    /// Changes the given settings. For the last two, 0 means never and unlimited.
    Configure {
        replicas: Option<u16>,
        rebuild_after_seconds: Option<u32>,
        move_bytes_per_second: Option<u64>,
    },
}

/// What operators have decided about a node. Stored, so variants are only appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    #[default]
    Active,
    Drained,
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeHealth {
    Up,
    /// It keeps its replicas and gets no new ones.
    Down,
    /// Down for so long that its replicas are rebuilt elsewhere.
    Dead,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// `None`: every node holds every partition.
    pub replicas: Option<u16>,
    pub rebuild_after_seconds: u32,
    pub move_bytes_per_second: u64,
    /// What is still to happen. `None` once every replica is where it should be.
    pub waiting_for: Option<String>,
    pub nodes: Vec<NodePlacement>,
    /// The partitions, then the catalog.
    pub groups: Vec<GroupPlacement>,
    pub moves: Vec<ReplicaMove>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodePlacement {
    pub node: u16,
    pub address: String,
    pub zone: Option<String>,
    pub state: NodeState,
    pub health: NodeHealth,
    pub disk_free_bytes: Option<u64>,
}

/// Only the targets are known of a group without a leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupPlacement {
    pub partition: PartitionId,
    pub leader: Option<u16>,
    pub target_leader: Option<u16>,
    pub voters: Vec<u16>,
    pub learners: Vec<u16>,
    pub target: Vec<u16>,
    /// Size of its messages and deduplication files.
    pub bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaMove {
    pub partition: PartitionId,
    pub add: Vec<u16>,
    pub remove: Vec<u16>,
    pub phase: MovePhase,
    /// Estimated, over all added replicas.
    pub bytes: u64,
    pub copied_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePhase {
    Waiting,
    Copying,
    Switching,
}

/// `host:port` that others can connect to.
pub fn is_peer_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    // No sign, no blanks: `u16::from_str` takes a plus.
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    if !digits || !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return false;
    }
    if let Some(bracketed) = host.strip_prefix('[') {
        let address = bracketed.strip_suffix(']').map(str::parse::<Ipv6Addr>);
        return matches!(address, Some(Ok(address)) if !address.is_unspecified());
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        // An IPv6 address wants brackets.
        return address.is_ipv4() && !address.is_unspecified();
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    // Digits and dots that are no address are a mistyped one, not a name.
    let name = host.chars().any(|c| c.is_ascii_alphabetic());
    name && host.len() <= HOST_BYTES_MAX && host.chars().all(plain)
}
