//! Fuzz targets for the parsers. A parser may reject any input, but must not panic, hang or exhaust memory.
//!
//! `cargo xtask fuzz` runs a coverage-guided campaign; this crate's tests replay the corpus. Nothing shipped
//! depends on it.

mod repair;
mod targets;

pub use targets::{TARGETS, Target};
