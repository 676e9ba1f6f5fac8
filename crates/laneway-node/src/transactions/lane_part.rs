//! Runs a part's acks and pushes on lanes, at its partition's leader.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{BundleId, LeaseId, PartitionId};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{BundleAsk, PartitionHandle, PushAsk};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::lanes::ack::{AckTarget, NO_SUCH_LEASE};
use crate::lanes::push;
use crate::routing::AtLeader;

/// What a transaction does on the lanes of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TransactPart {
    /// The transaction's id and coordinator, if it spans partitions. The part is then only prepared.
    pub(super) prepare: Option<(BundleId, PartitionId)>,
    /// The leases that must be live for the transaction to commit.
    pub(super) leases: Vec<LeaseId>,
    /// The leases of the whole transaction. An ack without a lease may use any of them.
    ///
    /// A part without acks needs no leases. Its list only says, by not being empty, that the transaction acks
    /// something.
    pub(super) named_leases: Vec<LeaseId>,
    pub(super) acks: Vec<AckTarget>,
    pub(super) pushes: Vec<PushAsk>,
}

impl TransactPart {
    pub(super) fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.acks.is_empty() && self.pushes.is_empty()
    }

    /// Whether any part of the transaction acks, on either kind of queue. A full node must then accept its
    /// messages too.
    pub(super) fn transaction_has_acks(&self) -> bool {
        !self.acks.is_empty() || !self.named_leases.is_empty()
    }

    /// A transaction that acks may write its `bytes` to a low disk's reserve.
    pub(super) fn check_disk(&self, replicas: &Replicas, bytes: usize) -> Result<(), RequestError> {
        if self.transaction_has_acks() {
            replicas.check_disk_reserve(bytes)
        } else {
            replicas.check_disk()
        }
    }

    /// Finds the messages that its acks name.
    pub(super) async fn resolve(
        self,
        replicas: &Replicas,
        group: PartitionId,
    ) -> Result<BundleAsk, RequestError> {
        if !self.pushes.is_empty() {
            self.check_disk(replicas, self.pushes.iter().map(|push| push.block.len()).sum())?;
        }
        let partition = replicas.own_partition(group)?;
        // Until a new leader is serving, it may not know messages that the previous leader delivered.
        partition.until_serving().await?;
        let mut acks = Vec::with_capacity(self.acks.len());
        for mut target in self.acks {
            if target.lease.is_none() {
                target.lease = implied_lease(partition, &target, &self.named_leases).await?;
            }
            let (ack, context, _) = target.resolve(replicas, partition).await?;
            acks.push((ack, context.unwrap_or_default()));
        }
        Ok(BundleAsk {
            prepare: self.prepare,
            leases: self.leases,
            acks,
            pushes: self.pushes,
        })
    }
}

impl AtLeader for TransactPart {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        let has_acks = self.transaction_has_acks();
        let ask = self.resolve(replicas, group).await?;
        push::check_bytes(ask.bytes())?;
        replicas.own_partition(group)?.ask_bundle(ask, has_acks).await
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        self.pushes.iter_mut().flat_map(AtLeader::take_payload).collect()
    }

    fn set_payload(&mut self, mut payload: Bytes) -> bool {
        self.pushes.iter_mut().all(|push| {
            let bytes: usize = push.items.iter().map(|item| item.frame_bytes as usize).sum();
            bytes <= payload.len() && push.set_payload(payload.split_to(bytes))
        }) && payload.is_empty()
    }
}

/// Chooses the lease for acks that name none: the one that holds their lane, if the transaction names it.
/// Otherwise it returns another named lease, which the state machine rejects. That lease may have ended on
/// this lane alone, and the ack must not settle messages that another consumer now holds.
async fn implied_lease(
    partition: &Arc<PartitionHandle>,
    target: &AckTarget,
    named: &[LeaseId],
) -> Result<Option<LeaseId>, RequestError> {
    match named {
        [] if !target.is_nack() => return Ok(None),
        [only] => return Ok(Some(*only)),
        _ => {}
    }
    let (lane, group) = (target.lane, Arc::clone(&target.group));
    let lease = partition
        .look(move |running| running.machine.group(lane, &group)?.lease)
        .await?;
    let lease = lease.map(|lease| lease.id);
    Ok(Some(match named.first() {
        Some(first) => lease.filter(|id| named.contains(id)).unwrap_or(*first),
        // Without a live lease, the transaction would commit and ignore the failure.
        None => lease.unwrap_or(NO_SUCH_LEASE),
    }))
}
