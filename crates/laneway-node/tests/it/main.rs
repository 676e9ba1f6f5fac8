//! Whole nodes, without HTTP.

mod auto_ack;
mod basics;
#[cfg(test)]
mod batches;
mod damage;
mod growth;
mod light_load;
mod limits;
#[cfg(test)]
mod master_keys;
mod messages;
mod nack;
mod newer;
mod outside;
mod position;
mod restart;
mod snapshots;
mod stopped_log;
mod support;
// Enabling `test-util` would take a dev-dependency on this crate itself, and `cargo test --lib` would then
// compile it twice.
#[path = "../../src/test_util.rs"]
pub mod test_util;
mod three;
mod unchanged;
mod waiting;

use test_seed as _;

use laneway_node::{Node, NodeConfig, NodeSettings, PeerNetOptions, StartError, reserve_address};
