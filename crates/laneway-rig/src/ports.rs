//! Ports for servers that start later, or restart.
//!
//! A process owns a block of TCP ports while it holds the UDP port of the block's first number. That works
//! between users and checkouts, and ends with the process.

use std::hash::{BuildHasher, RandomState};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

/// Below the ephemeral range, so that no outgoing connection takes a port while its node is down.
const PORTS: Range<u16> = 10_000..20_000;
const BLOCK_PORTS: u16 = 20;

/// Returns a free loopback port that no other call, in any process, returns while this process lives.
pub fn free_port() -> Result<u16> {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = unused.next() {
            return Ok(port);
        }
        let first = reserve_blocks(&[0])?;
        *unused = first..first + BLOCK_PORTS;
    }
}

/// Like [`free_port`], for `laneway init` and `dev`: the first of 20 ports, with peer ports 1,000 above them.
pub fn free_cluster_port() -> Result<u16> {
    reserve_blocks(&[0, 1_000])
}

/// Returns a port that has a block at each of these offsets.
fn reserve_blocks(offsets: &[u16]) -> Result<u16> {
    let lock = |first: u16| {
        let lock = UdpSocket::bind(("127.0.0.1", first)).ok()?;
        (first..first + BLOCK_PORTS).all(port_is_free).then_some(lock)
    };
    // A random order avoids the block of a process that has just ended, whose children may still dial it.
    let (mut firsts, order) = (
        Vec::from_iter(PORTS.step_by(BLOCK_PORTS.into())),
        RandomState::new(),
    );
    firsts.sort_by_cached_key(|first| order.hash_one(first));
    let reserve = |first: &u16| {
        let locks: Option<Vec<_>> = offsets.iter().map(|offset| lock(first + offset)).collect();
        locks.map(Vec::leak).is_some()
    };
    firsts
        .into_iter()
        .find(reserve)
        .with_context(|| format!("no ports in {PORTS:?} are free"))
}

/// Whether a server could listen on this loopback port now.
pub fn port_is_free(port: u16) -> bool {
    // Closing is not enough: a child that another thread is starting holds a copy of the socket until `exec`.
    let stop = |probe| TcpStream::from(OwnedFd::from(probe)).shutdown(Shutdown::Both);
    TcpListener::bind(("127.0.0.1", port)).map(stop).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_free_and_their_blocks_stay_locked() {
        let first = free_cluster_port().unwrap();
        let ports = (0..=BLOCK_PORTS).map(|_| free_port().unwrap());
        let mut listeners = Vec::new();
        for port in ports.chain([first, first + 1_019]) {
            listeners.push(TcpListener::bind(("127.0.0.1", port)).unwrap());
            assert!(UdpSocket::bind(("127.0.0.1", port - port % BLOCK_PORTS)).is_err());
        }
    }
}
