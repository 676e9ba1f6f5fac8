//! Lets `cargo run` and `cargo test --workspace` share one build.
//!
//! Cargo compiles a dependency again when its features differ. This crate is a default member of the
//! workspace, and its manifest turns on the features that the tests add. `cargo xtask tidy` says when one
//! is missing.
//!
//! List only features that add functions, and none that changes what the broker does. No crate depends on
//! this one, so `cargo build --package laneway-server` and the packages have none of them.
