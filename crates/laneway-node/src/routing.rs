//! Gets a request to the leader of a Raft group: by a local call, or by one call to the leader's node.
//!
//! A request is plain data ([`AtLeader`]), so it runs the same either way. A node never forwards what a peer
//! sent it.
//!
//! | The request is for | Send it with | After a split |
//! | --- | --- | --- |
//! | one slot | [`Router::at_slot`] | it follows the slot |
//! | one slot for each of its parts | [`Router::at_slots`] | each part follows its slot |
//! | all slots | [`Router::ask_all`], [`Router::on_each_partition`] | it covers each slot once |
//! | some slots | [`Router::at_route`] inside [`Router::routed`] | the closure reruns on the new table |
//! | a Raft group as such | [`Router::at_group`] | it acts on whichever slots the group has |
//!
//! A request for a node as such implements [`AtNode`], and goes with [`Router::ask_node`].
//!
//! Reads of all slots, and any inside [`fanout::batched`], share one call to each leading node.
//! A read inside [`partial::with_partial_reads`] leaves out the groups that are down.

pub(crate) mod at_node;
pub(crate) mod call;
pub(crate) mod catalog;
mod errors;
pub(crate) mod fanout;
pub(crate) mod features;
pub(crate) mod hints;
pub(crate) mod join;
pub(crate) mod layout;
mod leader;
pub(crate) mod liveness;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod partial;
pub(crate) mod parts;
mod retry;
mod route;
pub(crate) mod slots;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{PartitionId, Slot};
use laneway_raft::{FeatureLevel, Peers};
use laneway_replica::Replicas;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::memory::FullMemory;
pub use self::partial::{counts_are_partial, is_missing, with_partial_reads};
use crate::api::RequestError;
use crate::local_node::LocalNode;
use crate::routing::liveness::Liveness;

pub(crate) use at_node::{AskError, AtNode, Body, Connection, Done, ENCODED_UNIT, Raw, Responses, unit_body};
pub(crate) use errors::{advises_retry, refused, retry_message, unexpected, unreadable};
pub(crate) use leader::group_name;
pub(crate) use retry::{FAIL_FAST, RetryDeadline, after_another_attempt};
pub(crate) use route::{Route, RouteError, RouteTable, Target};

/// Maps slots to partitions and gets requests to their leaders.
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Option<Peers>,
    pub(crate) liveness: Liveness,
    pub(crate) known_layout: tokio::sync::watch::Sender<layout::KnownLayout>,
    pub(crate) quorum_lost_after: Duration,
    pub(crate) memory: crate::memory::MemoryAccount,
    /// The catalog's leader has told this process the feature level.
    pub(crate) has_asked_level: AtomicBool,
}

impl Router {
    /// The partition that owns `slot`. A request for the slot needs a [`Route`] instead.
    pub(crate) fn partition_of_slot(&self, slot: Slot) -> PartitionId {
        self.slots().owner(slot)
    }

    /// All partitions of the cluster, in order.
    pub(crate) fn partition_ids(&self) -> impl ExactSizeIterator<Item = PartitionId> + '_ {
        self.slots().ids()
    }

    /// Every Raft group: the partitions, then the catalog.
    pub(crate) fn group_ids(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partition_ids().chain([PartitionId::CATALOG])
    }

    /// The Raft id of the process that runs as `node` now, if that is this node or a connected peer.
    pub(crate) fn raft_id_of(&self, node: u16) -> Option<u64> {
        let us = self.local.identity();
        if node == us.node {
            return Some(us.raft_id());
        }
        let view = self.peers.as_ref()?.view(node)?;
        let seen = view.borrow();
        seen.peer.as_ref().map(|peer| peer.raft_id)
    }
}

/// A kind of call between nodes. Implemented by the table in `node/verbs.rs`.
pub(crate) trait Verb: Sized {
    /// The first byte of the call.
    const NUMBER: u8;
    /// The level that the cluster must have before a node makes the call.
    const LEVEL: FeatureLevel = FeatureLevel::FLOOR;
    /// If the verb has replaced others, this converts a request that is sent to a peer below `LEVEL`.
    const DOWNGRADE: Option<fn(Self, Target) -> call::Downgraded> = None;
}

/// A request that stays correct whichever slots its partition has, so it may be sent without a [`Route`].
/// Implemented by the list in `node/verbs.rs`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is a request for slots, which a split can move to another partition",
    note = "send it with `at_slot`, or with `at_route` inside `routed`"
)]
pub(crate) trait GroupVerb {}

/// A request to the leader of a group. It runs against `Host` on the leader's node: the replicas there,
/// unless it needs more.
///
/// The payloads of a request and its response travel beside their other fields, so they are not copied: see
/// [`AtLeader::take_payload`].
pub(crate) trait AtLeader<Host = Replicas>:
    Verb + Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    /// Whether the request changes state. A split waits for the writes in progress.
    const WRITES: bool;
    /// Whether it is retried when no response comes. Otherwise it waits longer, and its outcome is unknown.
    const REPEATABLE: bool = !Self::WRITES;
    /// The leader's response.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Runs the request on the node that leads `group`.
    ///
    /// Errors: the code `no_leader` means that nothing was done because another node leads.
    fn run(
        self,
        host: &Host,
        group: PartitionId,
    ) -> impl Future<Output = Result<Self::Answer, RequestError>> + Send;

    /// Removes the request's payloads, which are sent concatenated in this order.
    fn take_payload(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Restores the request's payloads. Returns false if they do not match the other fields.
    fn set_payload(&mut self, payload: Bytes) -> bool {
        payload.is_empty()
    }

    /// Removes the response's payloads, which are sent concatenated in this order.
    fn take_answer_payload(_answer: &mut Self::Answer) -> Vec<Bytes> {
        Vec::new()
    }

    /// Restores the response's payloads. Returns false if they do not match the other fields.
    fn set_answer_payload(_answer: &mut Self::Answer, payload: Bytes) -> bool {
        payload.is_empty()
    }
}

/// Asks a leader to confirm that it has a quorum. The response is its read index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confirm;

impl AtLeader for Confirm {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<u64, RequestError> {
        replicas.own_partition(group)?.read_index().await
    }
}
