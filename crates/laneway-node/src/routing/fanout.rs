//! Sends the reads of many partitions in one call to each node that leads some of them.
//!
//! Inside [`batched`], reads that start together share an *envelope*. Only the transport is shared: each read
//! is still routed, fenced, watched and retried by itself. A read that gets no response in the envelope,
//! because it is slow or large, is sent again alone.
//!
//! An envelope and its response are lists of `length u32 LE ‖ message`. An empty message is no response.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_raft::{PeerCallError, Peers};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::wire::WireError;
use super::{AtLeader, Route, RouteError, Router};

/// The first byte of an envelope.
pub(crate) const VERB: u8 = 92;

const READS_MAX: usize = 512;

/// A larger request travels alone.
const REQUEST_BYTES_MAX: usize = 32 << 10;

/// The limit on all responses in an envelope together.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// A leader responds with what it has once no further read has finished for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(100);

/// The longest that a finished read waits for others that keep finishing.
const HOLD_MAX: Duration = Duration::from_millis(400);

/// A read that waits for its envelope. Dropping `respond` makes it go alone.
struct Pending {
    request: Vec<Bytes>,
    respond: oneshot::Sender<Result<Bytes, PeerCallError>>,
}

/// The reads that are not sent yet, by node.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<BTreeMap<u16, Vec<Pending>>>>);

tokio::task_local! {
    static OUTBOX: Outbox;
}

type RoutedRead<'a, T> = (Route, BoxFuture<'a, Result<T, RouteError>>);

/// Runs `work`, whose concurrent reads share one call to each node. Writes and spawned tasks go alone.
///
/// Keep long polls out of it, because they would delay the other reads and then start again.
pub(crate) fn batched<F: Future>(work: F) -> impl Future<Output = F::Output> {
    OUTBOX.scope(Outbox::default(), work)
}

impl Router {
    /// [`Self::at_route_by`] for each route, [`batched`]. It is for callers that take results as they come.
    pub(crate) fn at_routes<R: AtLeader>(
        &self,
        leader_by: Instant,
        routes: impl IntoIterator<Item = Route>,
        request: R,
    ) -> Vec<RoutedRead<'_, R::Answer>> {
        let outbox = Outbox::default();
        let read = |route| {
            let read = self.at_route_by(leader_by, route, request.clone());
            (route, OUTBOX.scope(outbox.clone(), read).boxed())
        };
        routes.into_iter().map(read).collect()
    }
}

impl Outbox {
    /// The outbox for a read of the current task, unless the read must go alone.
    pub(super) fn for_read(request: &[Bytes]) -> Option<Self> {
        let outbox = OUTBOX.try_with(Self::clone).ok()?;
        (length(request) <= REQUEST_BYTES_MAX).then_some(outbox)
    }

    /// Like [`Peers::call`], for a read.
    pub(super) async fn call(
        self,
        peers: &Peers,
        node: u16,
        within: Duration,
        request: Vec<Bytes>,
    ) -> Result<Bytes, PeerCallError> {
        let started = Instant::now();
        let (respond, response) = oneshot::channel();
        self.0.lock().entry(node).or_default().push(Pending {
            request: request.clone(),
            respond,
        });
        // The task's other reads join meanwhile. The first one to resume sends them all.
        tokio::task::yield_now().await;
        self.flush(peers, node, within);
        match response.await {
            Ok(response) => response,
            Err(_) => {
                let left = within.saturating_sub(started.elapsed());
                peers.call(node, left, request).await
            }
        }
    }

    fn flush(&self, peers: &Peers, node: u16, within: Duration) {
        let mut pending = self.0.lock().remove(&node).unwrap_or_default();
        while pending.len() > 1 {
            let reads = pending.split_off(pending.len().saturating_sub(READS_MAX));
            // In a task of its own, because any of the reads may be cancelled.
            tokio::spawn(send(peers.clone(), node, within, reads));
        }
    }
}

async fn send(peers: Peers, node: u16, within: Duration, reads: Vec<Pending>) {
    let requests = pack(reads.iter().map(|read| &read.request));
    let envelope = vec![Bytes::from_static(&[VERB]), requests];
    match peers.call(node, within, envelope).await.map(unpack) {
        Ok(Ok(responses)) if responses.len() == reads.len() => {
            for (read, response) in reads.into_iter().zip(responses) {
                if !response.is_empty() {
                    drop(read.respond.send(Ok(response)));
                }
            }
        }
        Ok(_) => tracing::error!(node, "a peer's response is malformed"),
        // The peer may still accept the smaller calls.
        Err(PeerCallError::Refused { .. }) => {}
        Err(error) => {
            for read in reads {
                drop(read.respond.send(Err(error.clone())));
            }
        }
    }
}

/// Runs the reads of an envelope at once, so that they also share their quorum's confirmation. `start`
/// returns `None` for a request that is no read.
pub(crate) async fn serve<F: Future<Output = Result<Vec<Bytes>, String>>>(
    envelope: Bytes,
    start: impl Fn(Bytes) -> Option<F>,
) -> Result<Vec<Bytes>, String> {
    let requests = unpack(envelope).map_err(|error| error.to_string())?;
    let mut responses = vec![Vec::new(); requests.len()];
    let mut reads = FuturesUnordered::new();
    for (at, request) in requests.into_iter().enumerate() {
        let read = start(request).ok_or("an envelope may hold only reads")?;
        reads.push(read.map(move |response| (at, response.unwrap_or_default())));
    }
    let mut finished = reads.next().await;
    let hold_until = Instant::now() + HOLD_MAX;
    let mut bytes = 0;
    while let Some((at, response)) = finished {
        bytes += length(&response);
        if bytes > RESPONSE_BYTES_MAX {
            break;
        }
        responses[at] = response;
        let deadline = hold_until.min(Instant::now() + PROGRESS_TIMEOUT);
        finished = timeout_at(deadline, reads.next()).await.unwrap_or(None);
    }
    Ok(vec![pack(&responses)])
}

fn length(message: &[Bytes]) -> usize {
    message.iter().map(Bytes::len).sum()
}

fn pack<'a>(messages: impl IntoIterator<Item = &'a Vec<Bytes>>) -> Bytes {
    let mut packed = Vec::new();
    for message in messages {
        packed.put_u32_le(u32::try_from(length(message)).expect("its size is limited"));
        message.iter().for_each(|piece| packed.extend_from_slice(piece));
    }
    packed.into()
}

fn unpack(mut packed: Bytes) -> Result<Vec<Bytes>, WireError> {
    let mut messages = Vec::new();
    while !packed.is_empty() {
        let bytes = packed.try_get_u32_le().map_err(|_| WireError::Short)? as usize;
        if bytes > packed.len() || messages.len() == READS_MAX {
            return Err(WireError::Payload);
        }
        messages.push(packed.split_to(bytes));
    }
    Ok(messages)
}
