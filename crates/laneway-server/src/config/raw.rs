//! The files as written: one struct for each table, and every key with its effect, unit and default. The
//! suffix of a key's name selects the units that it accepts (see `values.rs`).
//!
//! docs/configuration.md is made from these comments (`cargo xtask config-reference`); a test compares the
//! defaults they name with the real ones.
//!
//! A public struct cannot gain a field. To add a key to one, move it to `released` and give it a successor.

mod cluster;
mod http;
mod node;
mod services;

pub(crate) use cluster::RawClusterFile;
pub use cluster::{RawClusterLimits, RawClusterNode, RawRaft};
pub use http::RawGroupStart;
pub(crate) use http::RawHttpSettings;
pub use node::RawStorage;
pub(crate) use node::{RawLimitSettings, RawNodeFile};
pub(super) use services::{RawArchive, RawSqs, RawTls, RawTracing, RawTyo, RawWebhooks};
