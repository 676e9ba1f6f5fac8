//! What differs between operating systems.

/// The kernel's name for this machine.
#[cfg(target_os = "macos")]
pub(crate) fn host_name() -> Option<Vec<u8>> {
    Some(rustix::system::uname().nodename().to_bytes().to_vec())
}

/// The kernel's name for this machine; `None` on a system without Linux's `/proc`.
#[cfg(not(target_os = "macos"))]
pub(crate) fn host_name() -> Option<Vec<u8>> {
    std::fs::read("/proc/sys/kernel/hostname").ok()
}
