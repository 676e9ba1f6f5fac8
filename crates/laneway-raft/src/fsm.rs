//! The messages that a Raft group sends to its finite state machine (FSM), and the types in them.
//!
//! The state machine is the partition's or catalog's actor in `laneway-replica`. It applies the committed
//! entries, and writes the checkpoints (`docs/internals/snapshots.md`).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

/// Puts a message into the state machine's mailbox.
#[derive(Clone)]
pub(crate) struct Fsm(pub(crate) Arc<dyn Fn(FsmMsg) + Send + Sync>);

impl Fsm {
    /// The message is dropped if the state machine has stopped.
    pub(crate) fn send(&self, message: FsmMsg) {
        self.0(message);
    }
}

impl From<mpsc::UnboundedSender<FsmMsg>> for Fsm {
    fn from(sender: mpsc::UnboundedSender<FsmMsg>) -> Self {
        Self(Arc::new(move |message| drop(sender.send(message))))
    }
}

/// A message from a group to its state machine. All go to one mailbox, so they arrive in order.
#[derive(Debug)]
pub enum FsmMsg {
    /// The next committed entries, contiguous and in index order. The next batch waits for `done`.
    ///
    /// Dropping `done` means that the state machine failed: the group stops, and this batch's proposals fail
    /// with an unknown outcome.
    Apply {
        /// At least one entry.
        entries: Vec<CommittedEntry>,
        /// Signal this once all entries are applied.
        done: oneshot::Sender<()>,
    },
    /// A proposal of this node failed or has an unknown outcome, so do not wait for its [`FsmMsg::Apply`].
    ProposalFailed {
        /// The number given to [`Group::propose`](crate::Group::propose).
        proposal: u64,
        /// True: it is not in the log and never will be. False: it may have been applied, or may still be.
        definite: bool,
    },
    /// The leader as this node sees it. Sent once at start, right after the replay, and at each change.
    ///
    /// Between two terms in which this node leads, there is always a message with `is_self: false`. The
    /// term's first entry may be applied before or after this message. A leader may plan proposals once it
    /// has seen both: `is_self` for a term, and an applied entry *of that term*.
    LeadershipChanged(Leadership),
    /// Asks for the newest complete checkpoint. `None`, or a dropped `reply`, means that there is none.
    Checkpoint {
        reply: oneshot::Sender<Option<CheckpointName>>,
    },
    /// A snapshot from the leader has replaced the replica's files. The state machine is now stale: it must
    /// stop with its group and be reopened from disk. Entries may still arrive until then.
    SnapshotPlaced,
    /// The group or one of its tasks failed. Call [`Group::shutdown`](crate::Group::shutdown), and open it
    /// again. Not sent after a shutdown.
    Stopped { reason: String },
}

/// One committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// Position in the group's log, from 0.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
    /// Raft id of that leader.
    pub leader: u64,
    pub payload: CommittedPayload,
}

/// What a committed entry holds.
#[derive(Clone, PartialEq, Eq)]
pub enum CommittedPayload {
    /// The first entry of a leader's term.
    Blank,
    /// A proposal's body, shared with the WAL's cache.
    Normal(Bytes),
    /// A new membership. The state machine must store the latest of these bytes, unchanged, in its
    /// checkpoints, for [`AppliedState::membership`] and [`CheckpointName::membership`].
    Membership(Bytes),
}

impl fmt::Debug for CommittedPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("Blank"),
            Self::Normal(body) => write!(f, "Normal({} bytes)", body.len()),
            Self::Membership(body) => write!(f, "Membership({} bytes)", body.len()),
        }
    }
}

/// The current leader, as one node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term of the newest vote that this node has stored.
    pub term: u64,
    /// Raft id of the leader of that term, if this node knows one.
    pub leader: Option<u64>,
    /// Whether that is this node.
    pub is_self: bool,
}

impl Leadership {
    /// Whether another node is known to lead.
    pub const fn is_elsewhere(&self) -> bool {
        self.leader.is_some() && !self.is_self
    }
}

/// What the state machine holds when its group opens: the newest complete checkpoint, or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// (index, term, leader) of the last entry in it.
    pub applied: Option<(u64, u64, u64)>,
    /// The bytes of the latest [`CommittedPayload::Membership`] in it; empty when there was none.
    pub membership: Bytes,
}

/// Identifies a complete checkpoint by its last entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointName {
    /// Index of that entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Raft id of its leader.
    pub leader: u64,
    /// The bytes of the latest [`CommittedPayload::Membership`] up to it; empty when there was none.
    pub membership: Bytes,
}

impl FsmMsg {
    /// Total length of the entry bodies that it carries.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Self::Apply { entries, .. } = self else {
            return 0;
        };
        let lengths = entries.iter().map(|entry| match &entry.payload {
            CommittedPayload::Normal(body) | CommittedPayload::Membership(body) => body.len(),
            CommittedPayload::Blank => 0,
        });
        lengths.sum()
    }
}
