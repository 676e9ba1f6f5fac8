//! Raft groups and peer connections of a Laneway node.
//!
//! A [`Group`] is this node's replica of one replicated log: a partition or the catalog. It stores opaque
//! entries in the node's WAL, replicates them, and sends the committed ones as messages ([`FsmMsg`]) to
//! the state machine. openraft does the consensus, and none of its types appears in a public signature.
//!
//! # Files
//!
//! * `group`: the public handle, with proposals, reads, membership changes and leadership transfer.
//! * `log_store`, `format`: openraft's log on top of the WAL (`docs/internals/wal.md`), and its stored bytes.
//! * `machine`, `responder`, `fsm`: openraft's state machine, and the messages that it sends to the real one.
//! * `network`: openraft's RPCs, pipelined and batched. `timers`: heartbeats and elections.
//! * `runtime`: the channels that openraft uses. `polling`: combinators for tasks that run per message.
//! * `peer`: the connections between nodes, which all groups share.
//! * `snapshot`: snapshot transfer (`docs/internals/snapshots.md`).
//! * `offline`, `force`, `rewind`: edits to the log of a stopped group, for restore and recovery.
//! * `blocking`, `offload`: keep slow work from delaying other tasks. `supervise`: reports tasks that fail.
//!
//! # Invariants
//!
//! * Only committed entries are sent as [`FsmMsg::Apply`], in index order, and exactly once between opening
//!   and stopping a group. That includes blank and membership entries.
//! * A proposal names the term in which it was planned, and is never appended in another term.
//! * [`FsmMsg::ProposalFailed`] with `definite` means that the proposal is not in the log and never will be.
//!   Without `definite`, it may still be applied.
//! * A vote is durable before anything depends on it. An entry counts as stored only once it is synced.
//! * The log is purged only on request, and only up to a checkpoint that the state machine reported.
//!
//! # Absent on purpose
//!
//! There are no snapshots by entry count or size, no lease reads, and no retries of a proposal, because only
//! its owner knows whether that is safe. A snapshot is never installed into a running state machine: the
//! replica is reopened from it ([`FsmMsg::SnapshotPlaced`]).

mod blocking;
mod force;
mod format;
mod fsm;
mod group;
mod log_store;
mod machine;
mod network;
mod node_id;
pub mod offline;
mod offload;
mod peer;
mod polling;
mod responder;
mod rewind;
mod runtime;
mod snapshot;
mod supervise;
mod timers;
mod types;

pub use blocking::IDLE_THREAD_MAX;
pub use blocking::{WorkLost, read_blocking, run_blocking, scan_blocking};
pub use force::{ForcedEntries, force_membership, sole_voter_checkpoint, stored_term};
pub use fsm::{AppliedState, CheckpointName, CommittedEntry, CommittedPayload, FsmMsg, Leadership};
pub use group::{
    ChangeError, ELECTION_MS_MAX, ELECTION_MS_MIN, Group, GroupMetrics, GroupOptions, GroupState,
    HEARTBEAT_MS, InitializeError, Members, NameCheckpointError, OpenError, PURGE_WAIT_MS_MAX, PurgeError,
    ReadIndexError, TRANSFER_LAG_MAX, TransferError,
};
pub use node_id::{GENERATION_MAX, node_id, node_number};
pub use offload::offload_rest;
pub use offload::{offload, offload_future};
pub use peer::ForeignCluster;
pub use peer::{
    FeatureLevel, GENERATION_TAKEOVER, NodeIntroduction, PeerCallError, PeerListener, PeerOptions,
    PeerService, PeerStream, PeerTransport, PeerView, Peers, SecuredStream, TcpTransport, check_peer_bytes,
    greet,
};
pub use polling::{rare_event, requeue};
pub use rewind::{proposal_in, rewind};
pub use snapshot::{SNAPSHOT_CHUNK_BYTES_MAX, SnapshotPart, SnapshotStore};
