//! The sending side of a socket.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use futures_util::task::AtomicWaker;
use laneway_node::budget::ConnectionCharge;
use laneway_node::memory::{Class, MemoryAccount, MemoryKind, Reservation, Size};
use parking_lot::Mutex;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use socketioxide::extract::{AckSender, SocketRef};
use socketioxide::{ProtocolVersion, SendError, SocketError, TransportType};
use tokio::sync::Notify;

use crate::admission::Admission;
use crate::auth::AuthSettings;
use crate::broker::lock;
use crate::budget::Budget;
use crate::delivery::Isolation;
use crate::error::Error;
use crate::fields::{Fields, to_json};
use crate::ids::{hash, random_id};
use crate::session::CONTROL_BYTES_MAX;

/// Bytes that may wait for one socket, in each direction.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 20;
/// What any socket may have in a frame, unprocessed or unsent: one event other than a message, with its
/// framing.
pub(crate) const SMALL_BYTES: usize = CONTROL_BYTES_MAX + 1_024;
const CHUNK_BYTES: usize = 262_144;
/// A session without its connections, which a polling client need not keep open.
const SESSION_BYTES: u64 = 16 << 10;
/// The names and subscriptions that this includes, and the size of each further one.
const SESSION_REGISTRATIONS: usize = 4;
const REGISTRATION_BYTES: u64 = 2 << 10;

/// Counts a socket's bytes. The library bounds its queue by packets only.
#[derive(Debug)]
pub(crate) struct Flow {
    pub(crate) unprocessed: AtomicUsize,
    pub(crate) queued: AtomicUsize,
    pub(crate) written: AtomicUsize,
    /// Breaks the connection. Unlike a Socket.IO disconnect, that makes clients reconnect.
    pub(crate) aborted: AtomicBool,
    /// Ends the connection's sending half only.
    pub(crate) draining: AtomicBool,
    /// Whether the socket may exceed [`SMALL_BYTES`]. See [`Admission::is_trusted`].
    pub(crate) trusted: AtomicBool,
    /// Whether a chunked message is incomplete.
    pub(crate) has_transfer: AtomicBool,
    /// When the node last declined to read.
    pub(crate) paused_at: Mutex<Option<Instant>>,
    /// Pays for what the socket sends. Admission may replace it.
    pub(crate) budget: Mutex<Arc<Budget>>,
    /// The reading task of each of its connections.
    readers: Mutex<Vec<Weak<AtomicWaker>>>,
    memory: MemoryAccount,
    unsent_charge: Mutex<Reservation>,
    /// With the number of names and subscriptions that it covers.
    session: Mutex<(ConnectionCharge, usize)>,
}

impl Flow {
    fn new(budget: Arc<Budget>, memory: &MemoryAccount) -> Self {
        Self {
            unprocessed: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            written: AtomicUsize::new(0),
            aborted: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            trusted: AtomicBool::new(false),
            has_transfer: AtomicBool::new(false),
            paused_at: Mutex::default(),
            budget: Mutex::new(budget),
            readers: Mutex::default(),
            memory: memory.clone(),
            unsent_charge: Mutex::new(memory.reservation(Class::Read, MemoryKind::Deliveries, None)),
            session: Mutex::new((
                ConnectionCharge::new(memory, SESSION_BYTES),
                SESSION_REGISTRATIONS,
            )),
        }
    }

    pub(crate) fn add_reader(&self, reader: &Arc<AtomicWaker>) {
        let (mut readers, new) = (lock(&self.readers), Arc::downgrade(reader));
        readers.retain(|old| old.strong_count() > 0 && !old.ptr_eq(&new));
        readers.push(new);
    }

    fn wake_readers(&self) {
        for reader in lock(&self.readers).iter().filter_map(Weak::upgrade) {
            reader.wake();
        }
    }

    /// `bytes` includes pings and HTTP headers, which `queued` does not.
    pub(crate) fn record_write(&self, bytes: usize) {
        self.written.fetch_max(
            (self.written.load(Relaxed) + bytes).min(self.queued.load(Relaxed)),
            Relaxed,
        );
        self.charge_unsent();
    }

    /// Charges for `count` names and subscriptions, which is at most one more than before.
    pub(crate) fn try_charge_registrations(&self, count: usize) -> bool {
        let (charge, covered) = &mut *lock(&self.session);
        if count > *covered && charge.try_grow(REGISTRATION_BYTES) {
            *covered = count;
        }
        count <= *covered
    }

    fn charge_unsent(&self) {
        let mut charge = lock(&self.unsent_charge);
        charge.resize(Size::small(self.unsent() as u64));
    }

    /// Whether the node's memory lets `bytes` more wait for this socket. A little always may.
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.unsent() + bytes <= SMALL_BYTES
            || (bytes as u64) < self.memory.free_bytes(MemoryKind::Deliveries)
    }

    pub(crate) fn unsent(&self) -> usize {
        self.queued
            .load(Relaxed)
            .saturating_sub(self.written.load(Relaxed))
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    /// See [`public_id`].
    pub(crate) id: String,
    pub(crate) socket: SocketRef,
    pub(crate) flow: Arc<Flow>,
    pub(crate) closing: Notify,
    pub(crate) admission: OnceLock<Admission>,
    pub(crate) isolation: Mutex<Isolation>,
    /// Whether the node, and not the client, ended the socket.
    evicted: AtomicBool,
    closed: AtomicBool,
}

/// The id that other clients see. The socket id itself would let them take over a polling session.
pub(crate) fn public_id(socket_id: &str) -> String {
    format!("{:032x}", hash(&[socket_id]))
}

impl Client {
    pub(crate) fn new(socket: SocketRef, budget: Arc<Budget>, memory: &MemoryAccount) -> Self {
        Self {
            id: public_id(socket.id.as_str()),
            socket,
            flow: Arc::new(Flow::new(budget, memory)),
            closing: Notify::new(),
            admission: OnceLock::new(),
            isolation: Mutex::default(),
            evicted: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn check_access(&self, auth: &AuthSettings) -> Result<(), Error> {
        self.admission
            .get()
            .map_or(Ok(()), |admission| admission.check(auth))
    }

    /// Tells a client that has lost its access why, and closes its socket. Returns false if it was closed
    /// already.
    pub(crate) fn revoke(&self, auth: &AuthSettings) -> bool {
        let (Err(error), false) = (self.check_access(auth), self.is_closed()) else {
            return false;
        };
        self.evicted.store(true, SeqCst);
        self.emit_error("AUTH_FAIL", &error);
        self.close();
        // The others should reconnect, perhaps with a new token. These should not.
        if self
            .admission
            .get()
            .is_some_and(|admission| admission.realm_was_removed(auth))
        {
            let _ = self.socket.clone().disconnect();
        }
        true
    }

    /// Closes the connection at once, but goes on handling what the client sent before it noticed.
    pub(crate) fn drain(&self) {
        if self.is_open() {
            self.evicted.store(true, SeqCst);
            self.flow.draining.store(true, SeqCst);
            self.flow.wake_readers();
            self.closing.notify_one();
        }
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(SeqCst)
    }

    /// Whether anything can be sent.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed() && !self.flow.draining.load(SeqCst)
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Relaxed);
        self.closing.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    pub(crate) fn abort(&self) {
        self.flow.aborted.store(true, SeqCst);
        self.flow.wake_readers();
        self.close();
    }

    pub(crate) fn emit(&self, event: &str, payload: &Value) {
        self.emit_raw(event, &to_json(payload));
    }

    pub(crate) fn emit_error(&self, event: &str, error: &Error) {
        self.emit(event, &json!({"code": error.code, "message": error.message}));
    }

    pub(crate) fn emit_raw(&self, event: &str, payload: &RawValue) {
        self.send(r#"42["",]"#.len() + event.len() + payload.get().len(), || {
            self.socket.emit(event, payload)
        });
    }

    pub(crate) fn respond(&self, callback: Option<AckSender>, payload: &RawValue) {
        if let Some(callback) = callback {
            self.send("430[]".len() + payload.get().len(), || callback.send(payload));
        }
    }

    fn send(&self, bytes: usize, send: impl FnOnce() -> Result<(), SendError>) {
        if !self.is_open() {
            return;
        }
        // Uncounted framing would add up, and durable messages that still wait would pass for written.
        let framing = match (self.socket.transport_type(), bytes) {
            (TransportType::Polling, _) => 1,
            (TransportType::Websocket, 0..126) => 2,
            (TransportType::Websocket, 126..65_536) => 4,
            (TransportType::Websocket, _) => 10,
        };
        self.flow.queued.fetch_add(bytes + framing, Relaxed);
        self.flow.charge_unsent();
        if self.flow.unsent() > BUFFER_BYTES_MAX {
            return self.abort();
        }
        match send() {
            Ok(()) => {}
            Err(SendError::Socket(SocketError::Closed)) => self.close(),
            Err(_) => self.abort(),
        }
    }

    /// Sends a message that is not stored. It cannot wait for memory, so the socket is closed as one that is
    /// too slow.
    pub(crate) fn deliver_plain(&self, events: &[String], envelope: &RawValue) {
        if self.flow.has_room_for(events.len() * envelope.get().len()) {
            self.deliver(events, envelope);
        } else {
            self.abort();
        }
    }

    /// Sends a message under each of the event names.
    pub(crate) fn deliver(&self, events: &[String], envelope: &RawValue) {
        // Engine.IO 3 clients listen without the producer's name, and know no chunks.
        let is_legacy = self.socket.protocol() == ProtocolVersion::V4;
        if is_legacy
            && let Ok(event) =
                Fields::parse_stored(envelope.get()).and_then(|fields| fields.required(&["event"]))
        {
            let event = format!("CONSUME-{event}");
            if !events.contains(&event) {
                self.emit_raw(&event, envelope);
            }
        }
        for event in events {
            if is_legacy || envelope.get().len() <= CHUNK_BYTES {
                self.emit_raw(event, envelope);
            } else {
                self.emit_chunks(event, envelope.get());
            }
        }
    }

    fn emit_chunks(&self, event: &str, mut text: &str) {
        let mut chunks = Vec::new();
        while !text.is_empty() {
            let (chunk, rest) = text.split_at(text.floor_char_boundary(CHUNK_BYTES));
            chunks.push(chunk);
            text = rest;
        }
        let (id, total) = (random_id(), chunks.len());
        for (index, data) in chunks.iter().enumerate() {
            self.emit(
                "CONSUME_CHUNK",
                &json!({"transferId": id, "event": event, "index": index, "total": total, "data": data}),
            );
        }
    }
}
