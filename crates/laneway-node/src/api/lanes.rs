//! Reading lanes without a consumer group: messages from an offset on, and which lanes were written to.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, Offset};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::PoppedMessage;

/// Reads of lanes.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// Which; answered in order.
    pub reads: Vec<FetchRead>,
    /// How long to wait for `bytes_min`; zero = not at all.
    pub wait: Duration,
    /// Bytes of payload that end the wait; an empty payload counts as one.
    pub bytes_min: u64,
}

/// One of them.
#[derive(Clone, Debug)]
pub struct FetchRead {
    /// Queue name.
    pub queue: Arc<str>,
    /// Lane name.
    pub lane: Arc<str>,
    /// First offset wanted.
    pub from: Offset,
    /// Most bytes of messages; the first one is answered even if it has more.
    pub bytes_max: u64,
}

/// What one read found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fetched {
    /// The retained messages from the offset on, in order. None when earlier reads took all the room of the
    /// answer.
    pub messages: Vec<PoppedMessage>,
    /// First retained offset; 0 for a lane that is not there.
    pub head: Offset,
    /// Next offset to be written; 0 for a lane that is not there.
    pub tail: Offset,
    /// Why there can be no messages.
    pub refusal: Option<FetchRefusal>,
}

/// Why a read finds nothing, however long it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchRefusal {
    /// There is no such queue.
    UnknownQueue,
    /// The offset is before the first retained one, or was never written and is not the next.
    OutOfRange,
}

/// Which lanes of a queue to list.
#[derive(Clone, Debug)]
pub struct LaneListing {
    /// Queue name.
    pub queue: Arc<str>,
    /// Only those with a message pushed then or later.
    pub since: Option<WallTime>,
    /// The `next` of the page before; [`LaneId`] 0 for the first.
    pub from: LaneId,
    /// Most lanes of the page.
    pub limit: usize,
}

/// A page of each listing, and how far they can be trusted.
#[derive(Clone, Debug)]
pub struct WrittenLanes {
    /// Each message with an earlier stamp, or this one, counts in the answer; each that is yet to be pushed
    /// gets a later one.
    pub complete_to: WallTime,
    /// In order of the listings; `None` = there is no such queue.
    pub pages: Vec<Option<LanePage>>,
}

/// Lanes in order of their ids.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LanePage {
    /// Those found.
    pub lanes: Vec<WrittenLane>,
    /// Where the next page begins; `None` = this is the last.
    pub next: Option<LaneId>,
}

/// A lane and its bounds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenLane {
    /// The lane.
    pub lane: LaneId,
    /// Its name.
    pub name: String,
    /// First retained offset.
    pub head: Offset,
    /// Next offset to be written.
    pub tail: Offset,
    /// Stamp of its newest message.
    pub newest: WallTime,
}
