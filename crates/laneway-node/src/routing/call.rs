//! Requests with their types erased, so that routing and fencing are compiled once rather than once per verb.
//!
//! Only a verb's body, its encoding and its decoding are generic.

use std::any::Any;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use laneway_storage::codec::DecodeError;

use super::wire::{self, WireError};
use super::{AtLeader, Router, Target};
use crate::api::RequestError;

/// A verb's body, which stores its response if it succeeds. It does nothing until it is polled.
type Body<'a> = BoxFuture<'a, Result<(), RequestError>>;

/// A verb's response with its type erased.
pub(super) type AnyAnswer = Box<dyn Any + Send>;

type Upgrade = Box<dyn FnOnce(Bytes) -> Result<Result<AnyAnswer, RequestError>, WireError> + Send + Sync>;

pub(crate) fn downcast<T: 'static>(answer: AnyAnswer) -> T {
    *answer.downcast().expect("a verb has one type of response")
}

/// A request that is encoded for the previous release.
pub(crate) struct Downgraded {
    pub(crate) request: Vec<Bytes>,
    /// Decodes the response, and converts it to that of the original request.
    pub(crate) upgrade: Upgrade,
}

impl Downgraded {
    pub(crate) fn new<H: 'static, R: AtLeader<H>, T: Send + 'static>(
        target: Target,
        request: R,
        upgrade: fn(R::Answer) -> Result<T, DecodeError>,
    ) -> Self {
        Self {
            request: wire::encode_routed(target.partition(), target.version(), request),
            upgrade: Box::new(move |response| {
                Ok(match wire::decode_answer::<R, H>(response)? {
                    Ok(answer) => Ok(Box::new(upgrade(answer)?) as AnyAnswer),
                    Err(error) => Err(error),
                })
            }),
        }
    }
}

/// A request of this node. It can be attempted several times, and stores its own response.
pub(super) trait Call: Send {
    fn writes(&self) -> bool;
    fn is_repeatable(&self) -> bool;
    fn body(&mut self, group: PartitionId) -> Body<'_>;
    /// Encodes the request for a peer, in a cluster that has at least `level`.
    fn encode(&mut self, target: Target, level: FeatureLevel) -> Vec<Bytes>;
    /// Decodes the response to the latest encoding.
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
    /// Set if the latest encoding was downgraded.
    upgrade: Option<Upgrade>,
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
    pub(super) fn new(router: &Router, host: &'a H, request: R) -> Self {
        if R::DOWNGRADE.is_none() {
            router.debug_assert_level(R::NUMBER, R::LEVEL);
        }
        Self {
            request,
            handler: Handler::new(host),
            upgrade: None,
        }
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

    fn encode(&mut self, target: Target, level: FeatureLevel) -> Vec<Bytes> {
        self.upgrade = None;
        let Some(downgrade) = R::DOWNGRADE.filter(|_| level < R::LEVEL) else {
            return wire::encode_routed(target.partition(), target.version(), self.request.clone());
        };
        let Downgraded { request, upgrade } = downgrade(self.request.clone(), target);
        self.upgrade = Some(upgrade);
        request
    }

    fn decode(&mut self, response: Bytes) -> Result<Result<(), RequestError>, WireError> {
        let answer = match self.upgrade.take() {
            Some(upgrade) => upgrade(response)?.map(downcast),
            None => wire::decode_answer::<R, H>(response)?,
        };
        Ok(answer.map(|answer| self.handler.answer = Some(answer)))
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
