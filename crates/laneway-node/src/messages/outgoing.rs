//! What a sender gives the broker with a message, and what it gets back.

use laneway_core::messages::controls::{Due, Once};
use laneway_core::messages::jobs::{JobRetry, NAME_BYTES_MAX, SenderId, clipped};
use serde::Serialize;

use super::{Attribute, DeadLetterInfo, NewMessage, WallTime};

/// The attribute that holds a job's name.
pub const NAME_ATTRIBUTE: &str = "job";

/// A message with all that its sender asks for.
#[derive(Clone, Debug, Default)]
pub struct Outgoing {
    pub message: NewMessage,
    pub controls: Controls,
    /// Makes it a job, whose record lasts this long after its end.
    pub keep_seconds: Option<u32>,
    /// Applies only to a job.
    pub job: JobRequest,
    /// Applies only to a job.
    pub sender: SenderId,
    /// When the job that already has its chosen id was sent. The broker sets it.
    pub first_sent: Option<WallTime>,
}

impl Outgoing {
    /// The id that the sender chose, which counts only for a job.
    pub(super) fn chosen_id(&self) -> Option<u128> {
        self.keep_seconds.and(self.job.chosen_id)
    }
}

impl From<NewMessage> for Outgoing {
    fn from(message: NewMessage) -> Self {
        (message, Controls::default()).into()
    }
}

impl From<(NewMessage, Controls)> for Outgoing {
    fn from((message, controls): (NewMessage, Controls)) -> Self {
        Self {
            message,
            controls,
            ..Self::default()
        }
    }
}

/// The job controls of a message to send.
///
/// `send::hash_request` hashes the serialized form. Changing it breaks retries that span an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Controls {
    pub due: Option<Due>,
    pub priority: u8,
    pub unique: Option<Unique>,
    /// Counted from when the message is due.
    pub ttl_ms: Option<u64>,
    /// Encrypts the body even if the queue does not.
    pub encrypts: bool,
    pub once: Option<Once>,
    /// Attributes of the broker's own, which may have the reserved prefix and do not count towards the limit.
    pub reserved: Vec<Attribute>,
    /// With a unique key that replaces: how long replacements may postpone the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds_max: Option<u32>,
    /// Stores the message as a dead letter of another queue.
    /// If its `at` is 0, the append time is used as the failure time, which keeps each lane in failure order.
    #[serde(skip)]
    pub dead_letter: Option<Box<DeadLetterInfo>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unique {
    pub key: String,
    pub replaces: bool,
}

/// A job's options other than [`Outgoing::keep_seconds`]. Like [`Controls`], it is hashed when serialized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct JobRequest {
    /// A UUID, which is the job's id and makes a repeat a duplicate.
    pub chosen_id: Option<u128>,
    pub retry: JobRetry,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost: Option<u32>,
}

impl JobRequest {
    pub(crate) fn is_set(&self) -> bool {
        *self != Self::default()
    }
}

pub fn name_in(attributes: &[Attribute]) -> Option<&str> {
    let name = attributes.iter().find(|it| it.name == NAME_ATTRIBUTE)?;
    Some(clipped(str::from_utf8(&name.value).ok()?, NAME_BYTES_MAX))
}
