//! What the leader of a group does for gateways, and how a gateway gets it done: here, or with one call to the leader's node.
//!
//! A request is plain data ([`AtLeader`]), so that it runs the same on both ways. A node never passes on what a peer sent it.

mod call;
pub(crate) mod catalog;
mod errors;
pub(crate) mod features;
pub(crate) mod hints;
pub(crate) mod layout;
pub(crate) mod liveness;
pub(crate) mod membership;
mod retry;
mod route;
pub(crate) mod slots;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use laneway_core::ids::{LaneId, PartitionId, Slot};
use laneway_raft::Peers;
use laneway_replica::Replicas;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::routing::liveness::Pulses;
use crate::standing::Standing;

pub(crate) use errors::{refused, unexpected, unreadable};
pub(crate) use retry::{Patience, after_another_attempt};
pub(crate) use route::title;

/// Maps slots to partitions and gets requests to their leaders.
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) standing: Arc<Standing>,
    pub(crate) peers: Option<Peers>,
    pub(crate) pulses: Pulses,
    pub(crate) known_layout: tokio::sync::watch::Sender<layout::KnownLayout>,
    pub(crate) quorum_lost_after: Duration,
}

impl Router {
    /// The partition that owns `slot`. A request sent there needs the table pinned: see [`slots`].
    pub(crate) fn partition_of_slot(&self, slot: Slot) -> PartitionId {
        self.slots().owner(slot)
    }

    pub(crate) fn partition_of_lane(&self, lane: LaneId) -> PartitionId {
        self.partition_of_slot(lane.slot())
    }

    /// All partitions of the cluster, in order.
    pub(crate) fn partition_ids(&self) -> impl ExactSizeIterator<Item = PartitionId> + '_ {
        self.slots().ids()
    }

    /// Every Raft group: the partitions, then the catalog.
    pub(crate) fn group_ids(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partition_ids().chain([PartitionId::CATALOG])
    }

    /// Sends `request` to the leaders of all partitions at once. The responses are in partition order; the first error ends it.
    pub(crate) async fn ask_all<R: AtLeader>(&self, request: R) -> Result<Vec<R::Answer>, RequestError> {
        self.routed(|| try_join_all(self.partition_ids().map(|id| self.at_leader(id, request.clone()))))
            .await
    }

    /// Raft id of the process that runs as `node` now, if it is this one or connected.
    pub(crate) fn raft_id_of(&self, node: u16) -> Option<u64> {
        let us = self.standing.identity();
        if node == us.node {
            return Some(us.raft_id());
        }
        let view = self.peers.as_ref()?.view(node)?;
        let seen = view.borrow();
        seen.peer.as_ref().map(|peer| peer.raft_id)
    }
}

/// A kind of call between nodes. Implemented by the table in `node/verbs.rs`.
pub(crate) trait Verb {
    /// The first byte of the call.
    const NUMBER: u8;
}

/// A request to the leader of a group. It runs against `Host` on the leader's node: the replicas there, unless it needs more.
///
/// The payloads of a request and its answer travel beside their other fields, uncopied: see [`AtLeader::take_payload`].
pub(crate) trait AtLeader<Host = Replicas>:
    Verb + Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    /// It changes something: when no answer comes, its outcome is unknown. Others are simply asked again.
    const WRITES: bool;
    /// What the leader answers.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Carries it out on the node that leads `group`.
    ///
    /// Errors: one with code `no_leader` says that nothing was done because another node leads.
    fn run(
        self,
        host: &Host,
        group: PartitionId,
    ) -> impl Future<Output = Result<Self::Answer, RequestError>> + Send;

    /// Takes the payload out, back to back.
    fn take_payload(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Puts the payload back; false when it does not fit the other fields.
    fn set_payload(&mut self, payload: Bytes) -> bool {
        payload.is_empty()
    }

    /// Takes the payload out of an answer, back to back.
    fn take_answer_payload(_answer: &mut Self::Answer) -> Vec<Bytes> {
        Vec::new()
    }

    /// Puts the answer's payload back; false when it does not fit the other fields.
    fn set_answer_payload(_answer: &mut Self::Answer, payload: Bytes) -> bool {
        payload.is_empty()
    }
}

/// Whether a leader has a quorum behind it, and up to where the log is committed and applied there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confirm;

impl AtLeader for Confirm {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<u64, RequestError> {
        replicas.own_partition(group)?.read_index().await
    }
}
