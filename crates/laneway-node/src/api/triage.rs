//! Searching dead letters: the filter and the results that lane queues and message queues share.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use laneway_core::ids::{DeadLetterId, LaneId, ParseIdError};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A listing shows at most this much of each payload.
pub const PREVIEW_BYTES_MAX: usize = 64 << 10;

/// Identifies a dead letter of any kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LetterId {
    pub(crate) lane: LaneId,
    /// The row id in a lane queue, and the offset in a message queue.
    pub(crate) number: u64,
}

impl LetterId {
    /// The row that this id names, if it is from a lane queue.
    pub fn row(self) -> DeadLetterId {
        DeadLetterId(self.number)
    }
}

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.lane.0, self.number)
    }
}

impl FromStr for LetterId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let (lane, number) = text.split_once('-').ok_or(ParseIdError)?;
        let hex = |text| u64::from_str_radix(text, 16).map_err(|_| ParseIdError);
        Ok(Self {
            lane: LaneId(hex(lane)?),
            number: hex(number)?,
        })
    }
}

/// Dead letters are ordered by the time of their failure.
pub type SortKey = (WallTime, LetterId);

/// Selects the dead letters that meet every condition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub ids: Option<BTreeSet<LetterId>>,
    /// The key of an [`ErrorGroup`].
    pub group: Option<u64>,
    /// Lower-case text in the error.
    pub search: Option<String>,
    /// The latest failure time.
    pub until: Option<WallTime>,
}

/// The dead letters of one queue that have the same origin and error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorGroup {
    /// The consumer group, source queue or tyo-mq consumer that failed them.
    pub origin: String,
    pub error: String,
    pub count: u64,
    pub first: WallTime,
    pub last: WallTime,
}

/// A dead letter with the start of its payload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Letter {
    pub id: LetterId,
    pub message_id: String,
    /// The lane or FIFO group.
    pub ordering_key: Option<String>,
    pub origin: String,
    pub error: String,
    pub attempts: u32,
    pub failed: WallTime,
    pub preview: Bytes,
    pub payload_bytes: usize,
}

/// Copies, so that the rest of a large payload can be freed.
pub(crate) fn preview(payload: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&payload[..payload.len().min(PREVIEW_BYTES_MAX)])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Replay,
    Discard,
}
