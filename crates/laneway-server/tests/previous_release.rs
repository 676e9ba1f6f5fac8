//! The previous release's tests of the Rust client. Only `cargo xtask upgrade` builds them.

#![allow(
    clippy::unwrap_used,
    dead_code,
    deprecated,
    reason = "the helpers serve other tests too, and released code cannot change"
)]

// These use the broker's internals, so they are today's.
#[path = "it/broker.rs"]
mod broker;
#[path = "it/in_process.rs"]
mod in_process;
#[path = "it/simulated.rs"]
mod simulated;

include!(env!("PREVIOUS_RELEASE_MODULES"));
