//! Requests and responses of [`super::Messages`].

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::messages::jobs::{JobId, JobRef};
use laneway_replica::spans::TraceParent;
use serde::{Deserialize, Serialize};

use super::records::settling::Extras;
use super::{
    Attribute, DeadLetterInfo, MessageId, MessageState, Queue, QueueKey, Receipt, SettleAction, WallTime,
};
use crate::waiting::context::ReceiveContext;

/// The project of every request when authentication is off.
pub const DEFAULT_PROJECT: &str = crate::quotas::DEFAULT_PROJECT;

/// Names a queue. A queue of another project is not found, even by its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRef {
    pub project: String,
    pub key: QueueKey,
}

impl QueueRef {
    /// `text` is an id, `name:<name>` or a bare name.
    pub fn new(project: impl Into<String>, text: &str) -> Self {
        Self {
            project: project.into(),
            key: QueueKey::parse(text),
        }
    }
}

impl From<&Queue> for QueueRef {
    fn from(queue: &Queue) -> Self {
        Self {
            project: queue.project.clone(),
            key: QueueKey::Id(queue.id),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueCounts {
    pub visible: u64,
    /// Includes messages that are being moved to another queue.
    pub in_flight: u64,
    pub delayed: u64,
    /// Messages of this queue that are now in its dead-letter queue.
    pub dead_lettered: u64,
    /// Messages that this queue ever dead-lettered.
    pub dead_lettered_total: u64,
    /// Estimated time since the oldest deliverable message was sent.
    pub oldest_visible_age_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    pub limit: u32,
    /// The previous page's `next_cursor`.
    pub cursor: Option<String>,
}

impl Default for PageRequest {
    fn default() -> Self {
        Self {
            limit: 20,
            cursor: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next_cursor: Option<String>,
}

impl<T> Page<T> {
    pub(super) fn take(
        mut all: impl Iterator<Item = T>,
        limit: u32,
        cursor_of: impl FnOnce(&T) -> String,
    ) -> Self {
        let items: Vec<T> = all.by_ref().take(limit as usize).collect();
        let next_cursor = all.next().and_then(|_| items.last()).map(cursor_of);
        Self { items, next_cursor }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NewMessage {
    pub body: Bytes,
    pub attributes: Vec<Attribute>,
    /// Overrides the delay of a standard queue.
    pub delay_seconds: Option<u32>,
    /// Required in a FIFO queue, rejected in a standard queue.
    pub group_id: Option<String>,
    pub dedup_id: Option<String>,
    pub sender: Option<String>,
    /// In a standard queue, confines the message to its tenant's few lanes, so a busy tenant cannot starve
    /// the others.
    pub tenant: Option<String>,
    pub trace_header: Option<String>,
    /// The message is not delivered later than this after its send.
    pub ttl_ms: Option<u64>,
    /// The request's trace context. An idempotency key does not cover it, because a retry has a new one.
    #[serde(skip)]
    pub trace_parent: Option<TraceParent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentMessage {
    pub id: MessageId,
    /// Rises within a FIFO group, with gaps.
    pub seq: u64,
    /// Nothing was stored. `id` and `seq` are those of the first message with this dedup id.
    pub duplicate: bool,
    /// The id of its job. A duplicate has that of the first message.
    pub job: Option<JobId>,
    /// The id that the sender chose for its job.
    pub chosen_id: Option<u128>,
}

impl SentMessage {
    /// The job's id for the sender.
    pub fn job_ref(&self) -> Option<JobRef> {
        self.job.map(|id| JobRef::new(id, self.chosen_id))
    }

    /// Whether this is a duplicate whose job id may name no job. The id is derived from the original
    /// message, which may have been sent as a plain message. `Messages::confirm_duplicates` checks that.
    pub(crate) fn is_duplicate_job(&self) -> bool {
        self.duplicate && self.job.is_some() && self.chosen_id.is_none()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub id: MessageId,
    pub body: Bytes,
    pub attributes: Vec<Attribute>,
    pub sent: WallTime,
    pub seq: u64,
    /// The FIFO group, or the tenant in a standard queue.
    pub group_id: Option<String>,
    pub dedup_id: Option<String>,
    pub sender: Option<String>,
    pub trace_header: Option<String>,
    /// Receives in the current queue.
    pub receive_count: u32,
    pub dead_letter: Option<DeadLetterInfo>,
}

#[derive(Clone, Debug)]
pub struct ReceiveRequest {
    pub messages_max: u32,
    /// `None` uses the queue's setting.
    pub wait_seconds: Option<u32>,
    /// `None` uses the queue's setting.
    pub visibility_seconds: Option<u32>,
    /// The response ends with the message that reaches this size. At most, and by default, 16 MiB.
    pub bytes_max: Option<u64>,
    pub context: Option<Arc<ReceiveContext>>,
}

impl Default for ReceiveRequest {
    fn default() -> Self {
        Self {
            messages_max: 1,
            wait_seconds: None,
            visibility_seconds: None,
            bytes_max: None,
            context: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedMessage {
    pub message: Message,
    pub receipt: Receipt,
    pub first_received: WallTime,
    pub visible_at: WallTime,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct SettleRequest {
    pub receipts: Vec<(String, SettleAction)>,
    /// Accepts a receipt past its deadline, if the message was not received since.
    pub lenient: bool,
    /// Empty, or one for each receipt. They are not part of the hash that an idempotency key stores.
    #[serde(skip)]
    pub extras: Vec<Extras>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekedMessage {
    pub message: Message,
    pub state: MessageState,
    pub last_error: Option<String>,
}
