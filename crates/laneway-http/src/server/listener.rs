//! Connections: accepting, bounding and ending them.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use laneway_node::Node;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::overflow::{self, Overflow};
use super::{dispatch, router};
use crate::gateway::{FromOwnAddress, Gateway, OverTls};
use crate::options::{HttpOptions, HttpSettings};

/// Pause after a failed accept that says something of this process (no file descriptors left), not of one peer.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A client that takes nothing of its answer is cut off after this time, or after that for a body, if that is longer.
const SILENCE_MIN: Duration = Duration::from_secs(30);

/// Serves the API of `node` on `listener` until `shutdown` resolves.
///
/// Then it accepts no more, answers waiting pops with 204 at once, lets running requests finish for
/// [`HttpOptions::shutdown_timeout`], and returns. The node is not shut down. Cancel safety: dropping the future cuts every
/// connection. Errors: none for now; a failed accept is logged and tried again.
pub async fn serve(
    listener: TcpListener,
    node: Node,
    options: HttpOptions,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    serve_with(listener, node, options, HttpSettings::default(), shutdown).await
}

/// As [`serve`], with further settings.
pub async fn serve_with(
    listener: TcpListener,
    node: Node,
    options: HttpOptions,
    settings: HttpSettings,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let (close, closing) = watch::channel(false);
    let gateway = Gateway::new(node, options, settings, router::labels(), closing.clone());
    let permits = Arc::new(Semaphore::new(
        gateway.options.connections_max.clamp(1, Semaphore::MAX_PERMITS),
    ));
    let own = listener.local_addr().ok().map(|address| address.ip());
    let own = own.filter(|own| !own.is_unspecified());
    let mut connections = JoinSet::new();
    let mut overflow = Overflow::default();
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(ended) = connections.join_next() => report(ended),
            (stream, peer) = accept(&listener, &mut overflow) => {
                let permit = Arc::clone(&permits).try_acquire_owned().ok();
                let is_overflow = permit.is_none();
                let connection = Connection { stream, peer, own, is_overflow, gateway: gateway.clone() };
                let task = connection.spawn(&mut connections, closing.clone(), permit);
                if is_overflow {
                    overflow.add(task, gateway.options.connections_max);
                }
            }
        }
    }
    drop(listener);
    close.send_replace(true);
    let drained = timeout(gateway.options.shutdown_timeout, async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    });
    if drained.await.is_err() {
        warn!(connections = connections.len(), "connections cut at shutdown");
        connections.shutdown().await;
    }
    Ok(())
}

/// The next connection, once there is room for it. Cancel safe.
async fn accept(listener: &TcpListener, overflow: &mut Overflow) -> (TcpStream, SocketAddr) {
    overflow.make_room().await;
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
    stream: TcpStream,
    peer: SocketAddr,
    /// The one address that is listened on. With all of them there is loopback, and a container's own address is that of whoever
    /// forwards connections into it.
    own: Option<IpAddr>,
    /// Whether it is beyond `connections_max`.
    is_overflow: bool,
    gateway: Gateway,
}

impl Connection {
    /// Neither generic nor async, so the code that serves requests is compiled in this crate, at its optimization level.
    fn spawn(
        self,
        tasks: &mut JoinSet<()>,
        closing: watch::Receiver<bool>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> AbortHandle {
        tasks.spawn(async move {
            self.run(closing).await;
            drop(permit);
        })
    }

    async fn run(self, mut closing: watch::Receiver<bool>) {
        let Self {
            stream,
            peer,
            own,
            is_overflow,
            gateway,
        } = self;
        let _open = Open::new(&gateway);
        if let Err(error) = stream.set_nodelay(true) {
            debug!(%peer, %error, "cannot set nodelay");
        }
        // A client that reads nothing would hold its connection, and the answer, for ever.
        let silence = gateway.options.body_read_timeout.max(SILENCE_MIN);
        let silence_ms = u32::try_from(silence.as_millis()).unwrap_or(u32::MAX);
        if let Err(error) = rustix::net::sockopt::set_tcp_user_timeout(&stream, silence_ms) {
            debug!(%peer, %error, "cannot set the write timeout");
        }
        let accepted = tokio::select! {
            biased;
            accepted = gateway.settings.tls.accept(stream) => accepted,
            () = closed(&mut closing) => return,
        };
        let (stream, over_tls) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => return debug!(%peer, %error, "handshake failed"),
        };
        let from_here = own == Some(peer.ip());
        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(peer));
            if over_tls {
                request.extensions_mut().insert(OverTls);
            }
            if from_here {
                request.extensions_mut().insert(FromOwnAddress);
            }
            let request = request.map(Body::new);
            match is_overflow.then(|| overflow::rejection(&request)).flatten() {
                Some(error) => dispatch::reject(error, request).left_future(),
                None => dispatch::respond(gateway.clone(), request).right_future(),
            }
            .map(Ok::<_, Infallible>)
        });
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .keep_alive(!is_overflow)
                .header_read_timeout(gateway.options.head_read_timeout)
                .serve_connection(TokioIo::new(stream), service)
        );
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = closed(&mut closing) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            debug!(%peer, %error, "connection ended");
        }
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
