//! A job's output and memos: two lists that only grow, each in a lane of the payload store.

use serde::{Deserialize, Serialize};

use crate::command::Block;
use crate::ids::{LaneId, Offset, QueueId};
use crate::messages::{Receipt, ReceiptError};
use crate::time::WallTime;

/// The stored size of a job's output, over all its runs.
pub const OUTPUT_BYTES_MAX: u64 = 64 << 20;

/// Until the partition has applied `KeepJobs`. From then on, the limit is [`super::KEYS_MAX`].
pub const EARLY_MEMOS_MAX: u32 = 1_000;

/// Set in the ids of these lanes, which therefore lie between those of queues and those of values.
const LANE_MARK: u64 = 1 << 61;

/// Tells the lane of memos from that of the output.
const MEMOS_MARK: u64 = 1 << 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ListKind {
    Output,
    Memos,
}

/// The row of a job that has stored an entry. It is beside the record, so it stays when that is packed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobLists {
    /// The id of a lane of the job's slot that no queue has. The ids of both lanes follow from it.
    pub base: LaneId,
    pub queue: QueueId,
    pub project: Box<str>,
    pub output: List,
    pub memos: List,
    /// Set once the record has moved to a pack.
    pub expires: Option<WallTime>,
}

/// The entry at place `n` has the offset `head + n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct List {
    /// The entries that were forgotten.
    pub head: u64,
    pub length: u32,
    pub bytes: u64,
}

impl List {
    pub fn offset(self, place: u32) -> Offset {
        Offset(self.head + u64::from(place))
    }

    pub fn tail(self) -> Offset {
        self.offset(self.length)
    }
}

impl JobLists {
    pub fn list(&self, kind: ListKind) -> List {
        match kind {
            ListKind::Output => self.output,
            ListKind::Memos => self.memos,
        }
    }

    pub fn lane(&self, kind: ListKind) -> LaneId {
        match kind {
            ListKind::Output => LaneId(self.base.0 | LANE_MARK),
            ListKind::Memos => LaneId(self.base.0 | LANE_MARK | MEMOS_MARK),
        }
    }

    /// The lanes that the payload store knows.
    pub(crate) fn lanes(&self) -> impl Iterator<Item = (LaneId, List)> + use<> {
        let both = [ListKind::Output, ListKind::Memos].map(|kind| (self.lane(kind), self.list(kind)));
        both.into_iter().filter(|(_, list)| list.tail() > Offset(0))
    }

    /// The `base` of the row that has this lane, if it is the lane of a list.
    pub fn base_of(lane: LaneId) -> Option<LaneId> {
        (lane.0 >> 61 == 1).then_some(LaneId(lane.0 & !(LANE_MARK | MEMOS_MARK)))
    }
}

/// Entries for the job of a delivery in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    pub receipt: Receipt,
    pub kind: ListKind,
    /// The place of the first entry. If the list has all these places, the append is a repeat.
    pub at: u32,
    pub count: u32,
    /// The length that the output must have already, because the entries refer to it.
    pub output_needed: u32,
    /// One frame for each entry.
    pub block: Block,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendError {
    Receipt(ReceiptError),
    NoJob,
    /// It does not continue the list, which has this length.
    Misplaced(u32),
    OutputMissing,
    Full,
}
