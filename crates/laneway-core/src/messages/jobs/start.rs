//! Confirming the start of a job's last attempt. Needs feature level 6.

use serde::{Deserialize, Serialize};

use super::JobRetry;
use crate::messages::Settings;

/// How often one attempt is given back. The bound ends a job that kills its worker before it starts.
pub const START_RETURNS_MAX: u8 = 5;

/// The error of an attempt that expired unconfirmed after its last return.
pub const NEVER_STARTED: &str = "lease expired before the job started";

/// The worker that a receive is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub name: Option<Box<str>>,
    /// It runs a job's last attempt only after it has confirmed the start.
    pub confirms_start: bool,
}

impl Recipient {
    /// A worker that confirms nothing.
    pub fn named(name: Box<str>) -> Self {
        Self {
            name: Some(name),
            confirms_start: false,
        }
    }
}

/// The start of a job's current attempt. It is reset when the attempt fails or the job ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobStart {
    /// The worker with the lease has yet to confirm.
    pub is_pending: bool,
    /// How often the attempt was given back.
    pub returns: u8,
}

impl JobRetry {
    /// A job's own limit counts even without a dead-letter queue, so that a worker can enforce it there.
    pub fn is_last_attempt(self, queue: &Settings, receive_count: u32) -> bool {
        let by_queue = queue.dead_letter.as_ref().map(|policy| policy.receives_max);
        self.attempts_max.or(by_queue) == Some(receive_count)
    }
}
