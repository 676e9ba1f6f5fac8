//! The monotonic clock, which differs between Linux and macOS.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(super) use linux::Stopwatch;
#[cfg(target_os = "macos")]
pub(super) use macos::Stopwatch;
