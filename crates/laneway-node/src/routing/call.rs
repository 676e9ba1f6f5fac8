//! A request with its type erased, so that the routing loop is compiled once rather than once per verb.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;

use super::AtLeader;
use super::wire::{self, WireError};
use crate::api::RequestError;

/// A request that can be attempted several times and stores its own response.
pub(super) trait Call: Send {
    fn writes(&self) -> bool;
    fn run(&mut self, group: PartitionId) -> BoxFuture<'_, Result<(), RequestError>>;
    fn encode(&self, group: PartitionId) -> Vec<Bytes>;
    fn decode(&mut self, response: Bytes) -> Result<Result<(), RequestError>, WireError>;
}

pub(super) struct TypedCall<'a, H, R: AtLeader<H>> {
    host: &'a H,
    replicas: &'a Replicas,
    /// The version of the slot table that chose the partition: see [`Replicas::fenced`].
    pub(super) routed_by: u16,
    request: R,
    answer: Option<R::Answer>,
}

impl<'a, H, R: AtLeader<H>> TypedCall<'a, H, R> {
    pub(super) fn new(host: &'a H, replicas: &'a Replicas, routed_by: u16, request: R) -> Self {
        Self {
            host,
            replicas,
            routed_by,
            request,
            answer: None,
        }
    }

    /// The response. Call this only after an attempt has succeeded.
    pub(super) fn into_answer(self) -> R::Answer {
        self.answer.expect("a successful call stores its response")
    }
}

impl<H: Sync, R: AtLeader<H>> Call for TypedCall<'_, H, R> {
    fn writes(&self) -> bool {
        R::WRITES
    }

    fn run(&mut self, group: PartitionId) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let run = || self.request.clone().run(self.host, group);
            self.answer = Some(
                self.replicas
                    .fenced(group, self.routed_by, R::WRITES, run)
                    .await?,
            );
            Ok(())
        })
    }

    fn encode(&self, group: PartitionId) -> Vec<Bytes> {
        wire::encode_routed(group, self.routed_by, self.request.clone())
    }

    fn decode(&mut self, response: Bytes) -> Result<Result<(), RequestError>, WireError> {
        Ok(wire::decode_answer::<R, H>(response)?.map(|answer| self.answer = Some(answer)))
    }
}
