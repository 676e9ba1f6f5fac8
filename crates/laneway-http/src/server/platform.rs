//! The socket option that differs between Linux and macOS.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

/// Ends the connection if the client takes none of the sent data for `timeout`.
#[cfg(target_os = "linux")]
pub(super) fn set_send_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, timeout_ms)?)
}

/// macOS has no `TCP_USER_TIMEOUT`, so a client that stops reading keeps its connection.
#[cfg(target_os = "macos")]
pub(super) fn set_send_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}
