//! Divides a batch among partitions, and leases the shares at once.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::FutureExt;
use laneway_core::ids::PartitionId;
use laneway_core::partition::PartitionMachine;

use super::Receiver;
use super::batch::Source;
use crate::messages::controls::dispatch::Outcome;
use crate::messages::{Error, ErrorCode};
use crate::routing::RouteError;
use crate::routing::join::join_all;
use crate::waiting::parallel::{Cutoff, take_spare};

/// A partition, and the most messages to lease there.
pub(super) type Share = (PartitionId, u32);

impl Receiver<'_> {
    /// A FIFO group that a share has cut short stays blocked, so only a prompt receive risks that.
    pub(super) fn may_divide(&self) -> bool {
        self.owner.router.peers.is_some()
            && self.uses_board()
            && !self.lease.expires_at_once
            && (!self.queue.is_fifo() || self.prompt_since.is_some())
    }

    /// Whether other partitions' messages should not wait for this one.
    pub(super) fn avoids(&self, partition: PartitionId) -> bool {
        self.prompt_since.is_some() && self.owner.waiters.is_late(partition)
    }

    /// How many leases the response has room for. Each may exceed its bytes by one message.
    pub(super) fn parts_max(&self) -> usize {
        let parts = self.lease.bytes_max / (2 * u64::from(self.queue.settings.message_bytes_max) + 1);
        usize::try_from(parts).unwrap_or(usize::MAX).max(1)
    }

    /// The messages that are not in flight in this node's replica.
    pub(super) async fn unleased(&self, partition: PartitionId) -> Option<u64> {
        let queue = self.lease.queue;
        let count = move |machine: &PartitionMachine| {
            let counts = machine.messages().counts(queue);
            counts.total() - counts.in_flight
        };
        self.owner.waiters.local_hint(partition, count).await
    }

    /// Shares for `first`, and for as many of `others` as it takes to fill the batch.
    pub(super) async fn divide(&self, first: PartitionId, others: &mut VecDeque<PartitionId>) -> Vec<Share> {
        let mut left = self.lease.receive.messages_max;
        if left == 1 || others.is_empty() || self.avoids(first) {
            return vec![(first, left)];
        }
        let ready = self.ready_partitions();
        let mut shares = Vec::new();
        others.push_front(first);
        while left > 0
            && shares.len() < self.parts_max()
            && let Some(partition) = others.pop_front()
        {
            if !shares.is_empty()
                && (self.avoids(partition) || self.owner.router.why_unavailable(partition).is_some())
            {
                continue;
            }
            let shown = ready.iter().find(|(id, _)| *id == partition);
            let mut count = shown.map_or(0, |(_, count)| *count as u64);
            // The board counts a FIFO queue's groups. Taking more groups than the batch needs would keep
            // them from other workers.
            if self.queue.is_fifo() && count < u64::from(left) {
                count = Box::pin(self.unleased(partition)).await.unwrap_or(u64::MAX);
            }
            let count = u32::try_from(count).unwrap_or(u32::MAX).clamp(1, left);
            shares.push((partition, count));
            left -= count;
        }
        for at in 0..shares.len() {
            let spare = take_spare(&mut left, shares.len() - at);
            shares[at].1 += spare;
        }
        shares
    }

    /// A receiver for each count, with its part of the response's bytes.
    fn parts(&self, counts: &[u32]) -> Vec<Self> {
        let excess = u64::from(self.queue.settings.message_bytes_max) * (counts.len() as u64 - 1);
        let room = self.lease.bytes_max.saturating_sub(excess);
        let total: u32 = counts.iter().sum();
        let mut parts = Vec::new();
        for &count in counts {
            let mut part = self.part(count);
            part.lease.bytes_max = (room * u64::from(count) / u64::from(total.max(1))).max(1);
            part.waits_for_memory = parts.is_empty();
            parts.push(part);
        }
        parts
    }

    fn merge(&mut self, part: Self) {
        self.served.extend(part.served);
        part.batches.into_iter().for_each(|batch| self.add(batch));
    }

    /// Returns the partitions that filled their shares, and so may have more.
    pub(super) async fn take_at_once(
        &mut self,
        shares: &[Share],
        errors: &mut Vec<Error>,
    ) -> Vec<PartitionId> {
        let counts: Vec<_> = shares.iter().map(|(_, count)| *count).collect();
        let mut leases = Vec::new();
        for (&(partition, _), mut part) in shares.iter().zip(self.parts(&counts)) {
            let lease = async move { (part.take_from_group(partition, Duration::ZERO).await, part) };
            leases.push((partition, lease.boxed()));
        }
        let has_messages = self.has_result();
        let cutoff = self.prompt_since.map(|started| Cutoff {
            started,
            has_messages,
        });
        let parts = self
            .owner
            .waiters
            .join_leases(leases, cutoff, |(_, part)| part.has_result())
            .await;
        let mut filled = Vec::new();
        for (result, part) in parts.into_iter().flatten() {
            errors.extend(result.err().filter(|error| error.code != ErrorCode::NoLeader));
            if part.is_full() {
                filled.extend_from_slice(&part.served);
            }
            self.merge(part);
        }
        filled
    }

    /// Whether this gateway is the queue's dispatcher, and a survey tells how much each grant will get.
    pub(super) fn may_divide_grants(&self) -> bool {
        self.lease.receive.messages_max > 1
            && self.lease.replay_key.is_none()
            && !self.lease.expires_at_once
            && self.queue.needs_grants()
            && !self.queue.is_fifo()
            && !self.queue.limit().is_set()
            && !self.queue.limits_groups()
    }

    /// Leases several grants at once, so that an urgent message does not wait for the rest of its batch.
    pub(super) async fn take_grants(&mut self) -> Result<(), Error> {
        self.outcome = Some(Outcome::Done);
        let permits = match self.owner.permits(self.lease, self.parts_max()).await? {
            Ok(permits) => permits,
            Err(outcome) => {
                self.outcome = Some(outcome);
                return Ok(());
            }
        };
        let counts: Vec<_> = permits.iter().map(|permit| permit.count).collect();
        let lowest = permits.last().map_or(0, |permit| permit.priority);
        let mut leases = Vec::new();
        for (permit, mut part) in permits.into_iter().zip(self.parts(&counts)) {
            // The survey would be out of date after a wait.
            part.waits_for_memory = false;
            let outranks = permit.priority > lowest;
            leases.push(async move {
                (
                    part.take_from(Source::Granted(Box::new(permit))).await,
                    part,
                    outranks,
                )
            });
        }
        let mut errors = Vec::new();
        for (result, part, outranks) in join_all(leases).await {
            errors.extend(result.err().map(RouteError::into_error));
            let is_cut_short =
                part.outcome.is_none() || part.has_result() && part.lease.receive.messages_max > 0;
            if is_cut_short || part.outcome != Some(Outcome::Done) {
                self.outcome = Some(Outcome::More);
            }
            self.merge(part);
            if outranks && is_cut_short {
                // The later parts are released, or they would overtake what this one left behind.
                break;
            }
        }
        Error::worst(errors).map_or(Ok(()), Err)
    }
}
