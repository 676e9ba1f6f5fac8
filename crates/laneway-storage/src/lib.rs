//! Durable storage of a Laneway node.
//!
//! One write-ahead log per node carries the entries of all partitions ([`wal::Wal`]); everything else on disk is
//! derived from it or tied to it by a checkpoint. Files are reached through [`vfs::Vfs`] only, and every persisted
//! byte is made and read by [`codec`] or by the format modules of the stores.
//!
//! **Invariants.** What was reported durable survives power loss. A failed sync is final: it is never retried, for the
//! kernel may have dropped the pages. Bytes from disk are checked before they are believed; bad ones are an error that
//! names the file, never a panic. Every persisted format begins with a version byte and has a golden file.
//!
//! **Deliberately absent**: Raft's rules (the log stores what it is told), clocks that decide anything, and retries.

mod allocator;
mod backlog;
pub mod backup;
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

#[doc(hidden)]
pub use allocator::release_free_pages;
pub use backlog::check_backlog_bytes;
pub use damage::{DamagedFile, ScrubCursor};
pub use log_limit::LogLimit;
pub use sealed::FileError;
pub use tombstone::Tombstone;
pub use version::{TooNew, check_versions};
