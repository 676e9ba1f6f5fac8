//! The calls that take acks to a partition's leader, which finds their messages and proposes them.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::{Ack, AckItem as CoreItem, AckStatus, Command, Nack, NackContext, RequestKey};
use laneway_core::ids::{LaneId, LeaseId, PartitionId, Slot};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PartitionHandle};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::api::{AckItem, RequestError};
use crate::lanes::nack::{self, is_failure};
use crate::lanes::resolve::{Resolved, resolve};
use crate::routing::AtLeader;
use crate::routing::parts::{Part, PartResult, unless_leaderless};

/// One item's error is copied for each other lane that fails without one, and a request may have thousands of
/// lanes.
const REQUEST_ERROR_BYTES_MAX: usize = 1_024;

/// The encoded size of an [`AckPart`] without its texts.
const ITEM_BYTES: usize = 3;

/// Asks a partition's leader to apply the acks of one lane, group and lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AckTarget {
    pub(super) request: Option<RequestKey>,
    pub(crate) lane: LaneId,
    pub(crate) group: Arc<str>,
    pub(crate) lease: Option<LeaseId>,
    pub(super) items_hash: u128,
    items: Vec<AckPart>,
    /// See [`NackContext::request_error`].
    request_error: Option<Arc<str>>,
}

impl AckTarget {
    pub(crate) fn new(
        lane: LaneId,
        group: &Arc<str>,
        lease: Option<LeaseId>,
        items: &[&AckItem],
        request_error: Option<&Arc<str>>,
    ) -> Self {
        let lacks_reason = items
            .iter()
            .any(|item| is_failure(item.status) && item.error.is_none());
        let parts = items.iter().map(|item| AckPart {
            transaction_id: Arc::clone(&item.transaction_id),
            status: item.status,
            error: item.error.clone(),
        });
        Self {
            request: None,
            lane,
            group: Arc::clone(group),
            lease,
            items_hash: hash_items(group, items),
            items: parts.collect(),
            request_error: request_error
                .filter(|_| lacks_reason)
                .map(|error| error[..error.floor_char_boundary(REQUEST_ERROR_BYTES_MAX)].into()),
        }
    }

    /// Whether it fails a message, or retries one and completes another. Its effect then depends on a lease.
    pub(crate) fn is_nack(&self) -> bool {
        let all = |status| self.items.iter().all(|item| item.status == status);
        !all(AckStatus::Completed) && !all(AckStatus::Retry)
    }

    /// Finds the messages by their transaction ids. Also returns the context of its failures, if any, and
    /// [`Resolved::conflated`].
    pub(crate) async fn resolve(
        self,
        replicas: &Replicas,
        partition: &Arc<PartitionHandle>,
    ) -> Result<(Ack, Option<NackContext>, Option<u64>), RequestError> {
        let ids: Vec<&str> = self.items.iter().map(|item| &*item.transaction_id).collect();
        let Resolved {
            candidates,
            conflated,
        } = resolve(replicas, partition, self.lane, &self.group, self.lease, &ids).await?;
        let items = self
            .items
            .iter()
            .zip(candidates)
            .map(|(item, candidates)| CoreItem {
                status: item.status,
                candidates,
                transaction_id: is_failure(item.status).then(|| item.transaction_id.to_string()),
                error: item.error.as_deref().map(str::to_owned),
            });
        let ack = Ack {
            request: self.request,
            lane: self.lane,
            group: self.group.to_string(),
            lease_id: self.lease,
            items_hash: self.items_hash,
            items: items.collect(),
        };
        let context = nack::context(replicas, partition, &ack, self.request_error.as_deref()).await?;
        Ok((ack, context, conflated))
    }
}

/// One ack of an [`AckTarget`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct AckPart {
    transaction_id: Arc<str>,
    status: AckStatus,
    error: Option<Arc<str>>,
}

impl AtLeader for AckTarget {
    const WRITES: bool = true;
    /// The reply, and [`Resolved::conflated`].
    type Answer = At<(Reply, Option<u64>)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        // Until a new leader is serving, it may not know messages that the previous leader delivered.
        partition.until_serving().await?;
        let (sent, ask, bytes) = self.prepare(replicas, partition).await?;
        Ok(sent.finish(partition, partition.ask(ask, bytes).await?))
    }
}

/// What the leader keeps of a target while its command is in the log.
struct Sent {
    lane: LaneId,
    lease: Option<LeaseId>,
    conflated: Option<u64>,
}

impl AckTarget {
    /// Also returns the command and the bytes to admit for it.
    async fn prepare(
        self,
        replicas: &Replicas,
        partition: &Arc<PartitionHandle>,
    ) -> Result<(Sent, Ask, usize), RequestError> {
        let (lane, lease) = (self.lane, self.lease);
        let needs_v2 = lease.is_none() && self.is_nack();
        let (ack, context, conflated) = self.resolve(replicas, partition).await?;
        let bytes = context.as_ref().map_or(0, NackContext::bytes);
        let command = match context {
            context if needs_v2 => Command::NackV2(Nack {
                ack,
                context: context.unwrap_or_default(),
            }),
            Some(context) => Command::Nack(Nack { ack, context }),
            None => Command::Ack(ack),
        };
        let sent = Sent {
            lane,
            lease,
            conflated,
        };
        Ok((sent, Ask::Command(command, Bytes::new()), bytes))
    }
}

impl Sent {
    fn finish(self, partition: &PartitionHandle, reply: At<Reply>) -> At<(Reply, Option<u64>)> {
        // A retry needs the span to report the same conflated count.
        if let (Reply::Acked(acked), Some(lease), None) = (&reply.answer, self.lease, self.conflated)
            && acked.lease_released
            && let Ok(stores) = partition.stores()
        {
            stores.spans.remove(lease, self.lane);
        }
        reply.map(|reply| (reply, self.conflated))
    }
}

impl Part for AckTarget {
    type Call = AckTargets;

    fn slot(&self) -> Slot {
        self.lane.slot()
    }

    fn payload_bytes(&self) -> usize {
        let bytes = |item: &AckPart| item.transaction_id.len() + item.error.as_deref().map_or(0, str::len);
        self.items.iter().map(|item| ITEM_BYTES + bytes(item)).sum()
    }

    fn call<'a>(parts: impl ExactSizeIterator<Item = &'a Self>) -> AckTargets {
        AckTargets(parts.cloned().collect())
    }
}

/// The acks of several lanes of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AckTargets(Vec<AckTarget>);

impl AtLeader for AckTargets {
    const WRITES: bool = true;
    type Answer = Vec<PartResult<AckTarget>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.until_serving().await?;
        let (mut prepared, mut asks) = (Vec::new(), Vec::with_capacity(self.0.len()));
        for target in self.0 {
            prepared.push(
                target
                    .prepare(replicas, partition)
                    .await
                    .map(|(sent, ask, bytes)| {
                        asks.push((ask, bytes));
                        sent
                    }),
            );
        }
        let mut replies = partition.ask_each(asks).await.into_iter();
        let results = prepared
            .into_iter()
            .map(|sent| Ok(sent?.finish(partition, replies.next().expect("one reply for each command")?)));
        unless_leaderless(results.collect())
    }
}

/// The hash of the items as the client sent them. A retry has the same hash.
fn hash_items(group: &str, items: &[&AckItem]) -> u128 {
    let mut hash = Xxh3Default::new();
    let mut put = |text: &str| {
        hash.update(&(text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    };
    put(group);
    for item in items {
        put(&item.transaction_id);
        put(match item.status {
            AckStatus::Completed => "completed",
            AckStatus::Retry => "retry",
            AckStatus::Failed => "failed",
            AckStatus::DeadLetter => "dlq",
        });
        put(item.error.as_deref().unwrap_or_default());
    }
    hash.digest128()
}
