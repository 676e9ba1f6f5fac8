//! Byte streams between nodes, behind traits, so that TLS and the simulation can replace plain TCP.

mod platform;

use std::fmt;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// A connection ends after this long without an acknowledgment, as when the other host has lost power.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// One system call reads many small frames.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// Two directions of one connection.
pub struct PeerStream {
    /// What the other side sends.
    pub input: Box<dyn AsyncRead + Send + Unpin>,
    /// What goes to it.
    pub output: Box<dyn AsyncWrite + Send + Unpin>,
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerStream").finish_non_exhaustive()
    }
}

/// A connection after the transport's own handshake.
pub struct SecuredStream {
    pub stream: PeerStream,
    /// Checks that the other side may act as the given node, or says why not.
    pub authenticate: Box<dyn Fn(u16) -> Result<(), String> + Send + Sync>,
}

impl SecuredStream {
    /// Lets the other side act as any node.
    pub fn unauthenticated(stream: PeerStream) -> Self {
        Self {
            stream,
            authenticate: Box::new(|_| Ok(())),
        }
    }
}

impl fmt::Debug for SecuredStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecuredStream").finish_non_exhaustive()
    }
}

/// Connects to other nodes, and listens for their connections.
pub trait PeerTransport: fmt::Debug + Send + Sync + 'static {
    /// Connects to `host:port`. `ConnectionRefused` says that no process listens there.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>>;

    /// Listens on `host:port`.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>>;

    /// Runs a handshake such as TLS on a connection that this node opened. The caller limits its time.
    fn secure_outgoing(&self, stream: PeerStream) -> BoxFuture<'_, io::Result<SecuredStream>> {
        Box::pin(async { Ok(SecuredStream::unauthenticated(stream)) })
    }

    /// The same for a connection that this node accepted.
    fn secure_incoming(&self, stream: PeerStream) -> BoxFuture<'_, io::Result<SecuredStream>> {
        Box::pin(async { Ok(SecuredStream::unauthenticated(stream)) })
    }
}

/// Accepts connections.
pub trait PeerListener: fmt::Debug + Send + Sync + 'static {
    /// The next connection, and its remote address for log lines. Cancel safe.
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>>;

    /// Where it listens.
    fn address(&self) -> String;
}

/// Plain TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpTransport;

impl PeerTransport for TcpTransport {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<PeerStream>> {
        Box::pin(async move { halves(TcpStream::connect(address).await?) })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(listener) as Box<dyn PeerListener>)
        })
    }
}

impl PeerListener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async move {
            let (stream, from) = Self::accept(self).await?;
            Ok((halves(stream)?, from.to_string()))
        })
    }

    fn address(&self) -> String {
        self.local_addr()
            .map_or_else(|error| format!("unknown: {error}"), |address| address.to_string())
    }
}

/// Sets the socket's options, and splits it into its two directions.
fn halves(stream: TcpStream) -> io::Result<PeerStream> {
    stream.set_nodelay(true)?;
    platform::set_send_timeout(&stream, SILENCE_MAX)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, SILENCE_MAX / 4)?;
    sockopt::set_tcp_keepintvl(&stream, SILENCE_MAX / 4)?;
    sockopt::set_tcp_keepcnt(&stream, 3)?;
    let (input, output) = stream.into_split();
    Ok(PeerStream {
        input: Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, input)),
        output: Box::new(output),
    })
}
