//! The listener, and the Socket.IO layer.

mod http;
mod stream;

use std::future::ready;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use laneway_node::Node;
use socketioxide::adapter::LocalAdapter;
use socketioxide::extract::{AckSender, SocketRef};
use socketioxide::handler::{ConnectHandler, FromMessageParts, MessageHandler, Value};
use socketioxide::socket::Socket;
use socketioxide::{SocketIo, TransportType};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::broker::{Broker, Options, lock};
use crate::client::{BUFFER_BYTES_MAX, Client};
use crate::error::Error;
use crate::session::{Event, Session};
use stream::{Binding, MeteredStream};

const FRAME_BYTES_MAX: usize = 50 << 20;
const BUFFER_PACKETS_MAX: usize = 262_144;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves tyo-mq clients until `shutdown`, then gives the events that have arrived five seconds to finish.
pub async fn serve(listener: TcpListener, node: Node, options: Options, shutdown: impl Future<Output = ()>) {
    let permits = Arc::new(Semaphore::new(
        options.connections_max.min(Semaphore::MAX_PERMITS),
    ));
    let broker = Arc::new(Broker::new(node, options));
    broker.node.relay().set_handler(Arc::<Broker>::downgrade(&broker));
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&broker).stream_to_peers());
    let (sockets, io) = SocketIo::builder()
        .ping_interval(Duration::from_secs(5))
        .ping_timeout(Duration::from_secs(10))
        .connect_timeout(HANDSHAKE_TIMEOUT)
        .max_buffer_size(BUFFER_PACKETS_MAX)
        .max_payload(FRAME_BYTES_MAX as u64)
        .ws_max_message_size(FRAME_BYTES_MAX)
        .ws_max_frame_size(FRAME_BYTES_MAX)
        .build_with_inner_svc(http::NoRoute);
    // Middleware runs before the client hears that it is connected, so no event arrives before its handler.
    let shared = Arc::clone(&broker);
    io.ns(
        "/",
        (|| ready(())).with(move |socket: SocketRef| ready(open_session(&shared, socket))),
    );
    let (mut shutdown, mut evictions) = (pin!(shutdown), interval(Duration::from_secs(60)));
    let mut realm_checks = interval(Duration::from_millis(200));
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = tasks.join_next() => continue,
            _ = evictions.tick() => { broker.directory().evict_idle(); continue; }
            _ = realm_checks.tick() => { broker.disconnect_removed_realms(); continue; }
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) =
            accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept a tyo-mq connection"))
        else {
            sleep(Duration::from_millis(500)).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            continue;
        };
        let (broker, sockets, binding) = (Arc::clone(&broker), sockets.clone(), Binding::default());
        let stream = MeteredStream::new(stream, Arc::clone(&broker), binding.clone(), permit);
        tasks.spawn(async move {
            let stream = match broker.options.tls.accept(stream).await {
                Ok((stream, _)) => TokioIo::new(stream),
                Err(error) => return tracing::debug!(%error, "tyo-mq handshake failed"),
            };
            let service = service_fn(move |request| {
                http::respond(Arc::clone(&broker), sockets.clone(), binding.clone(), request)
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(stream, service);
            drop(connection.with_upgrades().await);
        });
    }
    drop(listener);
    lock(&broker.clients).values().for_each(|client| client.abort());
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while !lock(&broker.clients).is_empty() && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
}

fn open_session(broker: &Arc<Broker>, socket: SocketRef) -> Result<(), &'static str> {
    let client = Arc::new(Client::new(socket.clone()));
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
    if socket.transport_type() == TransportType::Websocket
        && let Some(binding) = socket.req_parts().extensions.get::<Binding>()
    {
        binding.set(Some(socket.id.as_str()));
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
    socket.on_disconnect(close_if_gone.clone());
    // The library reports no disconnect for a socket that broke during its handshake.
    tokio::spawn(async move {
        sleep(HANDSHAKE_TIMEOUT).await;
        close_if_gone().await;
    });
    let session = Session::new(Arc::clone(broker), Arc::clone(&client));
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
            Value::Str(text, None) => Some(text.as_str().to_owned()),
            _ => None,
        };
        let event = Event { packet, callback };
        if client.flow.unprocessed.fetch_add(event.bytes(), Relaxed) > BUFFER_BYTES_MAX {
            client.emit_error(
                "ERROR",
                &Error::new(429, "Too many events are waiting; later ones were dropped"),
            );
            return client.close();
        }
        let _ = self.events.send(event);
    }
}
