//! Requests with their types erased, so that routing and fencing are compiled once rather than once per verb.
//!
//! Only a verb's body, its encoding and its decoding are generic.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;

use super::AtLeader;
use super::wire::{self, WireError};
use crate::api::RequestError;

/// A verb's body, which stores its response if it succeeds. It does nothing until it is polled.
type Body<'a> = BoxFuture<'a, Result<(), RequestError>>;

/// A request of this node. It can be attempted several times, and stores its own response.
pub(super) trait Call: Send {
    fn writes(&self) -> bool;
    fn is_repeatable(&self) -> bool;
    fn body(&mut self, group: PartitionId) -> Body<'_>;
    fn encode(&self, group: PartitionId, routed_by: u16) -> Vec<Bytes>;
    fn decode(&mut self, response: Bytes) -> Result<Result<(), RequestError>, WireError>;
}

/// A request that a peer forwarded. It runs once, so it is not cloned.
pub(crate) trait PeerCall: Send {
    fn writes(&self) -> bool;
    /// Decodes the request, and returns its body.
    fn body(&mut self, group: PartitionId, request: Bytes) -> Result<Body<'_>, WireError>;
    fn encode_answer(&mut self, outcome: Result<(), RequestError>) -> Vec<Bytes>;
}

pub(super) struct TypedCall<'a, H, R: AtLeader<H>> {
    request: R,
    handler: Handler<'a, H, R>,
}

/// The host that a verb runs against, and the place for its response.
pub(crate) struct Handler<'a, H, R: AtLeader<H>> {
    host: &'a H,
    answer: Option<R::Answer>,
}

impl<'a, H: Sync, R: AtLeader<H>> Handler<'a, H, R> {
    pub(crate) fn new(host: &'a H) -> Self {
        Self { host, answer: None }
    }

    /// Never inlined, so that other crates link to this instance instead of compiling the verb's body again.
    #[inline(never)]
    fn run(&mut self, group: PartitionId, request: R) -> Body<'_> {
        // An attempt that the fence rejected afterwards has left its response here.
        self.answer = None;
        Box::pin(async move {
            self.answer = Some(request.run(self.host, group).await?);
            Ok(())
        })
    }

    fn take_answer(&mut self) -> R::Answer {
        self.answer.take().expect("a successful call stores its response")
    }
}

impl<'a, H: Sync, R: AtLeader<H>> TypedCall<'a, H, R> {
    pub(super) fn new(host: &'a H, request: R) -> Self {
        let handler = Handler::new(host);
        Self { request, handler }
    }

    /// The response. Call this only after an attempt has succeeded.
    pub(super) fn take_answer(&mut self) -> R::Answer {
        self.handler.take_answer()
    }
}

impl<H: Sync, R: AtLeader<H>> Call for TypedCall<'_, H, R> {
    fn writes(&self) -> bool {
        R::WRITES
    }

    fn is_repeatable(&self) -> bool {
        R::REPEATABLE
    }

    fn body(&mut self, group: PartitionId) -> Body<'_> {
        self.handler.run(group, self.request.clone())
    }

    fn encode(&self, group: PartitionId, routed_by: u16) -> Vec<Bytes> {
        wire::encode_routed(group, routed_by, self.request.clone())
    }

    fn decode(&mut self, response: Bytes) -> Result<Result<(), RequestError>, WireError> {
        Ok(wire::decode_answer::<R, H>(response)?.map(|answer| self.handler.answer = Some(answer)))
    }
}

impl<H: Sync, R: AtLeader<H>> PeerCall for Handler<'_, H, R> {
    fn writes(&self) -> bool {
        R::WRITES
    }

    fn body(&mut self, group: PartitionId, request: Bytes) -> Result<Body<'_>, WireError> {
        Ok(self.run(group, wire::decode_request::<R, H>(request)?))
    }

    fn encode_answer(&mut self, outcome: Result<(), RequestError>) -> Vec<Bytes> {
        wire::encode_answer::<R, H>(outcome.map(|()| self.take_answer()))
    }
}

/// Runs a peer's request. It is not forwarded again: a node that does not lead rejects it, and the gateway
/// looks for the leader again.
pub(crate) async fn serve(
    replicas: &Replicas,
    mut call: Box<dyn PeerCall + '_>,
    message: Bytes,
) -> Result<Vec<Bytes>, String> {
    let (_, group, routed_by, request) = wire::open_request(message).map_err(|error| error.to_string())?;
    let writes = call.writes();
    let body = call.body(group, request).map_err(|error| error.to_string())?;
    if !replicas.leads(group) {
        return Err(format!("this node does not lead partition {group}"));
    }
    let outcome = replicas.fenced(group, routed_by, writes, || body).await;
    Ok(call.encode_answer(outcome))
}
