//! A pop that carries acks. Both go to their partitions at once, acks first, so they share an entry where
//! they meet.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join;
use laneway_core::ids::Slot;
use laneway_core::settings::GroupStart;

use super::round::Round;
use super::{LeaderTimeout, empty_reply};
use crate::api::{AckReply, PopRequest, QUEUE_MODE_GROUP, RequestError};
use crate::lanes::{Lanes, PopReply};
use crate::waiting::context::ReceiveContext;

impl Lanes {
    /// Runs `acks`, whose lanes are in `slots`, and pops what is ready without waiting.
    ///
    /// Only the acks can fail the request. A failed pop is empty, so that it does not hide their results.
    pub(crate) async fn pop_with_acks(
        &self,
        mut request: PopRequest,
        context: &ReceiveContext,
        acks: impl Future<Output = Result<Vec<AckReply>, RequestError>>,
        slots: &BTreeSet<Slot>,
    ) -> Result<(Vec<AckReply>, PopReply), RequestError> {
        self.check_pop_names(&request)?;
        if &*request.group == QUEUE_MODE_GROUP {
            request.start = GroupStart::Beginning;
        }
        request.batch = request.batch.clamp(1, self.replicas.limits.pop_messages_max);
        let (acks, mut reply) = join(acks, self.pop_ready(&request, context, slots)).await;
        let acks = acks?;
        // At a remote leader the claim can overtake the acks that free its lane.
        if matches!(reply, Ok(None)) && acks.iter().any(|ack| ack.lease_released) {
            reply = self.pop_ready(&request, context, slots).await;
        }
        let reply = reply.ok().flatten();
        Ok((acks, reply.unwrap_or_else(|| empty_reply(&request, &[]))))
    }

    /// Claims where the board shows work, or else in `slots`. Always preferring `slots` would starve the
    /// other partitions.
    async fn pop_ready(
        &self,
        request: &PopRequest,
        context: &ReceiveContext,
        slots: &BTreeSet<Slot>,
    ) -> Result<Option<PopReply>, RequestError> {
        let timeout = LeaderTimeout::new(None, Duration::ZERO);
        let sources = self.sources(request, None, timeout).await?;
        self.record_contact(request, context, &sources);
        let waiter = self.waiters.wait_for(sources.interest.clone());
        let mut round = Round::new(self, request, context, &sources, timeout);
        round.claim_ready(&waiter).await;
        round.claim_if_empty(slots).await;
        let mut reply = round.take_reply().await?;
        if let Some(reply) = &mut reply {
            self.decrypt_lanes(reply)?;
        }
        Ok(reply)
    }
}
