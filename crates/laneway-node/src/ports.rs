//! Ports for nodes that start later, or restart.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// Returns an address with a free port, which the system assigns to no other socket while this process lives.
///
/// An accepted connection that is never closed holds the port. A server can still listen on it.
pub fn reserve_address(ip: IpAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((ip, 0))?;
    let address = listener.local_addr()?;
    // A firewall may prevent this, and the port is then merely free.
    if let Ok(_caller) = TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
        std::mem::forget(listener.accept()?);
    }
    Ok(address)
}
