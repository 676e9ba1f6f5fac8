//! Tests of the storage crate's public API.
#![allow(clippy::unwrap_used, reason = "a helper that cannot go on fails its test")]
#![allow(clippy::cast_possible_truncation, reason = "sizes of tests are small")]

mod backup;
mod codec;
mod golden;
mod golden_access;
mod golden_children;
mod golden_controls;
mod golden_costs;
mod golden_dormant;
mod golden_dormant_jobs;
mod golden_exceptions;
mod golden_groups;
mod golden_history;
mod golden_jobs;
mod golden_messages;
mod golden_parking;
mod golden_record_packs;
mod golden_recovery;
mod golden_registry;
mod golden_replay;
mod golden_settlements;
mod golden_split;
mod golden_state;
mod golden_transaction;
mod golden_workflows;
mod store;
mod version;
mod vfs;
mod wal;
