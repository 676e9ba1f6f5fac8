//! Gives a claim back, uncharged, unless its answer is on the way to the client.

use laneway_core::ids::{LaneId, LeaseId, PartitionId};
use laneway_core::reply::Claimed;

use super::Lanes;
use crate::api::{Conflation, PoppedLane};

/// Answer of a pop. Dropping it before [`PopReply::delivered`] gives the claim back, uncharged.
#[derive(Debug)]
pub struct PopReply {
    /// The lease; `None` under auto-ack or when nothing was claimed.
    pub lease_id: Option<LeaseId>,
    /// The lanes claimed; empty when nothing was deliverable until the wait ran out.
    pub lanes: Vec<PoppedLane>,
    /// Whether the group gets only the newest message of each lane.
    pub conflation: Conflation,
    /// One per partition claimed from.
    pub(crate) guards: Vec<ClaimGuard>,
}

impl PopReply {
    /// The first byte of the answer is on its way: from now on the claim runs to its deadline.
    pub fn delivered(&mut self) {
        for guard in self.guards.drain(..) {
            guard.keep();
        }
    }
}

/// Held by a pop's answer. Only the gateway that minted the claim may give it back, and only if it wrote no byte; the leader
/// that reads the messages holds one until the gateway can.
pub(crate) struct ClaimGuard {
    gateway: Lanes,
    partition: PartitionId,
    lease_id: LeaseId,
    lanes: Vec<LaneId>,
}

impl ClaimGuard {
    pub(crate) fn new(
        gateway: &Lanes,
        partition: PartitionId,
        lease_id: LeaseId,
        lanes: Vec<LaneId>,
    ) -> Self {
        Self {
            gateway: gateway.clone(),
            partition,
            lease_id,
            lanes,
        }
    }

    /// Of all that was claimed.
    pub(crate) fn of(gateway: &Lanes, partition: PartitionId, claimed: &Claimed) -> Self {
        let lanes = claimed.lanes.iter().map(|lane| lane.lane).collect();
        Self::new(gateway, partition, claimed.lease_id, lanes)
    }

    pub(crate) fn lease_id(&self) -> LeaseId {
        self.lease_id
    }

    /// The lanes that would be given back.
    pub(crate) fn lanes(&self) -> &[LaneId] {
        &self.lanes
    }

    /// The lane is settled or given back.
    pub(crate) fn keep_lane(&mut self, lane: LaneId) {
        self.lanes.retain(|held| *held != lane);
    }

    /// The answer is on the way: the claim runs to its deadline.
    pub(crate) fn keep(mut self) {
        self.lanes.clear();
    }
}

impl std::fmt::Debug for ClaimGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClaimGuard")
            .field("partition", &self.partition)
            .field("lease_id", &self.lease_id)
            .field("lanes", &self.lanes)
            .finish_non_exhaustive()
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        if !self.lanes.is_empty() {
            self.gateway
                .release(self.partition, self.lease_id, std::mem::take(&mut self.lanes));
        }
    }
}
