//! Durable storage of a Laneway node.
//!
//! One write-ahead log per node ([`wal::Wal`]) holds the entries of all partitions. Each partition also has a
//! [`checkpoint`] of its state, a [`payload`] store and a [`dedup`] store, and can be sent to a peer as a
//! [`snapshot`]. File access goes through [`vfs::Vfs`], so that tests can simulate crashes. The design is
//! described in `docs/internals/`.
//!
//! **Invariants.** What was reported durable survives power loss. A failed sync is never retried, because the
//! kernel may have dropped the pages. Bytes from disk are validated before use: invalid ones cause an error
//! that names the file, never a panic. Every stored format has a version and a golden test.
//!
//! This crate does not enforce Raft's rules, base decisions on a clock, or retry.

mod allocator;
mod backlog;
pub mod backup;
mod buffer;
pub mod checkpoint;
pub mod codec;
mod damage;
pub mod dedup;
pub mod failpoint;
pub mod fork;
mod log_limit;
pub mod payload;
pub mod rows;
mod sealed;
pub mod snapshot;
mod tombstone;
mod version;
pub mod vfs;
pub mod wal;

pub use allocator::{ask_threads_to_release, release_free_pages, release_if_asked};
pub use backlog::check_backlog_bytes;
pub use buffer::Buffer;
pub use damage::{DamagedFile, ScrubCursor};
pub use log_limit::LogLimit;
pub use sealed::FileError;
pub use tombstone::Tombstone;
pub use version::{TooNew, check_versions};
