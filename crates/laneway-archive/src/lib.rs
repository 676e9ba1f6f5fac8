//! The archive: a cluster's log in object storage, from which one restores a moment or keeps a standby.
//!
//! ```text
//! chain/…    consecutively numbered records: points, bases, hand-overs, resumes and promotions
//! points/…   the log entries of each point
//! bases/…    the backup stream of each base
//! probe      tests the store's conditional writes
//! ```
//!
//! **Invariants**
//! * Every object is created conditionally and never changed. Of two writers of a record, one wins and the
//!   other reads it.
//! * Data is uploaded before the record that names it, and deleted after it. So whatever is listed can be
//!   restored.
//! * The store is the only record of progress.
//!
//! This crate serves `laneway-server`. Its items may change in any release.

mod archiver;
mod chain;
mod data;
mod entries;
mod envelope;
mod error;
mod fuzz;
mod index;
mod key;
mod names;
mod objects;
mod plan;
mod read_ahead;
mod record;
pub mod restore;
mod retention;
mod settings;
pub mod standby;
mod store;
mod time;
mod verify;

pub use self::archiver::Archiver;
pub use self::chain::{Appended, Chain, Head};
pub use self::data::{Data, DataReader, DataWriter};
pub use self::entries::EntryReader;
pub use self::error::Error;
pub use self::fuzz::fuzz;
pub use self::index::{Index, Range};
pub use self::key::Key;
pub use self::plan::{Plan, Points, Position};
pub use self::record::{Base, Body, Point, Record};
pub use self::retention::Retention;
pub use self::settings::ArchiveSettings;
pub use self::store::{Created, Fault, MemoryStore, Operation, RetryingStore, Store};
pub use self::time::{format_time, parse_time};
pub use self::verify::Verified;
