//! What a gateway asks of a node and what it gets back. Plain data; [`crate::Node`] has one async method for
//! each request.

mod cluster;
pub(crate) mod error_pattern;
mod features;
mod lanes;
mod observe;
mod placement;
pub(crate) mod stuck;
pub mod times;
mod traces;
pub mod triage;
pub(crate) mod unsettled;

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::catalog::SettingsPatch;
use laneway_core::command::AckStatus;
use laneway_core::ids::{BundleId, DeadLetterId, LaneId, LeaseId, MessageId, Offset, ParseIdError};
use laneway_core::reply::{AckedItem, DeadLetter};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

pub use cluster::{ClusterChange, ClusterChanged, ClusterGroup, ClusterMember, ClusterNode, ClusterStatus};
pub use error_pattern::{common_error, error_pattern};
pub use features::FeatureSupport;
pub use lanes::{
    FetchRead, FetchRefusal, FetchRequest, Fetched, LaneListing, LanePage, WrittenLane, WrittenLanes,
};
pub use laneway_replica::error::{ErrorClass, ErrorCode, RequestError};
pub use laneway_replica::metrics::Histogram;
pub use observe::{
    BusyLane, Counts, GroupDepth, GroupDigest, GroupInfo, GroupLane, GroupStatus, LaneInfo, MessageFilter,
    MessageGroup, MessageInfo, MessageStatus, Metrics, NodeStatus, QueueInfo, QueueMetrics, Readiness,
    Sample, StorageStatus,
};
pub use placement::{
    GroupPlacement, MovePhase, NodeHealth, NodePlacement, NodeState, Placement, PlacementChange, ReplicaMove,
    is_peer_address,
};
pub use traces::{Trace, TraceFilter, TraceName, TracePage};
pub use unsettled::Unsettled;

/// Name of the group of a pop that names none.
pub const QUEUE_MODE_GROUP: &str = "__QUEUE_MODE__";

/// Longest client request id, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 64;

/// A client's id of one request, 1 to [`REQUEST_ID_BYTES_MAX`] bytes; its outcome is kept for a repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId(pub Arc<str>);

/// Messages to push, in any mix of queues and lanes.
#[derive(Clone, Debug)]
pub struct PushRequest {
    /// For a repeat.
    pub request_id: Option<RequestId>,
    /// In request order.
    pub items: Vec<PushItem>,
}

/// One message to push.
#[derive(Clone, Debug)]
pub struct PushItem {
    /// Queue name.
    pub queue: Arc<str>,
    /// Lane name.
    pub lane: Arc<str>,
    /// De-duplication key; empty = none given.
    pub transaction_id: Arc<str>,
    /// What the client's own tracing calls it; comes back with the message.
    pub trace_id: Option<u128>,
    /// Who sends it, as its token says; comes back with the message. At most 65 535 bytes.
    pub producer: Option<Arc<str>>,
    /// Raw JSON text.
    pub payload: Bytes,
}

/// Answer for one pushed item.
#[derive(Clone, Debug)]
pub enum PushReply {
    /// Stored now, durably.
    Queued(Pushed),
    /// Stored before; the position is that of the stored message.
    Duplicate(Pushed),
    /// Its (queue, lane) part of the request was refused.
    Refused(RequestError),
}

/// Position of a pushed message.
#[derive(Clone, Debug)]
pub struct Pushed {
    /// The message.
    pub message_id: MessageId,
    /// Its lane.
    pub lane: LaneId,
    /// Its offset.
    pub offset: Offset,
}

/// Which lanes a pop may take from.
#[derive(Clone, Debug)]
pub enum PopSource {
    /// All lanes of a queue.
    Queue(Arc<str>),
    /// One lane of a queue.
    Lane(Arc<str>, Arc<str>),
    /// All lanes of all queues with this namespace and task (each optional).
    Discovery {
        /// Namespace to equal.
        namespace: Option<Arc<str>>,
        /// Task to equal.
        task: Option<Arc<str>>,
    },
}

/// Most lanes in the answer of one pop.
pub const POP_LANES_MAX: u16 = 64;

/// How many lanes a pop may take from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopLanes {
    /// So many; at least 1, at most [`POP_LANES_MAX`].
    UpTo(u16),
    /// One. Up to [`POP_LANES_MAX`] for a group that gets one message of each.
    One,
    /// An eighth of those that are ready in a partition, at least one: few messages in many lanes fill an
    /// answer, and other workers find some, too.
    Share,
}

/// What became of [`crate::PopRequest::conflation`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conflation {
    /// The group gets only the newest message of each lane.
    pub applied: bool,
    /// The pop asked for the contrary of what holds for its group.
    pub conflict: bool,
}

/// Messages of one lane of a pop.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PoppedLane {
    /// Queue name.
    pub queue: Arc<str>,
    /// Lane name.
    pub name: Arc<str>,
    /// The lane.
    pub lane: LaneId,
    /// 1 for a first delivery.
    pub attempt: u32,
    /// In offset order.
    pub messages: Vec<PoppedMessage>,
}

/// A delivered (or looked at) message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PoppedMessage {
    /// The message.
    pub id: MessageId,
    /// Its offset.
    pub offset: Offset,
    /// Its transaction id: the given one, else the message id's text.
    pub transaction_id: String,
    /// What its producer's own tracing calls it.
    pub trace_id: Option<u128>,
    /// Who sent it, as its token said.
    pub producer: Option<String>,
    /// When it was pushed.
    pub created: WallTime,
    /// Raw JSON text.
    pub payload: Bytes,
}

/// Acknowledgments of one call; items may span lanes, groups and leases.
#[derive(Clone, Debug)]
pub struct AckRequest {
    /// For a repeat.
    pub request_id: Option<RequestId>,
    /// In request order.
    pub items: Vec<AckItem>,
}

/// One acknowledgment.
#[derive(Clone, Debug)]
pub struct AckItem {
    /// Lane, as text of the request that may be no lane id at all (a refusal of the item, not of the call).
    pub lane: Result<LaneId, ParseIdError>,
    /// Which message.
    pub transaction_id: Arc<str>,
    /// Group.
    pub group: Arc<str>,
    /// What happened to it.
    pub status: AckStatus,
    /// The lease: `None` = a bare ack; `Some(Err)` = a text that is no lease id (refused as an unknown
    /// lease).
    pub lease_id: Option<Result<LeaseId, ParseIdError>>,
    /// Kept on a dead letter's row.
    pub error: Option<Arc<str>>,
}

/// Answer for one acknowledgment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckReply {
    /// What became of it.
    pub outcome: AckOutcome,
    /// The lease ended with this target's ack.
    pub lease_released: bool,
    /// Of a group that gets only the newest message of each lane: how many older ones were settled along with
    /// it.
    pub conflated: Option<u64>,
}

/// What became of one acknowledgment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// The machine's verdict.
    Applied(AckedItem),
    /// The text given as lane is no lane id.
    NotALaneId,
    /// Its (lane, group, lease) part of the request was refused, or may have been done.
    Refused(RequestError),
}

/// Acks and pushes that are done together or not at all.
#[derive(Clone, Debug, Default)]
pub struct TransactRequest {
    /// Leases that must live, whether or not anything is acked under them. `Err` = a text that is no lease
    /// id.
    pub leases: Vec<Result<LeaseId, ParseIdError>>,
    /// Acknowledgments. One without a lease goes by a lease that the request names elsewhere, if its lane is
    /// under one.
    pub acks: Vec<AckItem>,
    /// Messages to push, in order for each lane.
    pub pushes: Vec<PushItem>,
}

/// Answer to a transaction.
#[derive(Clone, Debug)]
pub struct TransactReply {
    /// The attempt that it is of, as logs name it.
    pub id: BundleId,
    /// What became of it.
    pub outcome: TransactOutcome,
}

/// What became of a transaction.
#[derive(Clone, Debug)]
pub enum TransactOutcome {
    /// All of it is done.
    Committed {
        /// One per ack, each a success.
        acks: Vec<AckedItem>,
        /// One per message. `Refused` only if its queue was deleted at the same time.
        pushes: Vec<PushReply>,
    },
    /// Nothing of it is.
    RolledBack(Rollback),
}

/// What kept a transaction from being done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// An ack would not be accepted.
    Ack {
        /// Its place among the acks.
        place: usize,
        /// What it would be answered by itself.
        outcome: AckOutcome,
    },
    /// A required lease does not live.
    Lease {
        /// Its place among the leases.
        place: usize,
    },
    /// A message has the transaction id of one that is stored already.
    Duplicate {
        /// Its place among the pushes.
        place: usize,
    },
}

/// Answer of an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtendReply {
    /// Lanes whose lease was lengthened; 0 = no live lease with that id.
    pub renewed: u32,
    /// The earliest expiry among them.
    pub expires: Option<WallTime>,
}

/// A change of a queue's settings.
#[derive(Clone, Debug)]
pub struct ConfigureRequest {
    /// Queue name.
    pub queue: Arc<str>,
    /// Options given.
    pub patch: SettingsPatch,
    /// Keep stored values of options not given, instead of their defaults.
    pub merge: bool,
}

/// A move of a consumer group's cursors on a queue.
#[derive(Clone, Debug)]
pub struct SeekRequest {
    /// For a repeat.
    pub request_id: Option<RequestId>,
    /// Queue name.
    pub queue: Arc<str>,
    /// The consumer group; one that is new to the queue is registered, to start there.
    pub group: Arc<str>,
    /// Only this lane.
    pub lane: Option<Arc<str>>,
    /// Where to.
    pub to: SeekTarget,
}

/// Where a seek goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeekTarget {
    /// Behind the newest message.
    End,
    /// To the first message pushed at or after this time; behind the newest when all are older.
    At(WallTime),
    /// To where the group began.
    Start,
}

/// Answer of a seek.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeekReply {
    /// Lanes whose cursor was set.
    pub lanes: u32,
}

/// Answer of the deletion of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedGroup {
    /// Names of the queues that it was on.
    pub queues: Vec<String>,
    /// Lanes that it had a cursor on.
    pub lanes: u64,
}

/// Which dead letters to list, newest first.
#[derive(Clone, Debug)]
pub struct DeadLetterFilter {
    /// Only of this queue.
    pub queue: Option<Arc<str>>,
    /// Only of this group.
    pub group: Option<Arc<str>>,
    /// At most so many.
    pub limit: usize,
    /// After so many.
    pub skip: usize,
}

/// A dead letter with its message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeadLetterInfo {
    /// Its row.
    pub row: DeadLetter,
    /// Its queue's name.
    pub queue: String,
    /// Its lane's name.
    pub lane_name: String,
    /// The message.
    pub message: PoppedMessage,
}

/// Which dead letter a request means.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DeadLetterRef {
    /// By lane and transaction id: the newest row with it (replay), or all of them (delete).
    Message(LaneId, Arc<str>),
    /// By row.
    Row(DeadLetterId),
}

/// What is to become of a dead letter, as far as it differs from what it was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// Queue name.
    pub queue: Option<Arc<str>>,
    /// Lane name.
    pub lane: Option<Arc<str>>,
    /// The payload, mended.
    pub payload: Option<Bytes>,
}

/// Answer of a replay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplayReply {
    /// The row as it was.
    pub dead_letter: DeadLetter,
    /// Name of the queue that it is in now.
    pub queue: String,
    /// Name of the lane that it is in now.
    pub lane_name: String,
    /// An earlier try had stored the message there.
    pub duplicate: bool,
    /// False: the message is stored, and the row may still be there. Only after a move to another lane.
    pub removed: bool,
    /// The new message.
    pub message_id: MessageId,
    /// The new message's transaction id.
    pub transaction_id: String,
    /// The new message's offset.
    pub offset: Offset,
}
