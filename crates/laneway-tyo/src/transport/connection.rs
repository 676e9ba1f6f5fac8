//! What the layers of one TCP connection share: the socket that it carries, and the size of the message that
//! is arriving.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use futures_util::task::AtomicWaker;
use laneway_node::budget::ConnectionCharge;
use parking_lot::Mutex;

use crate::broker::{Broker, lock};
use crate::budget::{Charge, FRAME_BYTES_MAX};
use crate::client::{Flow, SMALL_BYTES, public_id};

/// Above this many unprocessed bytes, reading pauses, which slows the producer down.
const READ_AHEAD_BYTES: usize = 8 << 20;

/// A connection with its first buffers, and how much of a head or a small message those hold.
const CONNECTION_BYTES: u64 = 32 << 10;
const BUFFER_BYTES_MIN: usize = 8 << 10;

/// The buffers of a TLS session.
const TLS_BYTES: u64 = 48 << 10;

pub(super) struct Connection {
    broker: Arc<Broker>,
    pub(super) ip: IpAddr,
    /// The node had no memory for it, so it lives only long enough for a probe or an operator's command.
    pub(super) is_spare: bool,
    /// Wakes the reading task when the socket must close.
    pub(super) reader: Arc<AtomicWaker>,
    state: Mutex<State>,
}

struct State {
    /// The socket's public id. With polling, each request may be for another.
    client: Option<String>,
    flow: Option<Arc<Flow>>,
    is_websocket: bool,
    /// The size of the WebSocket message or request body that is arriving, as far as it is known.
    incoming: usize,
    charge: Charge,
    /// What has arrived of the current head or message.
    arrived: usize,
    /// The most that the buffers had to hold, up to [`SMALL_BYTES`]. They do not shrink.
    buffer_bytes: usize,
    buffers: ConnectionCharge,
}

impl Connection {
    pub(super) fn new(broker: Arc<Broker>, ip: IpAddr) -> Arc<Self> {
        let buffers = ConnectionCharge::new(broker.node.memory(), CONNECTION_BYTES);
        Arc::new(Self {
            is_spare: !buffers.fits(),
            state: Mutex::new(State {
                client: None,
                flow: None,
                is_websocket: false,
                incoming: 0,
                charge: broker.budget.charge(0),
                arrived: 0,
                buffer_bytes: BUFFER_BYTES_MIN,
                buffers,
            }),
            reader: Arc::default(),
            broker,
            ip,
        })
    }

    /// Whether the node has memory for this connection.
    pub(super) fn fits_memory(&self) -> bool {
        lock(&self.state).buffers.fits()
    }

    pub(super) fn charge_tls(&self) {
        lock(&self.state).buffers.grow(TLS_BYTES);
    }

    /// Charges the buffers that hold heads and small messages. Without memory, that is an error on a socket
    /// that is not trusted.
    pub(super) fn record_read(&self, bytes: usize, flow: Option<&Flow>) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        state.arrived = state.arrived.saturating_add(bytes);
        let is_trusted = flow.is_some_and(|flow| flow.trusted.load(SeqCst));
        // The events of such a socket count in no budget.
        let waiting = flow
            .filter(|_| !is_trusted)
            .map_or(0, |flow| flow.unprocessed.load(SeqCst));
        let needed = state.arrived.max(waiting).min(SMALL_BYTES);
        if needed <= state.buffer_bytes {
            return Ok(());
        }
        // A buffer grows by doubling.
        let more = 2 * (needed - state.buffer_bytes) as u64;
        state.buffer_bytes = needed;
        if is_trusted {
            state.buffers.grow(more);
        } else if !state.buffers.try_grow(more) {
            return Err(io::Error::other("no memory for a large head or message"));
        }
        Ok(())
    }

    pub(super) fn bind(&self, socket_id: Option<&str>) {
        let mut state = lock(&self.state);
        (state.client, state.flow, state.arrived) = (socket_id.map(public_id), None, 0);
    }

    pub(super) fn flow(&self) -> io::Result<Option<Arc<Flow>>> {
        let mut state = lock(&self.state);
        if state.flow.is_none()
            && let Some(client) = state.client.as_ref().and_then(|id| self.broker.client(id))
        {
            client.flow.add_reader(&self.reader);
            state.flow = Some(Arc::clone(&client.flow));
        }
        match &state.flow {
            Some(flow) if flow.aborted.load(SeqCst) => Err(io::ErrorKind::ConnectionAborted.into()),
            flow => Ok(flow.clone()),
        }
    }

    /// What follows the current request's head is WebSocket frames.
    pub(super) fn upgrade(&self) {
        lock(&self.state).is_websocket = true;
    }

    pub(super) fn is_websocket(&self) -> bool {
        lock(&self.state).is_websocket
    }

    /// The current message has at least this size.
    pub(super) fn expect(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.incoming = state.incoming.max(bytes.try_into().unwrap_or(usize::MAX));
    }

    pub(super) fn end_message(&self) {
        let mut state = lock(&self.state);
        (state.incoming, state.arrived) = (0, 0);
        state.charge.resize(0);
    }

    /// Whether reading may go on now. A large message is charged to the budget before it is read, and is an
    /// error on a socket that is not trusted.
    pub(super) fn may_read(&self, flow: Option<&Flow>) -> io::Result<bool> {
        // In this order, because an event that admits the socket counts as unprocessed until it has done so.
        let unprocessed = flow.map_or(0, |flow| flow.unprocessed.load(SeqCst));
        let trusted = flow.filter(|flow| flow.trusted.load(SeqCst));
        let may_read_ahead =
            |flow: &Flow| unprocessed <= READ_AHEAD_BYTES && lock(&flow.budget).allows_read_ahead();
        if unprocessed > SMALL_BYTES && !trusted.is_some_and(may_read_ahead) {
            return Ok(false);
        }
        let state = &mut *lock(&self.state);
        match (state.incoming, trusted) {
            (..=SMALL_BYTES, _) => Ok(true),
            (bytes @ ..=FRAME_BYTES_MAX, Some(flow)) => {
                let admission;
                if state.charge.is_empty() {
                    admission = self.broker.budget.admit_frame(bytes);
                    // A transfer frees its memory only by finishing.
                    if admission.is_none() && !flow.has_transfer.load(SeqCst) {
                        return Ok(false);
                    }
                    state.charge = lock(&flow.budget).charge(0);
                }
                Ok(state.charge.try_resize_for_frame(bytes))
            }
            (..=FRAME_BYTES_MAX, None) if unprocessed > 0 => Ok(false),
            _ => {
                self.broker.metrics.oversized_frames.fetch_add(1, Relaxed);
                Err(io::Error::other("the frame is too large"))
            }
        }
    }
}
