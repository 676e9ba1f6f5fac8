//! *Readiness*: how much each consumer could *claim* (lease) from a partition. Every replica publishes it as
//! it applies its log. It is only a hint, which tells the node's long polls when to wake and which partition
//! to ask.

use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use serde::{Deserialize, Serialize};

/// Up to this many messages, a follower waits for its turn. Of more it learns from its log, without a notice.
pub const FEW: usize = 8;

/// Who competes for the work of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Consumer {
    /// A consumer group on all lanes. Its count is in lanes.
    Group(Arc<str>),
    /// A consumer group on one lane. Published only when the lane becomes ready.
    Lane { group: Arc<str>, lane: Arc<str> },
    /// The receivers of a message queue. Its count is in messages.
    Messages,
}

/// What readiness is counted for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReadyKey {
    pub consumer: Consumer,
    pub queue: QueueId,
}

/// Receives readiness from the partition actors. Must not block.
pub trait ReadySink: std::fmt::Debug + Send + Sync {
    /// `count` claims for `key` could succeed now.
    fn publish(&self, partition: PartitionId, key: &ReadyKey, count: usize);

    /// Like [`Self::publish`], from the replica that serves the partition. `has_retry` says that one of at
    /// most [`FEW`] messages was delivered before.
    fn publish_as_leader(&self, partition: PartitionId, key: &ReadyKey, count: usize, _has_retry: bool) {
        self.publish(partition, key, count);
    }

    /// The entry that the leader is about to propose will bring work, so a claim could join it.
    fn wake_early(&self, partition: PartitionId, key: &ReadyKey) {
        self.publish(partition, key, 1);
    }

    /// The entry that the leader is about to propose brings the queue's only ready messages here. Returns
    /// whether another node got a turn for them, in which case a count must be published later.
    fn offer_early(&self, _partition: PartitionId, _queue: QueueId) -> bool {
        false
    }

    /// Whether at least `count` long polls of this node wait for `key`.
    fn has_waiters(&self, _key: &ReadyKey, _count: usize) -> bool {
        false
    }

    /// The job or workflow with this id has ended, or the key is written. Returns whether another node waits.
    fn ended(&self, _partition: PartitionId, _id: u128) -> bool {
        false
    }

    /// The single lanes of the queue on which long polls wait.
    fn watched_lanes(&self, _queue: QueueId) -> Vec<Consumer> {
        Vec::new()
    }

    /// The replica was reopened: what it published before no longer holds.
    fn reset(&self, partition: PartitionId);
}
