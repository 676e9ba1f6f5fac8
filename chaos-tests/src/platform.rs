//! The call that only Linux has. Faults that need more of Linux check for it when they run.

use std::fs::File;
use std::io;

/// Moves this thread into the network namespace.
#[cfg(target_os = "linux")]
pub(crate) fn enter_network_namespace(namespace: &File) -> io::Result<()> {
    use std::os::fd::AsFd;

    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

    let kind = Some(LinkNameSpaceType::Network);
    Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn enter_network_namespace(_: &File) -> io::Result<()> {
    Err(io::Error::other("network namespaces need Linux"))
}
