//! Reference model, oracle and simulation of Laneway.
//!
//! [`model`] is the partition machine once more, written naively from the contract: vectors and scans, no
//! code shared with `laneway-core` but its data types. [`workload`] holds the clients of fault runs, and
//! [`oracle`] judges what they saw. `sim`, with the flag `tokio_unstable` only, runs whole clusters in one
//! thread, deterministically: `cargo xtask sim`.
//!
//! **Invariants.** Nothing shipped depends on this crate. The model is easy to check by reading; it is never
//! made faster at the cost of that. A run of the simulation follows from its seed alone.

pub mod model;
pub mod oracle;
#[cfg(tokio_unstable)]
pub mod sim;
pub mod workload;
