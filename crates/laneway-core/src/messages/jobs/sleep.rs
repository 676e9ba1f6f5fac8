//! Jobs that sleep, and the signals that wake them.

use serde::{Deserialize, Serialize};

use super::{JobRecord, Wait};
use crate::command::Block;
use crate::ids::Offset;
use crate::messages::{Receipt, ReceiptError};
use crate::time::WallTime;

/// A job with more waits keeps its row, so that a dormant pack stays small.
const PACKED_WAITS_MAX: usize = 16;

/// Replaces a running job's message with a scheduled copy, and gives back its attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sleep {
    pub receipt: Receipt,
    pub seconds: u32,
    /// `None` if the leader found no message, as for a repeated request.
    pub copy: Option<SleepCopy>,
}

impl Sleep {
    pub(crate) fn block_mut(&mut self) -> Option<&mut Block> {
        self.copy.as_mut().map(|copy| &mut copy.block)
    }
}

/// The fields are those of a `Requeue`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepCopy {
    pub tag: u64,
    pub sent: WallTime,
    pub block: Block,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SleepError {
    Receipt(ReceiptError),
    /// The message is not a job of a standard queue.
    Unsupported,
    /// A transaction holds the message, or the leader made no copy.
    Retry,
    /// Its waits would exceed [`super::KEYS_MAX`].
    Full,
}

/// The value of a wake, as a frame in the slot's value lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signal {
    pub frame: Offset,
    pub bytes: u32,
}

/// Only a job that has slept or has been woken has this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SleepState {
    pub sleeps: u32,
    /// While the job sleeps: the receive count that its message gets back afterwards.
    pub saved_receives: Option<u32>,
    /// What each attempt is given, until the next sleep.
    pub signal: Option<Signal>,
    /// A wake since the latest receive. The next receive makes it the `signal`.
    pub unseen: Option<Signal>,
}

impl SleepState {
    /// The form in a dormant pack, if it has one. It is never 0.
    pub(super) fn to_bits(self) -> Option<u32> {
        let bits = self.sleeps.checked_mul(2)? + u32::from(self.saved_receives.is_some());
        (Self::from_bits(bits) == Some(self)).then_some(bits)
    }

    pub(super) fn from_bits(bits: u32) -> Option<Self> {
        (bits > 0).then(|| Self {
            sleeps: bits / 2,
            saved_receives: (bits % 2 == 1).then_some(0),
            ..Self::default()
        })
    }
}

impl JobRecord {
    pub fn sleep_state(&self) -> SleepState {
        self.sleep.as_deref().copied().unwrap_or_default()
    }

    pub fn is_asleep(&self) -> bool {
        self.sleep_state().saved_receives.is_some()
    }

    pub(crate) fn end_sleep(&mut self) {
        if let Some(sleep) = &mut self.sleep {
            sleep.saved_receives = None;
        }
    }

    pub(crate) fn signals(&self) -> impl Iterator<Item = Signal> + use<> {
        let sleep = self.sleep_state();
        let values = self.waits().iter().filter_map(Wait::value);
        sleep
            .signal
            .into_iter()
            .chain(sleep.unseen)
            .chain(Vec::from_iter(values))
    }

    /// `None` if a dormant pack cannot hold its sleep or its waits.
    pub(super) fn sleep_bits(&self) -> Option<u32> {
        if self.waits().len() > PACKED_WAITS_MAX {
            return None;
        }
        self.sleep.as_ref().map_or(Some(0), |sleep| sleep.to_bits())
    }
}
