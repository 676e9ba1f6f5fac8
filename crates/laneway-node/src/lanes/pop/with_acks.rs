//! A pop that carries acks. Both go to their partitions at once, acks first, so they share an entry where
//! they meet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use laneway_core::ids::{LaneId, PartitionId};
use laneway_core::partition::PartitionMachine;
use laneway_core::settings::GroupStart;

use super::round::Round;
use super::{LeaderTimeout, empty_reply};
use crate::api::{AckReply, QUEUE_MODE_GROUP, RequestError};
use crate::lanes::{Lanes, PopReply, PopRequest};

impl Lanes {
    /// Runs `acks`, which are for `lanes`, and pops what is ready without waiting.
    ///
    /// Only the acks can fail the request. A failed pop is empty, so that it does not hide their results.
    pub(crate) async fn pop_with_acks(
        &self,
        mut request: PopRequest,
        acks: impl Future<Output = Result<Vec<AckReply>, RequestError>>,
        lanes: BTreeSet<LaneId>,
    ) -> Result<(Vec<AckReply>, PopReply), RequestError> {
        self.check_pop_names(&request)?;
        if &*request.group == QUEUE_MODE_GROUP {
            request.start = GroupStart::Beginning;
        }
        request.batch = request.batch.clamp(1, self.replicas.limits.pop_messages_max);
        let mut acked: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lane in lanes {
            acked
                .entry(self.router.partition_of_slot(lane.slot()))
                .or_default()
                .push(lane);
        }
        // An empty claim at a remote leader costs a round trip, and the acks hide only one.
        let mut partitions: Vec<_> = acked.keys().copied().collect();
        let mut remote = 0..1;
        partitions.retain(|id| self.replicas.leads(*id) || remote.next().is_some());
        let (acks, mut reply) = join(acks, self.pop_ready(&request, &partitions)).await;
        let acks = acks?;
        // At a remote leader the claim can overtake the acks that free its lane.
        if matches!(reply, Ok(None)) && acks.iter().any(|ack| ack.lease_released) {
            let partitions = Box::pin(self.with_more_messages(acked, &request.group)).await;
            reply = self.pop_ready(&request, &partitions).await;
        }
        let reply = reply.ok().flatten();
        Ok((acks, reply.unwrap_or_else(|| empty_reply(&request, &[]))))
    }

    /// The partitions in which an acked lane may have messages beyond its batch.
    async fn with_more_messages(
        &self,
        acked: BTreeMap<PartitionId, Vec<LaneId>>,
        group: &Arc<str>,
    ) -> Vec<PartitionId> {
        let mut partitions = Vec::new();
        for (partition, lanes) in acked {
            let group = Arc::clone(group);
            let is_drained = move |machine: &PartitionMachine| {
                lanes.into_iter().all(|lane| {
                    let views = machine.lane(lane).zip(machine.group(lane, &group));
                    views.is_some_and(|(lane, view)| {
                        view.lease.map_or(view.cursor, |lease| lease.batch_end) >= lane.tail
                    })
                })
            };
            if self.replicas.leads(partition)
                || self.waiters.local_hint(partition, is_drained).await != Some(true)
            {
                partitions.push(partition);
            }
        }
        partitions
    }

    /// Claims where the board shows work, or else in `acked`. Always preferring `acked` would starve the
    /// other partitions.
    async fn pop_ready(
        &self,
        request: &PopRequest,
        acked: &[PartitionId],
    ) -> Result<Option<PopReply>, RequestError> {
        let timeout = LeaderTimeout::new(None, Duration::ZERO);
        let sources = self.sources(request, None, timeout).await?;
        self.record_contact(request, &sources);
        let waiter = self.waiters.wait_for(sources.interest.clone());
        let mut round = Round::new(self, request, &sources, timeout);
        round.claim_ready(&waiter, true).await;
        round.claim_if_empty(acked).await;
        let mut reply = round.take_reply().await?;
        if let Some(reply) = &mut reply {
            self.decrypt_lanes(reply)?;
        }
        Ok(reply)
    }
}
