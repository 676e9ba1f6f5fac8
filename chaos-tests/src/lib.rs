//! Laneway under fault and under load: real processes, killed, measured and judged.
//!
//! The commands of the binary `chaos`: [`kill9`] kills a broker in mid-work and judges the history of its
//! clients with the oracle of `laneway-sim`; [`cluster`] does that and more to several nodes; [`clock`]
//! gives one node a wrong time of day; [`messages`] runs message queues while leaders are killed, and
//! [`state`] does the same for KV, locks and timers, [`jobs`] for job controls, [`topics`] for topics and
//! [`workflows`] for workflows. [`failover`] measures faults through the client libraries. [`ageing`] checks
//! that nothing grows over a year, and [`worst_day`] that a queue whose workers are away or broken loses
//! nothing and stops no other.
//!
//! **Invariants.** Everything is bounded in time and count, talks to loopback only, writes only below the
//! directory it was given, and ends only processes that it started. Requests and answers are written from the
//! wire contract and share no type with the broker, except where a client library is under test.

pub mod ageing;
pub mod api;
pub mod backup;
pub mod clock;
pub mod cluster;
pub mod failover;
mod harness;
mod held;
pub mod host;
pub mod http;
pub mod injected;
pub mod jobs;
pub mod journals;
mod judge;
pub mod kill9;
pub mod matrix;
pub mod messages;
mod platform;
pub mod recorder;
mod relay;
pub mod scale;
pub mod sched;
pub mod server;
pub mod sleeping;
pub mod state;
pub mod stats;
pub mod topics;
pub mod workflows;
pub mod workload;
pub mod worst_day;

pub use laneway_sim::workload::payload;

#[cfg(test)]
mod fake;
