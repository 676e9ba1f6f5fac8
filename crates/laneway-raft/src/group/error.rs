//! The errors of [`Group`](super::Group), one type per operation.

use crate::format::FormatError;

/// [`Group::open`](super::Group::open) failed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The options contradict each other.
    #[error("invalid raft options: {reason}")]
    InvalidOptions { reason: String },
    /// A stored vote, commit position or membership is damaged.
    #[error("the group's stored state is corrupt: {reason}")]
    Damaged { reason: String },
    /// Entries after the checkpoint were purged, so the newest checkpoint is lost or was not the one loaded.
    #[error("the log is purged up to {}, but the checkpoint ends at {}", index(*.purged), index(*.applied))]
    CheckpointBehindLog {
        /// Index up to which the log is purged.
        purged: Option<u64>,
        /// Index of the checkpoint.
        applied: Option<u64>,
    },
    /// The WAL has failed, so entries that it returns may not be durable.
    #[error("the log accepts no more writes, and what it shows may not be on the disk: {reason}")]
    LogFailed { reason: String },
    /// The log could not be read, or the state machine failed during the replay.
    #[error("replay failed: {reason}")]
    Replay { reason: String },
}

fn index(index: Option<u64>) -> String {
    index.map_or_else(|| "no entry".to_owned(), |index| format!("entry {index}"))
}

impl From<FormatError> for OpenError {
    fn from(error: FormatError) -> Self {
        Self::Damaged {
            reason: error.to_string(),
        }
    }
}

/// [`Group::initialize`](super::Group::initialize) failed.
#[derive(Debug, thiserror::Error)]
pub enum InitializeError {
    /// This node is not among the voters.
    #[error("node {} is not among the voters", crate::node_number(*node_id))]
    NotAVoter { node_id: u64 },
    #[error("the raft group has ended: {reason}")]
    Stopped { reason: String },
}

/// [`Group::read_index`](super::Group::read_index) failed: nothing may be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node is not the leader, or lost leadership meanwhile.
    #[error("not the leader")]
    NotLeader {
        /// Raft id of the leader, if known.
        leader: Option<u64>,
    },
    /// No quorum confirmed its leadership in time.
    #[error("no quorum confirmed the leader")]
    NoQuorum,
    #[error("the raft group has ended")]
    Stopped,
}

/// [`Group::name_checkpoint`](super::Group::name_checkpoint) failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameCheckpointError {
    #[error("the raft group has ended")]
    Stopped,
}

/// [`Group::purge`](super::Group::purge) failed: the log is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    #[error("there is no checkpoint to purge up to")]
    NoCheckpoint,
    #[error("the raft group has ended")]
    Stopped,
}

/// A membership change failed.
///
/// "Definite" means that this call has not changed the membership and never will. For
/// [`Group::set_voters`](super::Group::set_voters), that covers only the first entry: if a
/// second failed, [`Members::joint`](super::Members::joint) is set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader, or is transferring leadership. Definite.
    #[error("not the leader")]
    NotLeader {
        /// Raft id of the leader, if known.
        leader: Option<u64>,
    },
    /// Another change or the leader's first entry is not committed yet, or a change came in between.
    /// Definite; retry after a moment.
    #[error("another change of the members is in progress")]
    InProgress,
    /// A new voter is not a learner yet, or the learner to remove is a voter. Definite.
    #[error(
        "node {} is not in the right role for this change: a new voter must be a learner first, and a voter cannot be removed as a learner",
        crate::node_number(*raft_id)
    )]
    UnknownMember { raft_id: u64 },
    /// No voter would be left. Definite.
    #[error("no voter would be left")]
    NoVoters,
    /// openraft rejected the change for an unexpected reason. Definite.
    #[error("the change was rejected: {reason}")]
    Refused { reason: String },
    /// Leadership was lost during the change, which may still commit. Not definite; check
    /// [`Group::members`](super::Group::members) on the next leader.
    #[error("leadership was lost during the change; its outcome is unknown")]
    Unknown,
    /// The group stopped. Not definite.
    #[error("the raft group has ended")]
    Stopped,
}

/// [`Group::transfer_leader`](super::Group::transfer_leader) failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader, or lost leadership before the transfer began. Nothing was done.
    #[error("not the leader")]
    NotLeader {
        /// Raft id of the leader, if known.
        leader: Option<u64>,
    },
    /// The target is not a voter. Nothing was done.
    #[error("node {} is not a voter", crate::node_number(*raft_id))]
    NotAVoter { raft_id: u64 },
    /// The target lags too far, or did not catch up in time. This node still leads and accepts proposals.
    #[error(
        "node {} lacks {entries} entries, it has to catch up first",
        crate::node_number(*raft_id)
    )]
    Behind { raft_id: u64, entries: u64 },
    /// Another node was elected, or none yet. Proposals are rejected until there is a leader.
    #[error("leadership transfer timed out")]
    NotTaken,
    #[error("the raft group has ended")]
    Stopped,
}
