//! The archive's tests. Those that need MinIO skip it where it is not installed.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod chain;
mod format;
mod key_files;
mod kills;
mod standby;
mod stores;
mod writer;

use test_seed as _;
