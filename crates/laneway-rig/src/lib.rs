//! Starts, watches and stops `laneway` processes for tests, repository tasks and benchmarks. Linux only.
//!
//! **Invariants.** Every wait has a deadline, and a process ends when its handle is dropped. The crate
//! depends on none of the broker's crates and on no async runtime, so that xtask builds quickly. All calls
//! block.

mod cases;
mod cluster;
mod dev;
mod http;
mod log;
mod minio;
mod ports;
mod process;
mod usage;
mod wait;

pub use cases::{FULL_TESTS, cases};
pub use cluster::{Cluster, ClusterOptions, MASTER_KEY_BYTE, cluster_file, write_cluster};
pub use dev::{DevCluster, DevNode};
pub use http::{Request, Response, is_ready};
pub use log::Log;
pub use minio::Minio;
pub use ports::{free_cluster_port, free_port, port_is_free};
pub use process::Process;
pub use rustix::process::Signal;
pub use usage::Usage;
pub use wait::{WAIT_MAX, wait_for};
