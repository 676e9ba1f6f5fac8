//! The listener, and the Socket.IO layer.

mod connection;
mod frames;
mod http;
mod stream;

use std::future::ready;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use laneway_node::Node;
use laneway_node::background::Task;
use socketioxide::adapter::LocalAdapter;
use socketioxide::extract::{AckSender, SocketRef};
use socketioxide::handler::{ConnectHandler, FromMessageParts, MessageHandler, Value};
use socketioxide::service::SocketIoService;
use socketioxide::socket::{DisconnectReason, Socket};
use socketioxide::{ParserConfig, SocketIo, TransportType};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};

use crate::auth::DEFAULT_REALM;
use crate::broker::{Broker, Options, lock};
use crate::budget::FRAME_BYTES_MAX;
use crate::client::{BUFFER_BYTES_MAX, Client, SMALL_BYTES};
use crate::error::Error;
use crate::session::{Event, Session};
use connection::Connection;
use frames::FrameScanner;
use stream::MeteredStream;

const BUFFER_PACKETS_MAX: usize = 262_144;
/// Unprocessed bytes of a socket that is not trusted. Reading pauses far earlier, but polling can open more
/// connections.
const UNTRUSTED_BYTES_MAX: usize = 1 << 20;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections that are served when there is no memory for them, and for how long.
const SPARES_MAX: usize = 64;
const SPARE_TIMEOUT: Duration = Duration::from_secs(2);
const SHUTDOWN_POLL: Duration = Duration::from_millis(10);

/// Serves tyo-mq clients until `shutdown`, then closes their connections and stores the events that have
/// arrived.
pub async fn serve(listener: TcpListener, node: Node, options: Options, shutdown: impl Future<Output = ()>) {
    let (stop, stopped) = oneshot::channel();
    let serving = run(listener, Arc::new(Broker::new(node, options)), stopped);
    tokio::join!(serving, shutdown.map(|()| drop(stop)));
}

/// Boxed, so that it is compiled in this crate, at its optimization level, and not in the caller's.
pub(crate) fn run(
    listener: TcpListener,
    broker: Arc<Broker>,
    shutdown: oneshot::Receiver<()>,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_until(listener, broker, shutdown))
}

async fn accept_until(listener: TcpListener, broker: Arc<Broker>, mut shutdown: oneshot::Receiver<()>) {
    let permits = Arc::new(Semaphore::new(
        broker.options.connections_max.min(Semaphore::MAX_PERMITS),
    ));
    broker.node.relay().set_handler(Arc::<Broker>::downgrade(&broker));
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&broker).stream_to_peers());
    let watched = Arc::clone(&broker);
    let watch = move || Arc::clone(&watched).watch_sockets();
    tasks.spawn(broker.node.background().supervise(Task::TyoSockets, watch));
    let (sockets, io) = SocketIo::builder()
        .ping_interval(Duration::from_secs(5))
        .ping_timeout(PING_TIMEOUT)
        .connect_timeout(HANDSHAKE_TIMEOUT)
        .max_buffer_size(BUFFER_PACKETS_MAX)
        .max_payload(FRAME_BYTES_MAX as u64)
        .ws_max_message_size(FRAME_BYTES_MAX)
        .ws_max_frame_size(FRAME_BYTES_MAX)
        .with_parser(ParserConfig::common().max_incoming_binary_buf_size(SMALL_BYTES))
        .build_with_inner_svc(http::NoRoute);
    // Middleware runs before the client hears that it is connected, so no event arrives before its handler.
    let shared = Arc::clone(&broker);
    io.ns(
        "/",
        (|| ready(())).with(move |socket: SocketRef| ready(open_session(&shared, socket))),
    );
    let spares = Arc::new(Semaphore::new(SPARES_MAX));
    let mut evictions = interval(Duration::from_secs(60));
    loop {
        let accepted = tokio::select! {
            _ = &mut shutdown => break,
            Some(_) = tasks.join_next() => continue,
            _ = evictions.tick() => { broker.directory().evict_idle(); continue; }
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) =
            accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept a tyo-mq connection"))
        else {
            sleep(Duration::from_millis(500)).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            continue;
        };
        let connection = Connection::new(Arc::clone(&broker), peer.ip());
        let spare = connection
            .is_spare
            .then(|| Arc::clone(&spares).try_acquire_owned());
        let Ok(spare) = spare.transpose() else { continue };
        let stream = MeteredStream::new(stream, Arc::clone(&connection), permit);
        let serving = serve_connection(Arc::clone(&broker), sockets.clone(), connection, stream);
        match spare {
            Some(spare) => tasks.spawn(timeout(SPARE_TIMEOUT, serving).map(|_| drop(spare))),
            None => tasks.spawn(serving),
        };
    }
    drop(listener);
    drain(&broker).await;
}

async fn serve_connection(
    broker: Arc<Broker>,
    sockets: SocketIoService<http::NoRoute>,
    connection: Arc<Connection>,
    stream: MeteredStream,
) {
    let (stream, over_tls) = match broker.options.tls.accept(stream).await {
        Ok(accepted) => accepted,
        Err(error) => return tracing::debug!(%error, "tyo-mq handshake failed"),
    };
    if over_tls {
        connection.charge_tls();
    }
    let stream = TokioIo::new(FrameScanner::new(stream, Arc::clone(&connection)));
    let service = service_fn(move |request| {
        http::respond(
            Arc::clone(&broker),
            sockets.clone(),
            Arc::clone(&connection),
            request,
        )
    });
    let serving = http1::Builder::new()
        .max_buf_size(SMALL_BYTES)
        .timer(TokioTimer::new())
        .serve_connection(stream, service);
    drop(serving.with_upgrades().await);
}

/// Reads for up to half of the shutdown timeout, which leaves the rest for storing.
async fn drain(broker: &Broker) {
    broker.begin_shutdown();
    let (started, timeout) = (Instant::now(), broker.options.shutdown_timeout);
    loop {
        broker.check_sockets();
        let clients = broker.all_clients();
        if clients.is_empty() {
            break;
        }
        if started.elapsed() >= timeout / 2 {
            clients.iter().for_each(|client| client.abort());
        }
        if started.elapsed() >= timeout {
            let sockets = clients.len();
            return tracing::warn!(sockets, "stopping before all tyo-mq events were stored");
        }
        sleep(SHUTDOWN_POLL).await;
    }
    broker.flush_outboxes().await;
}

fn open_session(broker: &Arc<Broker>, socket: SocketRef) -> Result<(), &'static str> {
    let connection = socket.req_parts().extensions.get::<Arc<Connection>>();
    let connection = connection.ok_or("The handshake must not have a body")?;
    let auth = broker.local_auth();
    let budget = match &auth {
        Ok(auth) if !auth.enabled => Arc::clone(&broker.budget),
        _ => broker.shares.get(DEFAULT_REALM, false),
    };
    let client = Arc::new(Client::new(socket.clone(), budget, broker.node.memory()));
    // Such a socket's first event may be a large PRODUCE.
    let is_open = auth.is_ok_and(|auth| auth.admits_any_producer());
    client.flow.trusted.store(is_open, SeqCst);
    let mut clients = lock(&broker.clients);
    if clients.len() >= broker.options.connections_max {
        return Err("Too many connections");
    }
    if clients.contains_key(&client.id) {
        return Err("The previous session is still closing");
    }
    clients.insert(client.id.clone(), Arc::clone(&client));
    drop(clients);
    broker.metrics.connections.fetch_add(1, Relaxed);
    if socket.transport_type() == TransportType::Websocket {
        connection.bind(Some(socket.id.as_str()));
    }
    if broker.is_rejecting() {
        client.drain();
    }
    let (events, receiver) = unbounded_channel();
    let weak = Arc::downgrade(&client);
    socket.on_fallback(Inbox {
        client: weak.clone(),
        events,
    });
    let close_if_gone = move || {
        if let Some(client) = weak.upgrade().filter(|client| !client.socket.connected()) {
            client.close();
        }
        ready(())
    };
    let (shared, paused, close) = (
        Arc::downgrade(broker),
        Arc::downgrade(&client),
        close_if_gone.clone(),
    );
    socket.on_disconnect(move |reason: DisconnectReason| {
        // The pong may be behind what the node did not read, and the library cannot suspend its ping timeout.
        if matches!(reason, DisconnectReason::HeartbeatTimeout)
            && let Some(client) = paused.upgrade()
            && lock(&client.flow.paused_at).is_some_and(|at| at.elapsed() < PING_TIMEOUT)
            && let Some(broker) = shared.upgrade()
        {
            broker.record_paused_disconnect(&client);
        }
        close()
    });
    // The library reports no disconnect for a socket that broke during its handshake.
    tokio::spawn(async move {
        sleep(HANDSHAKE_TIMEOUT).await;
        close_if_gone().await;
    });
    let session = Session::new(Arc::clone(broker), Arc::clone(&client), connection.ip);
    tokio::spawn(async move {
        // The library drops what is emitted before it has marked the socket as connected.
        while !client.socket.connected() && !client.is_closed() {
            sleep(Duration::from_millis(1)).await;
        }
        session.run(receiver).await;
    });
    Ok(())
}

/// Queues events on the reading task. The library's usual handlers run concurrently and would reorder them.
struct Inbox {
    client: Weak<Client>,
    events: UnboundedSender<Event>,
}

impl MessageHandler<LocalAdapter, Self> for Inbox {
    fn call(&self, socket: Arc<Socket>, mut value: Value, ack_id: Option<i64>) {
        let Some(client) = self.client.upgrade().filter(|client| !client.is_closed()) else {
            return;
        };
        let callback = ack_id.and_then(|_| AckSender::from_message_parts(&socket, &mut value, &ack_id).ok());
        let packet = match value {
            Value::Str(text, None) => Some(text.into()),
            _ => None,
        };
        let mut event = Event {
            packet,
            callback,
            charge: lock(&client.flow.budget).charge(0),
        };
        // Strangers must not use up the budget of the others.
        let mut bytes_max = UNTRUSTED_BYTES_MAX;
        if client.flow.trusted.load(SeqCst) {
            event.charge.resize(event.bytes());
            bytes_max = BUFFER_BYTES_MAX;
        }
        if client.flow.unprocessed.fetch_add(event.bytes(), SeqCst) > bytes_max {
            client.emit_error(
                "ERROR",
                &Error::new(429, "Too many events are waiting; later ones were dropped"),
            );
            return client.close();
        }
        let _ = self.events.send(event);
    }
}
