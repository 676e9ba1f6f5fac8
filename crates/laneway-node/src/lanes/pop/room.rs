//! The limits of one pop response, and the claims that fit them.

use std::sync::Arc;

use laneway_core::ids::{LeaseId, PartitionId};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::clock::Clock;
use laneway_replica::partition::ClaimAsk;

use super::sources::PopQueue;
use super::{Claim, pinned};
use crate::api::{POP_LANES_MAX, PopLanes, PopRequest};
use crate::lanes::PopReply;

/// Lease of an auto-ack pop while it reads and settles. As long as its lanes stay blocked when this process dies in between;
/// one that takes longer settles nothing and gives back what it claimed.
const AUTO_ACK_LEASE_MS: u64 = 5_000;

/// What one answer may still take. With several lanes it may gather from several partitions, all under one lease id.
pub(super) struct Room {
    /// Of claims in several partitions; each has its own when there is none.
    lease_id: Option<LeaseId>,
    lanes: u16,
    /// One partition's share of its ready lanes is all.
    leaves_others: bool,
    messages: u32,
    bytes: u64,
}

impl Room {
    pub(super) fn new(request: &PopRequest, queue: &PopQueue) -> Self {
        let lanes = match request.lanes {
            _ if pinned(&request.source).is_some() => 1,
            PopLanes::UpTo(lanes) => lanes.clamp(1, POP_LANES_MAX),
            PopLanes::One if queue.conflates.is_none() => 1,
            PopLanes::One | PopLanes::Share => POP_LANES_MAX,
        };
        let leaves_others = request.lanes == PopLanes::Share && queue.conflates.is_none() && lanes > 1;
        // Such an id names no partition: whoever is asked about it asks them all.
        let shared = || LeaseId::new(queue.created, PartitionId::CATALOG, rand::random());
        Self {
            lease_id: (lanes > 1 && !leaves_others).then(shared),
            lanes,
            leaves_others,
            messages: request.batch,
            bytes: 0,
        }
    }

    pub(super) fn take(&mut self, reply: PopReply, gathered: &mut PopReply) {
        for lane in &reply.lanes {
            self.lanes = self.lanes.saturating_sub(1);
            let messages = u32::try_from(lane.messages.len()).unwrap_or(u32::MAX);
            self.messages = self.messages.saturating_sub(messages);
            self.bytes += lane
                .messages
                .iter()
                .map(|message| message.payload.len() as u64)
                .sum::<u64>();
        }
        if self.leaves_others {
            self.lanes = 0;
        }
        gathered.lease_id = gathered.lease_id.or(reply.lease_id);
        gathered.lanes.extend(reply.lanes);
        gathered.guards.extend(reply.guards);
    }

    pub(super) fn is_left(&self, bytes_max: u64) -> bool {
        self.lanes > 0 && self.messages > 0 && self.bytes < bytes_max
    }

    /// A claim for all that is left.
    pub(super) fn claim(
        &self,
        replicas: &Replicas,
        request: &PopRequest,
        queue: &PopQueue,
        partition: PartitionId,
    ) -> Claim {
        let PopQueue {
            id, name, conflates, ..
        } = queue;
        let (lanes_max, messages_max) = if conflates.is_some() {
            // One message of each lane, whatever stands before it.
            let lanes = u16::try_from(self.messages).unwrap_or(u16::MAX);
            (lanes.min(self.lanes), u32::MAX)
        } else {
            (self.lanes, self.messages)
        };
        let own_lease = || {
            let now = WallTime(replicas.clock.wall_us());
            LeaseId::new(now, partition, rand::random())
        };
        let ask = ClaimAsk {
            lease_id: self.lease_id.unwrap_or_else(own_lease),
            queue: *id,
            group: Arc::clone(&request.group),
            lane: pinned(&request.source).cloned(),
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
            bytes_max: replicas.limits.pop_bytes_max.saturating_sub(self.bytes),
            strict: false,
            will_be_acked: !request.auto_ack,
            newest_only: *conflates,
            confirmed: false,
        }
    }
}
