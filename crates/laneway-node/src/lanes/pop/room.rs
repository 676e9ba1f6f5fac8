//! The limits of one pop response, and the claims that fit them.

use std::sync::Arc;

use laneway_core::ids::{LeaseId, PartitionId};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::clock::Clock;
use laneway_replica::partition::ClaimAsk;

use super::sources::PopQueue;
use super::{Claim, named_lane};
use crate::api::{POP_LANES_MAX, PopLanes};
use crate::lanes::{PopReply, PopRequest};
use crate::waiting::lost::ReceiveIds;

/// The lease of an auto-ack pop, which covers reading and settling. If this process dies in between, the
/// lanes stay blocked for this long. A pop that takes longer settles nothing and releases its claim.
const AUTO_ACK_LEASE_MS: u64 = 5_000;

#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) lanes: u32,
    pub(super) messages: u32,
}

/// What one pop response still has room for. A pop for several lanes may claim from several partitions under
/// one lease id.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    /// The lease id that the claims in all partitions share. With `None`, each claim gets its own.
    lease_id: Option<LeaseId>,
    /// The lanes that may still be added.
    lanes: u16,
    /// The pop takes a share of one partition's ready lanes and no more, so that other consumers find work
    /// too.
    leaves_others: bool,
    /// The messages that may still be added.
    messages: u32,
    /// The payload bytes added so far.
    bytes_used: u64,
}

impl Capacity {
    pub(super) fn new(request: &PopRequest, ids: &ReceiveIds, queue: &PopQueue, messages: u32) -> Self {
        let lanes = match request.lanes {
            _ if named_lane(&request.source).is_some() => 1,
            PopLanes::UpTo(lanes) => lanes.clamp(1, POP_LANES_MAX),
            PopLanes::One if queue.conflates.is_none() => 1,
            PopLanes::One | PopLanes::Share => POP_LANES_MAX,
        };
        let leaves_others = request.lanes == PopLanes::Share && queue.conflates.is_none() && lanes > 1;
        // A shared id names the catalog instead of a partition, so requests about the lease go to every
        // partition.
        let shared = || LeaseId::new(queue.created, PartitionId::CATALOG, ids.new_lease_number());
        Self {
            lease_id: (lanes > 1 && !leaves_others).then(shared),
            lanes,
            leaves_others,
            messages,
            bytes_used: 0,
        }
    }

    /// Moves `reply` into `response`, and counts it against the limits.
    pub(super) fn add(&mut self, reply: PopReply, response: &mut PopReply) {
        for lane in &reply.lanes {
            self.lanes = self.lanes.saturating_sub(1);
            let messages = u32::try_from(lane.messages.len()).unwrap_or(u32::MAX);
            self.messages = self.messages.saturating_sub(messages);
            self.bytes_used += lane
                .messages
                .iter()
                .map(|message| message.payload.len() as u64)
                .sum::<u64>();
        }
        if self.leaves_others {
            self.lanes = 0;
        }
        response.lease_id = response.lease_id.or(reply.lease_id);
        response.lanes.extend(reply.lanes);
        response.guards.extend(reply.guards);
    }

    pub(super) fn has_room(&self, bytes_max: u64) -> bool {
        self.lanes > 0 && self.messages > 0 && self.bytes_used < bytes_max
    }

    pub(super) fn left(&self) -> Size {
        Size {
            lanes: self.lanes.into(),
            messages: self.messages,
        }
    }

    pub(super) fn limited_to(self, size: Size) -> Self {
        Self {
            lanes: u16::try_from(size.lanes).unwrap_or(self.lanes),
            messages: size.messages,
            ..self
        }
    }

    /// A claim for all the remaining capacity.
    pub(super) fn claim(
        &self,
        replicas: &Replicas,
        request: &PopRequest,
        ids: &ReceiveIds,
        queue: &PopQueue,
        partition: PartitionId,
    ) -> Claim {
        let PopQueue {
            id, name, conflates, ..
        } = queue;
        let (lanes_max, messages_max) = if conflates.is_some() {
            // A conflating group gets one message per lane, however many older ones the lease covers.
            let lanes = u16::try_from(self.messages).unwrap_or(u16::MAX);
            (lanes.min(self.lanes), u32::MAX)
        } else {
            (self.lanes, self.messages)
        };
        let own_lease = || {
            let now = WallTime(replicas.clock.wall_us());
            LeaseId::new(now, partition, ids.new_lease_number())
        };
        let ask = ClaimAsk {
            lease_id: self.lease_id.unwrap_or_else(own_lease),
            queue: *id,
            group: Arc::clone(&request.group),
            lane: named_lane(&request.source).cloned(),
            lanes_max,
            leaves_others: self.leaves_others,
            messages_max,
            lease_ms: if request.auto_ack {
                Some(AUTO_ACK_LEASE_MS)
            } else {
                request.lease_ms
            },
        };
        Claim {
            ask,
            queue_name: Arc::clone(name),
            bytes_max: replicas.limits.pop_bytes_max.saturating_sub(self.bytes_used),
            strict: false,
            will_be_acked: !request.auto_ack,
            newest_only: *conflates,
            confirmed: false,
        }
    }
}
