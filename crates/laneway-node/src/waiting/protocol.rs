//! What nodes send each other for watches and turns.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use serde::{Deserialize, Serialize};

use super::Query;
use super::board::Place;

pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node wants of a message queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Demand {
    pub(super) polls: u8,
    pub(super) has_priorities: bool,
}

/// Starts, changes or renews a node's watch. The response is `None` if the peer does not have `base`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Watch {
    /// `None` starts from nothing.
    pub(super) base: Option<u64>,
    /// A random name for the set of queries after these changes.
    pub(super) version: u64,
    /// `None` removes the query.
    pub(super) changes: Vec<(Query, Option<Demand>)>,
    /// The partitions whose counts the node learns from its own log. Sorted.
    pub(super) replicas: Vec<PartitionId>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The open and the reported offers of the watched queues.
    pub(super) notice: Notice,
    /// The partitions that it covers. Sorted.
    pub(super) led: Vec<PartitionId>,
    /// A notice to the watching node is overdue.
    pub(super) is_behind: bool,
}

/// What a leader tells a node that watches message queues. The response says how many polls were ready for
/// each count.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// Ready messages, for which the node may wake its polls.
    pub(super) counts: Vec<(Place, usize)>,
    /// Where messages have been waiting, so that a dispatcher must ask for their priority.
    pub(super) reports: Vec<Place>,
}
