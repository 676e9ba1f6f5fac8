//! Commands that fail messages without losing the unacknowledged ones before them.

use serde::{Deserialize, Serialize};

use super::Ack;
use crate::ids::Offset;

/// Reason of a dead letter that did not fail itself.
pub const REASON_UNACKED: &str = "Not acknowledged before a later message of its batch failed";

/// An [`Ack`] with a failed or dead-letter item.
///
/// When the cursor moves past the failed message, the unacknowledged messages before it are dead-lettered,
/// even in a queue that drops failed messages. A plain [`Ack`] settles them, and must keep doing so for
/// stored logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nack {
    /// The items.
    pub ack: Ack,
    /// What their dead letters need.
    pub context: NackContext,
}

/// What the machine cannot look up when it dead-letters messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NackContext {
    /// Transaction ids of the batch's unacknowledged messages, by ascending offset. A message that is missing
    /// here is still dead-lettered, with an empty id on its row.
    pub unacked: Vec<(Offset, String)>,
    /// Only the newest message was delivered. The older ones are superseded, so they are not dead-lettered.
    pub conflated: bool,
    /// An error from another lane of the same request: the reason if no item of this ack has one.
    pub request_error: Option<String>,
}

impl NackContext {
    /// Its approximate size in a log entry.
    pub fn bytes(&self) -> usize {
        let ids: usize = self.unacked.iter().map(|(_, id)| 16 + id.len()).sum();
        ids + self.request_error.as_ref().map_or(0, String::len)
    }
}

/// A transaction whose acks work like [`Nack`], and whose pushes to hidden queues are not counted as pushes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithNacks<T> {
    /// The whole transaction, or its first step.
    pub command: T,
    /// One per ack, in order.
    pub contexts: Vec<NackContext>,
}
