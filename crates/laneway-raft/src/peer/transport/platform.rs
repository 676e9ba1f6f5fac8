//! The socket option that differs between Linux and macOS.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

/// Ends the connection if sent data stays unacknowledged for `timeout`.
#[cfg(target_os = "linux")]
pub(super) fn set_send_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, timeout_ms)?)
}

/// macOS has no `TCP_USER_TIMEOUT`. Keepalives still end an idle connection, and the system's retransmission
/// limit a busy one.
#[cfg(target_os = "macos")]
pub(super) fn set_send_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}
