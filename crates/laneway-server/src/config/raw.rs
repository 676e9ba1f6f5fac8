//! The files as written: one struct for each table, and every key with its effect, unit and default. The
//! suffix of a key's name selects the units that it accepts (see `values.rs`).
//!
//! docs/configuration.md is made from these comments (`cargo xtask config-reference`); a test compares the
//! defaults they name with the real ones.

mod cluster;
mod http;
mod node;
mod services;

#[cfg(test)]
pub(crate) use cluster::RawClusterNode;
pub(crate) use cluster::{RawClusterFile, RawClusterLimits, RawRaft};
pub(crate) use http::{RawGroupStart, RawHttpSettings};
pub(crate) use node::{RawLimitSettings, RawNodeFile, RawStorage};
pub(super) use services::{RawArchive, RawSqs, RawTls, RawTracing, RawTyo, RawWebhooks};
