//! The relay of `laneway outbox`, which moves the rows of a PostgreSQL table to the broker.
//!
//! **Invariants.** A row is deleted only after the broker has stored it. The relay keeps no cursor, because a
//! row with a lower id can commit after one with a higher id. Nothing that it sets in the database outlives a
//! transaction, and it prepares no named statement, so it works through a pooler in transaction mode.
//!
//! The crate has no public API: its items are for the `laneway` binary.

mod database;
mod error;
mod holds;
mod monitor;
mod parameters;
mod relay;
mod row;
mod row_security;
mod send;
mod status;
mod table;
mod tls;

pub use {
    database::Database,
    error::Error,
    relay::{Options, relay},
    status::status,
    table::Table,
};
