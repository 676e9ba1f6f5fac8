//! Runs [`laneway_sim::workload`] against real processes over HTTP.

mod broker;
pub(crate) mod client;
pub(crate) mod leftovers;
mod messages;
pub mod named;
pub(crate) mod plan;
pub(crate) mod setup;
mod wire;
