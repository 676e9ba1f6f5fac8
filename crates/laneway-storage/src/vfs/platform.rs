//! Selects the Linux or macOS version of the calls with which `RealVfs` syncs and manages disk space.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(super) use linux::{allocate, free_bytes, reports_no_free_inodes, sync_data};
#[cfg(target_os = "macos")]
pub(super) use macos::{allocate, free_bytes, reports_no_free_inodes, sync_data};
