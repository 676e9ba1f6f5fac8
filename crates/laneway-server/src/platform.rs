//! The system's limits, which Linux and macOS report in different ways.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(crate) use linux::{OPEN_FILES_HINT, memory_bytes, open_files_max};
#[cfg(target_os = "macos")]
pub(crate) use macos::{OPEN_FILES_HINT, memory_bytes, open_files_max};
