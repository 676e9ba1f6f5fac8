//! A node: takes requests from the protocols and has the right partition's leader carry them out, here or on
//! a peer.
//!
//! [`Node`] is a facade over these owners. Each uses only those listed after it:
//!
//! - [`inspect`]: the operator's view across all kinds of queue.
//! - [`controls`] and `schedules`: operators' actions on lanes, and messages that are sent at set times.
//! - `dead_letters`: searches and bulk tasks on dead letters of every kind.
//! - `state`: the store for KV, locks, timers and streams.
//! - `transactions`: atomic changes to queues and state, across partitions.
//! - `wipe`: removes deleted data from the files.
//! - [`jobs`]: jobs and workflows, which are built on message queues.
//! - `lanes`: lane queues.
//! - [`filter`]: the language of filtered consumer groups.
//! - [`messages`]: message queues.
//! - `encryption` and [`access`]: payload keys; API keys and the audit trail.
//! - `quotas`: limits per project.
//! - [`backup`] and [`growth`]: backups, and splitting partitions.
//! - [`registry`] and [`relay`]: replicated metadata and node-to-node calls for protocol adapters.
//! - `cluster`: bootstrap, membership and leadership balance.
//! - `waiting` and [`budget`]: long polls, and memory for responses.
//! - `routing`: slots to partitions, partitions to leaders, peer liveness.
//! - `migrate`: brings the data of older releases up to the lowest feature level.
//! - `background`: runs and supervises every background task.
//! - `runtime`: the Tokio runtime of a serving node.
//! - `local_node` and `memory`: this node's identity, and its memory account.
//! - `laneway_replica`: the actors that own the state machines.
//!
//! **Invariants.** A request is forwarded at most once. It is retried only while it cannot have been applied,
//! or under a key that makes the retry harmless; otherwise its outcome is reported as unknown.
//!
//! **Deliberately absent**: HTTP (`laneway-http`) and configuration files (`laneway-server`).

pub mod access;
mod api;
pub mod background;
pub mod backup;
mod bootstrap_record;
pub mod bounded_json;
pub mod budget;
pub mod cluster;
pub mod controls;
pub mod dead_letters;
pub mod dev;
mod encryption;
mod erasure;
pub mod filter;
pub mod growth;
mod hash;
mod identity;
pub mod inspect;
pub mod jobs;
pub mod lanes;
mod level_file;
mod local_node;
pub mod memory;
pub mod messages;
mod migrate;
mod node;
mod options;
mod pacing;
mod ports;
pub mod process;
pub mod quotas;
pub mod registry;
pub mod relay;
pub mod routing;
pub mod runtime;
pub mod schedules;
pub mod state;
pub mod stuck;
#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
pub mod transactions;
pub mod waiting;
mod wipe;

pub use api::*;
pub use identity::Resident;
pub use lanes::{PopReply, PopRequest};
pub use laneway_raft::{
    FeatureLevel, PeerListener, PeerStream, PeerTransport, SecuredStream, TcpTransport, offload,
    offload_future,
};
pub use laneway_raft::{offload_rest, rare_event, requeue};
#[cfg(feature = "test-util")]
pub use laneway_replica::clock::Clock;
pub use laneway_replica::faults::PipelineFaults;
pub use laneway_replica::journal::{Journal, JournalError, Records, read_journal};
pub use laneway_replica::position::with_positions;
pub use laneway_replica::seams::Seams;
#[cfg(feature = "test-util")]
pub use laneway_replica::seams::{OpenRows, OpenWal, WalDriver};
pub use laneway_replica::spans;
pub use laneway_storage::TooNew;
pub use laneway_storage::codec::{COMPRESSED_INPUT_BYTES_MAX, compress, decompress, is_repetitive};
#[cfg(feature = "failpoints")]
pub use laneway_storage::failpoint::{ArmError, arm as arm_failpoint};
pub use laneway_storage::{Buffer, release_free_pages};
pub use migrate::PeerBelowFloor;
pub use node::dev::{DataAck, DataRequest, Injection};
pub use node::follower;
pub use node::routing::Routing;
pub use node::{Erasure, ErasureStep, Node, Recovered, StartError};
pub use options::{
    EncryptionKey, NAMES_BYTES_MAX, NodeConfig, NodeLimits, NodeSettings, PARTITIONS_DEFAULT, PARTITIONS_MAX,
    PeerNetOptions, RaftOptions, StorageOptions,
};
pub use ports::reserve_address;
pub use wipe::WipeStatus;

#[cfg(test)]
use test_seed as _;
