//! Serves incoming connections: passes a peer's calls and append streams to the local groups or the node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::PartitionId;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::client::{FrameGuard, write_frames};
use super::frame::{Frame, FrameError, Kind, Received, read_frame};
use super::greeting::is_greeting;
use super::handshake::{HandshakeError, Hello};
use super::limiter::{Limiter, Permit, RESPONSE_BYTES_GUESS};
use super::message::{self, MessageError, Verb};
use super::transport::PeerStream;
use super::{Inner, LocalReplica};
use crate::group::Raft;
use crate::offload::offload_future;
use crate::polling::rare_event;
use crate::snapshot::SNAPSHOT_CHUNK_BYTES_MAX;
use crate::types::Types;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests of one stream that may wait for the group. A correct peer has fewer in flight.
const STREAM_REQUESTS_MAX: usize = 64;

/// Streams per connection and group. A correct peer has one, and briefly also the previous one.
const STREAMS_PER_GROUP_MAX: usize = 8;

/// Longest wait for a group to handle a call. The peer has given up by then, and a hung group must not use up
/// the permits that the other groups need.
const RAFT_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Node calls up to this size start in arrival order. Decoding a larger one would block the connection.
const ORDERED_CALL_BYTES_MAX: usize = 64 << 10;

/// Why an incoming connection ended.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("handshake timed out after {} s", HANDSHAKE_TIMEOUT.as_secs())]
    HandshakeTimeout,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error("it sent more outstanding requests than allowed")]
    Flood,
    #[error("it opened more than {STREAMS_PER_GROUP_MAX} streams for group {0}")]
    Streams(PartitionId),
    #[error("it does not read its responses")]
    Unread,
    #[error("it sent a frame that only a server sends")]
    WrongSide,
    #[error("its node has made a newer one")]
    Replaced,
}

impl ServeError {
    /// The key by which log lines are rate-limited.
    fn kind(&self) -> &'static str {
        match self {
            Self::Handshake(HandshakeError::RefusedLocally(refused)) => refused.kind(),
            Self::Handshake(_) => "no handshake",
            Self::HandshakeTimeout => "silent",
            Self::Frame(_) => "frame",
            Self::Message(_) => "message",
            Self::Flood => "flood",
            Self::Streams(_) => "streams",
            Self::Unread => "unread",
            Self::WrongSide => "wrong side",
            Self::Replaced => "replaced",
        }
    }
}

/// Serves one connection until it ends. `handshake_permit` is released when the handshake is over.
pub(super) async fn serve(
    inner: Arc<Inner>,
    stream: PeerStream,
    address: String,
    handshake_permit: OwnedSemaphorePermit,
) {
    let admitted = match timeout(HANDSHAKE_TIMEOUT, inner.admit(stream)).await {
        Ok(admitted) => admitted.map_err(ServeError::from),
        Err(_) => Err(ServeError::HandshakeTimeout),
    };
    drop(handshake_permit);
    let (stream, hello, limiter) = match admitted {
        Ok(admitted) => admitted,
        Err(ServeError::Handshake(error)) if is_greeting(&error) => return,
        Err(error) => {
            inner.log_rejection(&address, error.kind(), &error.to_string());
            return;
        }
    };
    let Hello {
        class, from, offer, ..
    } = hello;
    let node = from.node();
    let mut connected = inner.connected(&from, class);
    inner.retry_now(node);
    let dismissed = async {
        Some(tokio::select! {
            refused = inner.incompatible_with(&from, offer) => HandshakeError::RefusedLocally(refused).into(),
            refused = inner.until_fenced(from.raft_id) => HandshakeError::RefusedLocally(refused).into(),
            () = connected.replaced() => ServeError::Replaced,
            () = inner.superseded(&from) => ServeError::Replaced,
            () = inner.stopping.cancelled() => return None,
        })
    };
    let error = tokio::select! {
        error = serve_requests(Arc::clone(&inner), node, limiter, class.body_bytes_max(), stream) => Some(error),
        error = rare_event(dismissed) => error,
    };
    let Some(error) = error else { return };
    match error {
        ServeError::Frame(FrameError::Ended | FrameError::Io(_)) | ServeError::Replaced => {
            tracing::debug!(node, ?class, %error, "connection from peer ended");
        }
        error => {
            if let Some(left_out) = inner.should_log(&format!("node {node}"), error.kind()) {
                tracing::warn!(node, ?class, %address, %error, left_out, "connection from peer closed: it broke the protocol");
            }
        }
    }
}

/// Reads requests and writes responses until either fails.
async fn serve_requests(
    inner: Arc<Inner>,
    node: u16,
    limiter: Arc<Limiter>,
    max: usize,
    stream: PeerStream,
) -> ServeError {
    let PeerStream {
        mut input,
        mut output,
    } = stream;
    let (frames, to_write) = mpsc::unbounded_channel();
    let unread = Arc::new(Notify::new());
    let connection = Connection {
        inner,
        node,
        limiter,
        responder: Responder {
            frames,
            unread: Arc::clone(&unread),
        },
        body_bytes_max: max,
        streams: BTreeMap::new(),
    };
    tokio::select! {
        error = connection.read(&mut input) => error,
        written = write_frames(to_write, &mut output, max) => {
            written.err().unwrap_or(FrameError::Ended).into()
        }
        () = rare_event(unread.notified()) => ServeError::Unread,
    }
}

/// Queues responses for writing. Each keeps its permit until it is written.
#[derive(Clone)]
struct Responder {
    frames: mpsc::UnboundedSender<(Frame, Option<Permit>)>,
    /// Closes the connection when the peer leaves too many responses unread.
    unread: Arc<Notify>,
}

impl FrameGuard for Option<Permit> {}

impl Responder {
    fn send(&self, frame: Frame, permit: Option<Permit>) {
        // The connection may have ended meanwhile.
        let _ = self.frames.send((frame, permit));
    }

    /// Queues the response to a call, and charges its size to the permit.
    fn respond(&self, frame: Frame, mut permit: Permit) {
        match permit.complete(frame.body_bytes()) {
            Ok(()) => self.send(frame, Some(permit)),
            Err(_) => self.unread.notify_one(),
        }
    }
}

/// A stream of appends that the peer has opened. Dropping it aborts its task.
struct Stream {
    requests: mpsc::Sender<(AppendEntriesRequest<Types>, Permit)>,
    task: AbortHandle,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The reading side of an incoming connection from `node`.
struct Connection {
    inner: Arc<Inner>,
    node: u16,
    limiter: Arc<Limiter>,
    responder: Responder,
    body_bytes_max: usize,
    /// By group and stream number.
    streams: BTreeMap<(PartitionId, u64), Stream>,
}

impl Connection {
    async fn read<R: tokio::io::AsyncRead + Unpin>(mut self, input: &mut R) -> ServeError {
        loop {
            let result = match read_frame(input, self.body_bytes_max).await {
                Ok(frame) => self.dispatch(frame).await,
                Err(error) => Err(error.into()),
            };
            if let Err(error) = result {
                return error;
            }
        }
    }

    async fn dispatch(&mut self, frame: Received) -> Result<(), ServeError> {
        match frame.kind {
            Kind::Call => self.call(frame).await,
            Kind::Item => self.item(frame).await,
            Kind::End => {
                self.streams.remove(&(frame.partition, frame.number));
                Ok(())
            }
            Kind::Hello | Kind::Response | Kind::Failure | Kind::ItemResponse => Err(ServeError::WrongSide),
        }
    }

    /// Starts a call, once the limiter allows it.
    async fn call(&mut self, mut frame: Received) -> Result<(), ServeError> {
        let request_bytes = frame.body.len();
        let verb = Verb::take(&mut frame.body)?;
        let response_bytes = match verb {
            Verb::SnapshotChunk => SNAPSHOT_CHUNK_BYTES_MAX as usize,
            _ => RESPONSE_BYTES_GUESS,
        };
        let permit = self.limiter.call(request_bytes, response_bytes).await;
        let (inner, responder, node) = (Arc::clone(&self.inner), self.responder.clone(), self.node);
        let max = self.body_bytes_max;
        let mut call = Box::pin(async move {
            let Received {
                partition,
                number,
                body,
                ..
            } = frame;
            let (kind, body) = match handle_call(&inner, node, partition, verb, body).await {
                Ok(body) => (Kind::Response, body),
                Err(reason) => (Kind::Failure, vec![reason.into()]),
            };
            let frame = Frame {
                kind,
                partition,
                number,
                body,
            };
            let bytes = frame.body_bytes();
            if bytes <= max {
                responder.respond(frame, permit);
            } else if let Some(left_out) = inner.should_log(&format!("node {node}"), "large response") {
                // The call is left to time out. A failure would tell the caller that it had no effect.
                tracing::warn!(
                    node,
                    bytes,
                    max,
                    left_out,
                    "response to a peer is too large to send"
                );
            }
        });
        // Tasks start in any order. Polling once here keeps arrival order, so that a forwarded pop
        // is queued after the acks that were sent before it.
        let is_ordered = verb == Verb::Node && request_bytes <= ORDERED_CALL_BYTES_MAX;
        let is_immediate = matches!(verb, Verb::Keepalive | Verb::Confirm);
        if !(is_ordered || is_immediate) || call.as_mut().now_or_never().is_none() {
            tokio::spawn(call);
        }
        Ok(())
    }

    /// Passes an append to its stream. The first one opens the stream.
    async fn item(&mut self, frame: Received) -> Result<(), ServeError> {
        let Received {
            partition,
            number,
            body,
            ..
        } = frame;
        let permit = self.limiter.item(body.len()).await;
        let request = message::decode_append(body)?;
        let key = (partition, number);
        if !self.streams.contains_key(&key) {
            let Some(LocalReplica { raft, .. }) = self.inner.group(partition) else {
                let reason = Bytes::from(group_not_open(partition));
                let failure = Frame::new(Kind::Failure, partition, number, reason);
                self.responder.send(failure, Some(permit));
                return Ok(());
            };
            let of_group = (partition, 0)..=(partition, u64::MAX);
            if self.streams.range(of_group).count() >= STREAMS_PER_GROUP_MAX {
                return Err(ServeError::Streams(partition));
            }
            self.streams.insert(key, self.open(raft, partition, number));
        }
        match self.streams[&key].requests.try_send((request, permit)) {
            // A closed stream has already reported its failure, so its remaining requests are dropped.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ServeError::Flood),
        }
    }

    fn open(&self, raft: Raft, partition: PartitionId, number: u64) -> Stream {
        let (sender, requests) = mpsc::channel(STREAM_REQUESTS_MAX);
        let task = tokio::spawn(append(raft, partition, number, requests, self.responder.clone()));
        Stream {
            requests: sender,
            task: task.abort_handle(),
        }
    }
}

fn group_not_open(partition: PartitionId) -> String {
    format!("group {partition} is not open here")
}

/// Passes a stream's appends to the group, and responds in the same order.
async fn append(
    raft: Raft,
    partition: PartitionId,
    number: u64,
    requests: mpsc::Receiver<(AppendEntriesRequest<Types>, Permit)>,
    responder: Responder,
) {
    // The permits of the requests in progress, oldest first.
    let (permits, mut in_progress) = mpsc::unbounded_channel();
    let requests = futures_util::stream::unfold((requests, permits), |(mut requests, permits)| async {
        let (request, permit) = requests.recv().await?;
        // This fails only if the enclosing task is ending.
        let _ = permits.send(permit);
        Some((request, (requests, permits)))
    });
    let mut results = pin!(raft.stream_append(requests));
    while let Some(result) = results.next().await {
        let (kind, body) = match result {
            Ok(appended) => (Kind::ItemResponse, message::encode_appended(&appended)),
            Err(fatal) => (Kind::Failure, Bytes::from(fatal.to_string())),
        };
        let permit = in_progress.try_recv().ok();
        responder.send(Frame::new(kind, partition, number, body), permit);
    }
}

async fn handle_call(
    inner: &Inner,
    node: u16,
    partition: PartitionId,
    verb: Verb,
    body: Bytes,
) -> Result<Vec<Bytes>, String> {
    if verb == Verb::Node {
        return offload_future(body.len(), inner.service.call(node, body).as_mut()).await;
    }
    if verb == Verb::Keepalive {
        return Ok(vec![super::keepalive::respond(inner, node, &body)]);
    }
    if verb == Verb::Confirm {
        return Ok(vec![super::confirm::respond(inner, &body)]);
    }
    let replica = inner.group(partition).ok_or_else(|| group_not_open(partition))?;
    // Both calls are boxed, so that the task of a forwarded request stays small.
    if verb.is_snapshot() {
        return Box::pin(snapshot(&replica, node, verb, body)).await;
    }
    let response = timeout(RAFT_CALL_TIMEOUT, Box::pin(raft_call(&replica, verb, body))).await;
    response.unwrap_or_else(|_| {
        let seconds = RAFT_CALL_TIMEOUT.as_secs();
        Err(format!("group {partition} has not responded for {seconds} s"))
    })
}

/// Handles a vote, pre-vote, heartbeat or leadership transfer.
async fn raft_call(replica: &LocalReplica, verb: Verb, body: Bytes) -> Result<Vec<Bytes>, String> {
    let LocalReplica { raft, timers, .. } = replica;
    let malformed = |error: MessageError| error.to_string();
    let response = match verb {
        Verb::Vote | Verb::PreVote => {
            let mut request = message::decode_vote(&body).map_err(malformed)?;
            let is_pre_vote = verb == Verb::PreVote;
            let voted = match timers.apply_lease(raft, &mut request, is_pre_vote).await {
                Err(fatal) => return Err(fatal.to_string()),
                Ok(Some(response)) => Ok(response),
                Ok(None) if is_pre_vote => raft.pre_vote(request).await,
                Ok(None) => raft.vote(request).await.inspect(|voted| {
                    if voted.vote_granted {
                        timers.expect_leader();
                    }
                }),
            };
            voted.map(|voted| message::encode_vote_response(&voted))
        }
        Verb::Append => {
            let request = message::decode_append(body).map_err(malformed)?;
            raft.append_entries(request)
                .await
                .map(|response| message::encode_append_response(&response))
        }
        Verb::TransferLeader => {
            let request = message::decode_transfer(&body).map_err(malformed)?;
            if !timers.may_campaign(raft).await {
                return Err("this replica is still catching up".to_owned());
            }
            timers.expect_leader();
            let result = raft.handle_transfer_leader(request).await;
            return match result {
                Ok(Ok(())) => Ok(Vec::new()),
                Ok(Err(refusal)) => Err(refusal.to_string()),
                Err(fatal) => Err(fatal.to_string()),
            };
        }
        Verb::Node
        | Verb::Keepalive
        | Verb::Confirm
        | Verb::SnapshotOffer
        | Verb::SnapshotState
        | Verb::SnapshotChunk => {
            unreachable!("answered above")
        }
    };
    response.map(|body| vec![body]).map_err(|error| error.to_string())
}

/// Handles a snapshot offer, a status query or a request for a chunk.
async fn snapshot(replica: &LocalReplica, node: u16, verb: Verb, body: Bytes) -> Result<Vec<Bytes>, String> {
    let malformed = |error: MessageError| error.to_string();
    let Some(receiver) = &replica.receiver else {
        return Err("this replica takes and sends no snapshots".to_owned());
    };
    let status = match verb {
        Verb::SnapshotChunk => {
            let part = message::decode_snapshot_part(&body).map_err(malformed)?;
            return receiver.read(part).await.map(|chunk| vec![chunk]);
        }
        Verb::SnapshotState => {
            let (vote, index, id) = message::decode_snapshot_query(&body).map_err(malformed)?;
            receiver.status_of(&replica.raft, &vote, index, id)
        }
        _ => {
            let (vote, offer) = message::decode_snapshot_offer(body).map_err(malformed)?;
            let leader = crate::node_number(vote.leader_id.node_id);
            if leader != node {
                return Err(format!(
                    "node {node} offers a snapshot in the name of node {leader}"
                ));
            }
            receiver.on_offer(&replica.raft, vote, offer)
        }
    };
    Ok(vec![message::encode_snapshot_status(&status)])
}

#[cfg(test)]
mod tests;
