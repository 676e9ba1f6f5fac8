//! How far a message has come, in the same terms for both kinds of queue.

use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::api::triage::LetterId;
use crate::messages::controls::status::Wait;
use crate::stuck::{Head, HeadState};

/// In the order in which they need attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    DeadLetter,
    Parked,
    /// About to be dead-lettered.
    Exhausted,
    Delayed,
    InFlight,
    #[default]
    Waiting,
    /// Deleted before the consumer group settled it.
    Gone,
    Settled,
}

/// A message of a message queue, or a lane's message for one consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    pub group: Option<String>,
    pub stage: Stage,
    pub waits_for: Option<Wait>,
    /// The actions on a head apply to it.
    pub is_head: bool,
    pub attempts: u32,
    pub error: Option<String>,
    pub failed: Option<WallTime>,
    pub available: Option<WallTime>,
    pub lease_expires: Option<WallTime>,
    pub letter: Option<LetterId>,
}

impl From<Head> for Progress {
    fn from(head: Head) -> Self {
        let (stage, waits_for) = match head.state {
            HeadState::Ready => (Stage::Waiting, None),
            HeadState::Paused => (Stage::Waiting, Some(Wait::Paused)),
            HeadState::Leased => (Stage::InFlight, None),
            HeadState::Backoff => (Stage::Delayed, Some(Wait::Retry)),
            HeadState::Delayed => (Stage::Delayed, Some(Wait::Time)),
            HeadState::Exhausted => (Stage::Exhausted, None),
            HeadState::Parked => (Stage::Parked, None),
        };
        Self {
            group: head.group,
            stage,
            waits_for,
            is_head: head.offset == head.first,
            attempts: head.attempts,
            error: head.error,
            failed: head.failed,
            available: head.available,
            lease_expires: head.lease_expires,
            letter: None,
        }
    }
}
