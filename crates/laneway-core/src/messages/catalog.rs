//! Commands, replies and rows of the catalog that concern message queues.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::exceptions::EXCEPTIONS_MAX;
use super::on_expired::OnExpired;
use super::{NewRedrive, Queue, QueuePatch, QueueType, Redrive, RedriveCounts, RedriveEstimate, ResourceId};
use crate::ids::{OFFSET_MAX, Offset, QueueId};
use crate::time::WallTime;

/// Subscriptions of one queue.
pub const SUBSCRIPTIONS_MAX: usize = 16;

/// Redrives listed for one queue. Older ones are forgotten.
pub const REDRIVE_HISTORY_MAX: usize = 100;

/// Keys and values of a queue's metadata together, without the exceptions of its groups.
pub const METADATA_BYTES_MAX: usize = 64 * 1024;

/// Hashes of a client's idempotency key and of the request it came with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Idempotency {
    pub key: u128,
    pub content: u64,
}

impl Idempotency {
    /// The part of `content` that fits the offset field of a dedup row.
    pub fn fingerprint(self) -> Offset {
        Offset(self.content & OFFSET_MAX)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewQueue {
    pub project: String,
    pub name: String,
    pub queue_type: QueueType,
    pub settings: QueuePatch,
    /// An existing queue matches if the given settings do. Otherwise the others must also have their
    /// defaults.
    pub compare_given_only: bool,
    /// Gives a standard queue one lane, so that first deliveries come in sent order.
    pub single_lane: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewSubscription {
    pub url: String,
    pub in_flight_max: u32,
    pub timeout_seconds: u32,
    /// The signing secret, encrypted by the caller.
    pub sealed_secret: Option<Bytes>,
}

/// A webhook that receives a queue's messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Subscription {
    pub id: ResourceId,
    pub queue: ResourceId,
    pub config: NewSubscription,
    pub paused: bool,
    pub created: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminCommand {
    pub idempotency: Option<Idempotency>,
    pub action: AdminAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminAction {
    Create(NewQueue),
    Change(QueueId, QueueAction),
    /// Returns the queue for a topic's undeliverable copies, and creates it if needed.
    /// Needs feature level 10.
    KeepFailedCopies(TopicSource),
}

/// A topic, as the source of an implicit dead-letter queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSource {
    pub project: String,
    pub name: String,
    /// Of its entry in the registry's table of topics.
    pub key: u128,
    pub queue_type: QueueType,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueAction {
    Update(QueuePatch),
    /// With `force`, also deletes a dead-letter queue or the destination of a redrive, which then fails.
    Delete {
        force: bool,
    },
    StartRedrive(NewRedrive, RedriveEstimate),
    CancelRedrive(ResourceId),
    /// Proposed when no partition has a batch left.
    FinishRedrive(ResourceId, RedriveCounts),
    Subscribe(NewSubscription),
    PauseSubscription(ResourceId, bool),
    Unsubscribe(ResourceId),
    /// Like `StartRedrive`, but moves only dead letters.
    StartDeadLetterRedrive(NewRedrive, RedriveEstimate, OnExpired),
    /// Gives a queue without a dead-letter queue one for the jobs that fail at their own limit.
    KeepDeadJobs,
    /// Like `Subscribe`, but the webhook starts paused. Needs feature level 10.
    SubscribePaused(NewSubscription),
    /// Deletes an implicit dead-letter queue that the proposer has found empty, unless something uses it by
    /// now. Needs feature level 10.
    DeleteOrphan,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AdminReply {
    Queue { queue: Arc<Queue>, created: bool },
    Redrive(Box<Redrive>),
    Subscription(Box<Subscription>),
    Deleted,
}

/// Why an [`AdminCommand`] changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AdminError {
    #[error("the queue does not exist")]
    QueueNotFound,
    #[error("a queue with this name exists with other settings")]
    QueueExists,
    #[error(
        "queue {0:?} moves messages into this queue; remove its redrive policy or cancel its redrive first"
    )]
    QueueInUse(String),
    #[error("the cluster has reached queues_max message queues")]
    QueuesFull,
    #[error("the dead-letter queue does not exist")]
    DeadLetterQueueNotFound,
    #[error("the destination queue does not exist")]
    DestinationNotFound,
    #[error("both queues must have the same type")]
    TypeMismatch,
    #[error("a queue cannot move messages to itself")]
    SelfTarget,
    #[error("the dead-letter queues would form a cycle")]
    Cycle,
    #[error("dedupScope can be \"queue\" only if the queue was created with it")]
    ScopeFixed,
    #[error("dedupScope and contentBasedDeduplication apply only to fifo queues")]
    FifoOnly,
    #[error("the queue's metadata exceeds {METADATA_BYTES_MAX} bytes")]
    MetadataTooLarge,
    #[error("no queue uses this queue as its dead-letter queue")]
    NotADeadLetterQueue,
    #[error("redrive {0} is still running")]
    RedriveActive(ResourceId),
    #[error("the redrive does not exist")]
    RedriveNotFound,
    #[error("the subscription does not exist")]
    SubscriptionNotFound,
    #[error("a queue can have at most {SUBSCRIPTIONS_MAX} subscriptions")]
    SubscriptionsFull,
    #[error("the idempotency key was used for a different request")]
    IdempotencyMismatch,
    #[error("too many idempotency keys are remembered; retry later or without a key")]
    IdempotencyFull,
    #[error("a queue can have at most {EXCEPTIONS_MAX} pauses and limits of single groups")]
    ExceptionsFull,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AdminKey {
    Queue(QueueId),
    Redrive(QueueId, ResourceId),
    Subscription(QueueId, ResourceId),
    /// The reply to an idempotency key.
    Reply(u128),
    /// Present while the queue has an unfinished redrive that `StartDeadLetterRedrive` started.
    OnExpired(QueueId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AdminRow {
    Queue(Arc<Queue>),
    Redrive(Box<Redrive>),
    Subscription(Box<Subscription>),
    Reply {
        content: u64,
        expires: WallTime,
        reply: AdminReply,
    },
    OnExpired(OnExpired),
}
