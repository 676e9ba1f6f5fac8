//! The file system calls that differ between Linux and macOS.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(super) use linux::{allocate, free_bytes, sync_data};
#[cfg(target_os = "macos")]
pub(super) use macos::{allocate, free_bytes, sync_data};
