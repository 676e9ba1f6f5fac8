//! The calling side of one open connection to a peer, which all groups share.
//!
//! A *call* is one request with one response. A *stream* is an ordered series of appends. Each gets a number,
//! by which [`Client::dispatch`] matches the responses. `link.rs` owns the socket and runs the reads and
//! writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, oneshot};

use super::frame::{Frame, FrameError, Kind, Received, write_buffers};
use crate::polling::requeue;

const FRAMES_PER_WRITE_MAX: usize = 64;

/// Responses that one stream can buffer. A stream always has fewer requests in flight.
const STREAM_RESPONSES_MAX: usize = 64;

/// A peer's error message is truncated to this length.
const REASON_BYTES_MAX: usize = 4 << 10;

/// Why a call to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerCallError {
    /// The call was not sent, so it did not run.
    #[error("node {node} is not connected: {reason}")]
    NotConnected {
        node: u16,
        /// Why the last attempt to connect failed.
        reason: String,
    },
    /// The connection ended or the call timed out. The peer may have run it.
    #[error("node {node} did not respond: {reason}")]
    NoAnswer { node: u16, reason: String },
    /// The call had no effect: the peer rejected it, or it is larger than the peer accepts.
    #[error("node {node} rejected the request: {reason}")]
    Refused { node: u16, reason: String },
}

type Response = Result<Bytes, PeerCallError>;

/// An open connection to a peer. It may be closed at any time, and is never reopened.
#[derive(Debug)]
pub(super) struct Client {
    /// Raft id of the process at the other end.
    pub(super) raft_id: u64,
    node: u16,
    body_bytes_max: usize,
    frames: mpsc::UnboundedSender<(Frame, Unsent)>,
    /// Body bytes of the frames that are not written yet.
    unsent_bytes: Arc<AtomicUsize>,
    /// Orders the streams in [`ClientStream::wait_for_room`].
    room: tokio::sync::Mutex<()>,
    /// The number of the next call or stream.
    next: AtomicU64,
    /// Counts the requests of all this node's connections.
    requests: Arc<AtomicU64>,
    pending: Mutex<Pending>,
}

/// The calls and streams that wait for responses, by number.
#[derive(Debug, Default)]
struct Pending {
    calls: BTreeMap<u64, oneshot::Sender<Response>>,
    streams: BTreeMap<u64, mpsc::Sender<Response>>,
    /// Why the connection ended, once it has.
    closed: Option<String>,
}

/// An ordered stream of requests. Dropping it tells the peer, and cancels the requests not yet written.
#[derive(Debug)]
pub(crate) struct ClientStream {
    client: Arc<Client>,
    partition: PartitionId,
    number: u64,
    dropped: Arc<AtomicBool>,
}

/// A value that is queued with a frame, and dropped once the frame is written.
pub(super) trait FrameGuard {
    /// Whether the frame may be skipped.
    fn is_cancelled(&self) -> bool {
        false
    }
}

/// Counts a queued frame in [`Client::unsent_bytes`].
#[derive(Debug)]
pub(super) struct Unsent {
    bytes: usize,
    all_bytes: Arc<AtomicUsize>,
    /// For a request of a stream: whether that stream was dropped.
    dropped: Option<Arc<AtomicBool>>,
}

impl FrameGuard for Unsent {
    fn is_cancelled(&self) -> bool {
        self.dropped
            .as_ref()
            .is_some_and(|dropped| dropped.load(Ordering::Relaxed))
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Client {
    /// Also returns the queue of frames, for [`write_frames`].
    pub(super) fn new(
        raft_id: u64,
        node: u16,
        body_bytes_max: usize,
        requests: Arc<AtomicU64>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<(Frame, Unsent)>) {
        let (frames, to_write) = mpsc::unbounded_channel();
        let client = Self {
            raft_id,
            node,
            body_bytes_max,
            frames,
            unsent_bytes: Arc::default(),
            room: tokio::sync::Mutex::default(),
            next: AtomicU64::new(1),
            requests,
            pending: Mutex::default(),
        };
        (Arc::new(client), to_write)
    }

    /// Sends a call and waits for the response. Cancel safety: a dropped call may still run.
    pub(super) async fn call(&self, partition: PartitionId, body: Vec<Bytes>) -> Response {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        let _forget = {
            let mut pending = self.pending.lock();
            if let Some(reason) = &pending.closed {
                return Err(self.not_connected(reason.clone()));
            }
            pending.calls.insert(number, sender);
            ForgetCall { client: self, number }
        };
        self.send(Kind::Call, partition, number, body, None);
        response
            .await
            .unwrap_or_else(|_| Err(self.no_response("it ended".into())))
    }

    /// Opens a stream. Responses arrive in the order of the requests, and an error is the last one.
    pub(super) fn open(
        self: &Arc<Self>,
        partition: PartitionId,
    ) -> Result<(ClientStream, mpsc::Receiver<Response>), PeerCallError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, responses) = mpsc::channel(STREAM_RESPONSES_MAX);
        let mut pending = self.pending.lock();
        if let Some(reason) = &pending.closed {
            return Err(self.not_connected(reason.clone()));
        }
        pending.streams.insert(number, sender);
        let stream = ClientStream {
            client: Arc::clone(self),
            partition,
            number,
            dropped: Arc::default(),
        };
        Ok((stream, responses))
    }

    fn send(
        &self,
        kind: Kind,
        partition: PartitionId,
        number: u64,
        body: Vec<Bytes>,
        dropped: Option<Arc<AtomicBool>>,
    ) {
        let frame = Frame {
            kind,
            partition,
            number,
            body,
        };
        let (bytes, max) = (frame.body_bytes(), self.body_bytes_max);
        if bytes > max {
            // Fail only this call or stream. In the writer, the frame would end the connection for all.
            let body = format!("it has {bytes} bytes, and the limit is {max}").into();
            let kind = Kind::Failure;
            return self.dispatch(Received {
                kind,
                partition,
                number,
                body,
            });
        }
        if kind != Kind::End {
            self.requests.fetch_add(1, Ordering::Relaxed);
        }
        self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
        let unsent = Unsent {
            bytes,
            all_bytes: Arc::clone(&self.unsent_bytes),
            dropped,
        };
        // If the writer is gone, the connection is or will be closed, which fails the waiting calls.
        let _ = self.frames.send((frame, unsent));
    }

    /// Passes a received frame to the call or stream that waits for it.
    pub(super) fn dispatch(&self, frame: Received) {
        let response = match frame.kind {
            Kind::Failure => Err(PeerCallError::Refused {
                node: self.node,
                reason: String::from_utf8_lossy(&frame.body[..frame.body.len().min(REASON_BYTES_MAX)])
                    .into_owned(),
            }),
            _ => Ok(frame.body),
        };
        let mut pending = self.pending.lock();
        match frame.kind {
            Kind::Response | Kind::Failure | Kind::ItemResponse => {}
            Kind::Hello | Kind::Call | Kind::Item | Kind::End => return,
        }
        if frame.kind != Kind::ItemResponse
            && let Some(call) = pending.calls.remove(&frame.number)
        {
            let _ = call.send(response); // the caller may have gone
        } else if let Some(stream) = pending.streams.get(&frame.number)
            && stream.try_send(response).is_err()
        {
            // The receiver is gone, or the peer sent more responses than requests.
            pending.streams.remove(&frame.number);
        }
    }

    /// Fails all pending and future calls and streams.
    pub(super) fn close(&self, reason: &str) {
        let mut pending = self.pending.lock();
        pending.closed = Some(reason.to_owned());
        for (_, call) in std::mem::take(&mut pending.calls) {
            let _ = call.send(Err(self.no_response(reason.to_owned())));
        }
        for (_, stream) in std::mem::take(&mut pending.streams) {
            let _ = stream.try_send(Err(self.no_response(reason.to_owned())));
        }
    }

    fn not_connected(&self, reason: String) -> PeerCallError {
        let node = self.node;
        PeerCallError::NotConnected { node, reason }
    }

    fn no_response(&self, reason: String) -> PeerCallError {
        let node = self.node;
        PeerCallError::NoAnswer { node, reason }
    }
}

impl ClientStream {
    /// Sends the next request.
    pub(crate) fn send(&self, body: Vec<Bytes>) {
        let dropped = Some(Arc::clone(&self.dropped));
        self.client
            .send(Kind::Item, self.partition, self.number, body, dropped);
    }

    /// The bytes queued on the connection ahead of the next request, including those of other streams.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.client.unsent_bytes.load(Ordering::Relaxed)
    }

    /// Waits until at most `bytes` are unsent, which is also so once the connection has ended.
    /// The streams behind this one wait until the result is dropped.
    pub(crate) async fn wait_for_room(&self, bytes: usize) -> tokio::sync::MutexGuard<'_, ()> {
        let first = self.client.room.lock().await;
        while self.unsent_bytes() > bytes {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        first
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        self.dropped.store(true, Ordering::Relaxed);
        self.client.pending.lock().streams.remove(&self.number);
        self.client
            .send(Kind::End, self.partition, self.number, Vec::new(), None);
    }
}

/// Removes a call from the pending ones when its future completes or is dropped.
struct ForgetCall<'a> {
    client: &'a Client,
    number: u64,
}

impl Drop for ForgetCall<'_> {
    fn drop(&mut self) {
        self.client.pending.lock().calls.remove(&self.number);
    }
}

/// Writes queued frames in batches, skipping cancelled ones, until all senders are gone or a write fails.
pub(super) async fn write_frames<W: AsyncWrite + Unpin, H: FrameGuard>(
    mut frames: mpsc::UnboundedReceiver<(Frame, H)>,
    output: &mut W,
    body_bytes_max: usize,
) -> Result<(), FrameError> {
    let (mut batch, mut guards, mut buffers) = (Vec::new(), Vec::new(), Vec::new());
    while frames.recv_many(&mut batch, FRAMES_PER_WRITE_MAX).await > 0 {
        // The frames of the tasks that are ready then share this write.
        requeue().await;
        while batch.len() < FRAMES_PER_WRITE_MAX
            && let Ok(frame) = frames.try_recv()
        {
            batch.push(frame);
        }
        let wanted = batch.drain(..).filter(|(_, guard)| !guard.is_cancelled());
        for (frame, guard) in wanted {
            buffers.extend(frame.encode(body_bytes_max)?);
            guards.push(guard);
        }
        write_buffers(output, &mut buffers).await?;
        buffers.clear();
        guards.clear();
    }
    Ok(())
}
