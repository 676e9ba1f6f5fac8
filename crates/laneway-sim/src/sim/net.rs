//! Streams between simulated machines.
//!
//! turmoil's TCP sends nothing again: a segment that a fault drops leaves its stream waiting for ever. Linux
//! gives such a connection up after a while; here the fault's end does it, by [`Streams::cut`].

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_raft::{PeerListener, PeerStream, PeerTransport};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

/// Where peers listen.
pub(super) const PEER_PORT: u16 = 7_632;

/// From asking for a connection to its refusal.
const REFUSAL_TAKES: Duration = Duration::from_millis(1);

pub(super) fn host_name(node: u16) -> String {
    format!("node-{node}")
}

fn node_of(host: &str) -> u16 {
    let number = host.strip_prefix("node-").and_then(|rest| rest.parse().ok());
    number.unwrap_or(0)
}

/// All streams that are open.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    open: Vec<Open>,
    /// Machines that run and have no process: they refuse connections, where one without power keeps silent.
    refusing: BTreeSet<u16>,
}

#[derive(Debug)]
struct Open {
    ends: (u16, u16),
    cut: Weak<Cut>,
}

/// One end of a connection.
#[derive(Debug, Default)]
struct Cut {
    done: AtomicBool,
    /// Who waits to read, to write.
    wakers: Mutex<[Option<Waker>; 2]>,
}

impl Cut {
    fn check(&self, side: usize, context: &Context<'_>) -> io::Result<()> {
        if self.done.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let mut wakers = self.wakers.lock();
        wakers[side] = Some(context.waker().clone());
        Ok(())
    }

    fn cut(&self) {
        self.done.store(true, Ordering::Relaxed);
        let wakers = std::mem::take(&mut *self.wakers.lock());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Streams {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Whether the machine refuses connections.
    pub(super) fn set_refusing(&self, node: u16, refusing: bool) {
        let mut state = self.state();
        if refusing {
            state.refusing.insert(node);
        } else {
            state.refusing.remove(&node);
        }
    }

    /// Breaks all connections between two nodes, as when the kernel gives them up.
    pub(super) fn cut(&self, one: u16, other: u16) {
        let mut state = self.state();
        state.open.retain(|stream| stream.cut.strong_count() > 0);
        for stream in &state.open {
            if (stream.ends == (one, other) || stream.ends == (other, one))
                && let Some(cut) = stream.cut.upgrade()
            {
                cut.cut();
            }
        }
    }

    fn add(&self, ends: (u16, u16), stream: TcpStream) -> PeerStream {
        let cut = Arc::new(Cut::default());
        let mut state = self.state();
        state.open.retain(|stream| stream.cut.strong_count() > 0);
        state.open.push(Open {
            ends,
            cut: Arc::downgrade(&cut),
        });
        let (input, output) = stream.into_split();
        PeerStream {
            input: Box::new(Half(input, Arc::clone(&cut))),
            output: Box::new(Half(output, cut)),
        }
    }
}

/// One direction of a stream.
struct Half<T>(T, Arc<Cut>);

impl<T: AsyncRead + Unpin> AsyncRead for Half<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.1.check(0, context)?;
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Half<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.check(1, context)?;
        Pin::new(&mut self.0).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.1.check(1, context)?;
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// The network of one node.
#[derive(Clone, Debug)]
pub(super) struct SimTransport {
    pub(super) node: u16,
    pub(super) streams: Streams,
}

impl PeerTransport for SimTransport {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
        Box::pin(async move {
            let to = node_of(address.split(':').next().unwrap_or_default());
            if self.streams.state().refusing.contains(&to) {
                tokio::time::sleep(REFUSAL_TAKES).await;
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let stream = TcpStream::connect(address).await?;
            Ok(self.streams.add((self.node, to), stream))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = Listener {
                listener: TcpListener::bind(address).await?,
                transport: self.clone(),
            };
            Ok(Box::new(listener) as Box<dyn PeerListener>)
        })
    }
}

struct Listener {
    listener: TcpListener,
    transport: SimTransport,
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("node", &self.transport.node)
            .finish_non_exhaustive()
    }
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            let host = turmoil::reverse_lookup(from.ip()).unwrap_or_default();
            let ends = (self.transport.node, node_of(&host));
            Ok((self.transport.streams.add(ends, stream), from.to_string()))
        })
    }

    fn address(&self) -> String {
        format!("{}:{PEER_PORT}", host_name(self.transport.node))
    }
}
