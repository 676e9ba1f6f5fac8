//! Connections: accepting, bounding and ending them.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use laneway_node::{Node, rare_event};
use laneway_tls::Stream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::metered::{LARGE_HEADS_MAX, Metered};
use super::overflow::Overflow;
use super::slot::{CONNECTION_BYTES, Slot};
use super::{dev, guard, heartbeat, platform, router};
use crate::config::HttpConfig;
use crate::gateway::{Gateway, OverMemory, OverTls};

/// Pause after a failed accept that says something of this process (no file descriptors left), not of one
/// peer.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A client that takes nothing of its answer is cut off after this time, or after that for a body, if that is
/// longer.
const SILENCE_MIN: Duration = Duration::from_secs(30);

/// The buffers of a TLS session.
const TLS_BYTES: u64 = 48 << 10;

/// There is always room for this many connections over a limit.
const OVERFLOW_MIN: usize = 64;

/// The time that an evicted connection gets to send its response.
const FAREWELL: Duration = Duration::from_millis(50);

/// Connections, each with its peer's address.
type Streams = BoxStream<'static, (Stream, SocketAddr)>;

/// Where the gateway's connections come from.
#[expect(missing_debug_implementations, reason = "a stream has nothing to show")]
pub enum Listener {
    Tcp(TcpListener),
    /// Connections of any kind, such as a test's pipes.
    Streams(Streams),
}

/// Serves the API of `node` on `listener` until `shutdown` resolves.
///
/// It then ends long polls at once, gives running requests `shutdown_timeout` to finish, and returns. The
/// node is not shut down. Cancel safety: dropping the future cuts every connection.
pub async fn serve_gateway(
    listener: Listener,
    node: Node,
    config: HttpConfig,
    shutdown: impl Future<Output = ()>,
) {
    // A peer at the address `own` counts as local.
    let (mut streams, own) = match listener {
        Listener::Tcp(listener) => {
            let own = listener.local_addr().ok().map(|address| address.ip());
            let streams = sockets(listener, config.body_read_timeout.max(SILENCE_MIN));
            (streams, own.filter(|own| !own.is_unspecified()))
        }
        Listener::Streams(streams) => (streams, None),
    };
    let (close, closing) = watch::channel(false);
    let gateway = Gateway::new(node, config, router::labels(), closing.clone());
    let permits = Arc::new(Semaphore::new(
        gateway.config.connections_max.clamp(1, Semaphore::MAX_PERMITS),
    ));
    let mut connections = JoinSet::new();
    let mut overflow = Overflow::new(overflow_capacity(&gateway));
    let large_heads = Arc::new(Semaphore::new(LARGE_HEADS_MAX));
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(ended) = connections.join_next() => report(ended),
            accepted = overflow.make_room().then(|()| streams.next()) => {
                let Some((stream, peer)) = accepted else { break };
                let slot = Slot::new(&permits, gateway.node.memory());
                if !slot.is_admitted() {
                    overflow.add(&slot, gateway.config.connections_max);
                }
                let (large_heads, mut gateway) = (Arc::clone(&large_heads), gateway.clone());
                gateway.has_local_peer = guard::is_local_peer(peer, own);
                gateway.connection = Arc::clone(&slot.charge);
                Connection { stream, peer, slot, large_heads, gateway }.spawn(&mut connections, closing.clone());
            }
        }
    }
    drop(streams);
    close.send_replace(true);
    let drained = timeout(gateway.config.shutdown_timeout, async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    });
    if drained.await.is_err() {
        warn!(connections = connections.len(), "connections cut at shutdown");
        connections.shutdown().await;
    }
}

fn overflow_capacity(gateway: &Gateway) -> usize {
    let fitting = gateway.node.memory().plan().overflow_connections / CONNECTION_BYTES;
    let fitting = usize::try_from(fitting).unwrap_or(usize::MAX).max(OVERFLOW_MIN);
    gateway.config.overflow_connections_max.min(fitting)
}

fn sockets(listener: TcpListener, silence: Duration) -> Streams {
    Box::pin(stream::unfold(listener, move |listener| async move {
        let (socket, peer) = accept(&listener).await;
        configure(&socket, peer, silence);
        Some(((Box::new(socket) as Stream, peer), listener))
    }))
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if concerns_peer(&error) => debug!(%error, "connection lost before it was accepted"),
            Err(error) => {
                warn!(%error, "cannot accept connections");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

fn concerns_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset
    )
}

fn report(ended: Result<(), JoinError>) {
    if let Err(failed) = ended
        && failed.is_panic()
    {
        error!(error = %failed, "a request handler panicked");
    }
}

struct Connection {
    stream: Stream,
    peer: SocketAddr,
    slot: Arc<Slot>,
    large_heads: Arc<Semaphore>,
    gateway: Gateway,
}

impl Connection {
    /// Neither generic nor async, so the code that serves requests is compiled in this crate, at its
    /// optimization level.
    fn spawn(self, tasks: &mut JoinSet<()>, closing: watch::Receiver<bool>) {
        tasks.spawn(self.run(closing));
    }

    async fn run(self, mut closing: watch::Receiver<bool>) {
        let Self {
            stream,
            peer,
            slot,
            large_heads,
            gateway,
        } = self;
        let _open = Open::new(&gateway);
        let accepted = tokio::select! {
            biased;
            accepted = gateway.config.tls.accept(stream) => accepted,
            () = closed(&mut closing) => return,
            () = slot.evicted() => return,
        };
        let (stream, over_tls) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => return debug!(%peer, %error, "handshake failed"),
        };
        if over_tls {
            slot.charge().grow(TLS_BYTES);
        }
        let stream = Metered::new(stream, Arc::clone(&slot), large_heads);
        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            if over_tls {
                request.extensions_mut().insert(OverTls);
            }
            if !slot.begin_request() {
                request.extensions_mut().insert(OverMemory);
            }
            let (request, gateway) = (request.map(Body::new), gateway.clone());
            if slot.is_admitted() && heartbeat::is_wanted(&gateway, &request) {
                // The request stays charged while its heartbeats go out.
                let slot = Arc::clone(&slot);
                let handler = dev::respond(gateway.clone(), request).inspect(move |_| slot.end_request());
                let response = Box::pin(heartbeat::respond(gateway, Box::pin(handler)));
                return response.map(Ok).right_future();
            }
            if slot.is_admitted() {
                dev::respond(gateway, request).left_future()
            } else {
                Box::pin(slot.respond_over_limit(gateway, request)).right_future()
            }
            .inspect(|_| slot.end_request())
            .map(Ok::<_, Infallible>)
            .left_future()
        });
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(gateway.config.head_read_timeout)
                .serve_connection(TokioIo::new(stream), service)
        );
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = rare_event(closed(&mut closing)) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
            () = slot.evicted() => timeout(FAREWELL, connection).await.unwrap_or(Ok(())),
        };
        if let Err(error) = ended {
            debug!(%peer, %error, "connection ended");
        }
    }
}

fn configure(stream: &TcpStream, peer: SocketAddr, silence: Duration) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%peer, %error, "cannot set nodelay");
    }
    // A client that reads nothing would hold its connection, and the answer, for ever.
    if let Err(error) = platform::set_send_timeout(stream, silence) {
        debug!(%peer, %error, "cannot set the write timeout");
    }
}

/// Resolves when the server shuts down, or is gone.
async fn closed(closing: &mut watch::Receiver<bool>) {
    let _ = closing.wait_for(|closing| *closing).await;
}

/// Counts an open connection.
struct Open<'a>(&'a Gateway);

impl<'a> Open<'a> {
    fn new(gateway: &'a Gateway) -> Self {
        gateway.counts.connections.fetch_add(1, Ordering::Relaxed);
        Self(gateway)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.counts.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
