//! Divides a pop among partitions, and claims the shares at once.
//!
//! Each share is what a claim of its own would take, as the local replica shows it. So a pop locks no more
//! lanes than its batch needs, and a backlog still comes from one partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::partition::PartitionMachine;
use laneway_replica::ready::ReadyKey;
use tokio::time::Instant;

use super::Round;
use crate::lanes::pop::room::Size;
use crate::lanes::pop::sources::PopQueue;
use crate::routing::Target;
use crate::waiting::context::ReceiveContext;
use crate::waiting::parallel::{Cutoff, take_spare};
use crate::waiting::{Ticket, Waiter};

const PARTS_MAX: usize = 16;

impl Round<'_> {
    /// Claims at once in the ticket's partition and in as many others as it takes to fill the pop. Returns
    /// whether any of them was empty, or `None` if the pop is throttled.
    pub(super) async fn claim_divided<'w>(
        &mut self,
        waiter: &'w Waiter<'w>,
        first: Ticket<'w>,
        tried: &mut BTreeSet<(QueueId, PartitionId)>,
        started: Instant,
    ) -> Option<bool> {
        let lanes = self.lanes;
        let queue = self.sources.queue(first.queue)?;
        let mut batch = self.open_batch(queue).await?;
        let shares = self
            .divide(waiter, first, queue, batch.capacity.left(), tried)
            .await;
        let has_messages = !batch.reply.lanes.is_empty();
        let mut claims = Vec::new();
        for (ticket, size) in &shares {
            let part = batch.capacity.limited_to(*size);
            let mut claim = part.claim(
                &lanes.replicas,
                self.request,
                &ReceiveContext::of(&self.request.context).ids,
                queue,
                ticket.partition,
            );
            claim.bytes_max = claim.bytes_max.div_ceil(shares.len() as u64);
            let leader_by = self.leader_by(has_messages || shares.len() > 1);
            let claim = lanes.claim_at_leader(Target::Group(ticket.partition), claim, leader_by);
            claims.push((ticket.partition, claim.boxed()));
        }
        let cutoff = Some(Cutoff {
            started,
            has_messages,
        });
        let results = lanes
            .waiters
            .join_leases(claims, cutoff, |result| matches!(result, Ok(Some(_))))
            .await;
        let mut found_none = false;
        for ((ticket, _), result) in shares.into_iter().zip(results) {
            let source = (queue.id, ticket.partition);
            // Each claim may exceed its bytes by one message. Those that no longer fit are released.
            let result = result.filter(|_| batch.capacity.has_room(lanes.replicas.limits.pop_bytes_max));
            if let Some(claimed) = result.and_then(|result| self.record_claim(&mut batch, source, result)) {
                found_none |= !claimed;
                ticket.finish(claimed);
            } else {
                self.done.insert(source);
                ticket.fail();
            }
        }
        self.batch = (!batch.reply.lanes.is_empty()).then_some(batch);
        Some(found_none)
    }

    async fn divide<'w>(
        &self,
        waiter: &'w Waiter<'w>,
        first: Ticket<'w>,
        queue: &PopQueue,
        mut left: Size,
        tried: &mut BTreeSet<(QueueId, PartitionId)>,
    ) -> Vec<(Ticket<'w>, Size)> {
        let waiters = &self.lanes.waiters;
        let key = ReadyKey {
            consumer: self.sources.interest.consumer.clone(),
            queue: queue.id,
        };
        let is_alone = waiters
            .ready_partitions(&key)
            .iter()
            .all(|(id, _)| *id == first.partition);
        if is_alone || waiters.is_late(first.partition) {
            return vec![(first, left)];
        }
        let mut shares = Vec::new();
        let mut next = Some(first);
        while let Some(ticket) = next.take() {
            let size = self.share_of(&ticket, left).await;
            left.lanes -= size.lanes;
            left.messages -= size.messages;
            tried.insert((queue.id, ticket.partition));
            shares.push((ticket, size));
            if left.lanes > 0 && left.messages > 0 && shares.len() < PARTS_MAX {
                let accept = |source: (QueueId, PartitionId), _| {
                    source.0 == queue.id && !tried.contains(&source) && !waiters.is_late(source.1)
                };
                next = waiter.take(accept, waiters.preference());
            }
        }
        let count = shares.len();
        for (at, (_, size)) in shares.iter_mut().enumerate() {
            size.lanes += take_spare(&mut left.lanes, count - at);
            size.messages += take_spare(&mut left.messages, count - at);
        }
        shares
    }

    /// How much of `left` the ticket's partition can fill. Without a local replica, it gets all.
    async fn share_of(&self, ticket: &Ticket<'_>, left: Size) -> Size {
        let lanes = u32::try_from(ticket.count).unwrap_or(u32::MAX);
        if lanes >= left.lanes.min(left.messages) {
            return left;
        }
        let queue = ticket.queue;
        let group = Arc::clone(&self.request.group);
        let count = move |machine: &PartitionMachine| machine.ready_messages(queue, &group, left.messages);
        let messages = self.lanes.waiters.local_hint(ticket.partition, count).await;
        messages.map_or(left, |messages| Size {
            lanes,
            messages: messages.max(lanes),
        })
    }
}
