//! Delays the bytes between nodes, as the network between zones does.
//!
//! It uses threads, because Tokio's timers round up to whole milliseconds.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Bytes on their way. Empty ones close the connection.
struct Chunk {
    due: Instant,
    to: Arc<TcpStream>,
    bytes: Vec<u8>,
}

/// Its listeners stay until the process ends.
#[derive(Clone)]
pub(super) struct Relay {
    delay: Duration,
    /// One delay for all connections keeps the chunks in the order in which they are due.
    chunks: mpsc::Sender<Chunk>,
}

impl Relay {
    /// `delay` applies to each direction. With none, nodes connect directly.
    pub(super) fn new(delay: Duration) -> Self {
        let (chunks, pending) = mpsc::channel::<Chunk>();
        thread::spawn(move || {
            for Chunk { due, to, bytes } in pending {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                if bytes.is_empty() || (&*to).write_all(&bytes).is_err() {
                    let _already_closed = to.shutdown(Shutdown::Both);
                }
            }
        });
        Self { delay, chunks }
    }

    /// The loopback address under which nodes reach each other. Ports stay the same, because Erlang requires
    /// that.
    pub(super) fn host(&self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, if self.delay.is_zero() { 1 } else { 2 })
    }

    /// Returns the address at which peers reach `port` of 127.0.0.1.
    pub(super) fn open(&self, port: u16) -> Result<SocketAddr> {
        let address = SocketAddr::from((self.host(), port));
        if !self.delay.is_zero() {
            let listener =
                TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
            let relay = self.clone();
            thread::spawn(move || {
                for caller in listener.incoming().flatten() {
                    if let Ok(node) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
                        let (caller, node) = (Arc::new(caller), Arc::new(node));
                        relay.forward(Arc::clone(&caller), Arc::clone(&node));
                        relay.forward(node, caller);
                    }
                }
            });
        }
        Ok(address)
    }

    fn forward(&self, from: Arc<TcpStream>, to: Arc<TcpStream>) {
        let Self { delay, chunks } = self.clone();
        thread::spawn(move || {
            let _already_closed = to.set_nodelay(true);
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            loop {
                let read = (&*from).read(&mut buffer).unwrap_or(0);
                let chunk = Chunk {
                    due: Instant::now() + delay,
                    to: Arc::clone(&to),
                    bytes: buffer[..read].to_vec(),
                };
                if chunks.send(chunk).is_err() || read == 0 {
                    return;
                }
            }
        });
    }
}
