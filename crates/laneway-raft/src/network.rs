//! Implements openraft's network traits on top of [`Peers`].
//!
//! openraft gets a [`PeerLink`] from [`PeerNetwork`] for each peer and purpose, and sends every RPC through
//! one. On a node without peers, every RPC fails with `Unreachable`.

mod cadence;
mod pacing;
mod pipeline;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use laneway_core::ids::PartitionId;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};

pub(crate) use self::cadence::Cadence;
pub(crate) use self::pacing::Pacing;
use self::pipeline::Pipeline;
use crate::fsm::CheckpointName;
use crate::peer::{self, PeerCallError, Peers, Verb, decode_append_response, decode_vote_response};
use crate::snapshot::SnapshotStore;
use crate::timers::Timers;
use crate::types::{LeaderId, Membership, Types, Vote};

type Request = AppendEntriesRequest<Types>;
/// One request, then the stream `S`.
type Prefixed<S> = stream::Chain<stream::Iter<std::array::IntoIter<Request, 1>>, S>;
type Failure = RPCError<Types>;
type Voted = Result<VoteResponse<Types>, Failure>;
type Appended = Result<AppendResult<Types>, Failure>;

/// Creates the links of one group.
pub(crate) struct PeerNetwork {
    pub(crate) partition: PartitionId,
    pub(crate) peers: Option<Peers>,
    pub(crate) snapshots: Option<Arc<dyn SnapshotStore>>,
    pub(crate) timers: Arc<Timers>,
}

impl RaftNetworkFactory<Types> for PeerNetwork {
    type Network = PeerLink;

    async fn new_client(&mut self, peer: u64, _node: &()) -> PeerLink {
        PeerLink {
            partition: self.partition,
            peer,
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            timers: Arc::clone(&self.timers),
        }
    }
}

/// One group's RPC client for one peer.
#[derive(Clone)]
pub(crate) struct PeerLink {
    pub(crate) partition: PartitionId,
    pub(crate) peer: u64,
    peers: Option<Peers>,
    pub(crate) snapshots: Option<Arc<dyn SnapshotStore>>,
    timers: Arc<Timers>,
}

/// openraft backs off after `Unreachable`, and retries sooner after a `NetworkError`.
fn failure(error: PeerCallError) -> Failure {
    match error {
        PeerCallError::NotConnected { .. } | PeerCallError::Refused { .. } => Unreachable::new(&error).into(),
        PeerCallError::NoAnswer { .. } => NetworkError::new(&error).into(),
    }
}

impl PeerLink {
    /// [`Peers::should_log`] for this group and peer.
    pub(crate) fn should_log(&self, kind: &'static str) -> Option<u64> {
        let subject = format!("partition {} to {}", self.partition, self.peer);
        self.peers.as_ref()?.should_log(&subject, kind)
    }

    pub(crate) fn peers(&self) -> Result<&Peers, PeerCallError> {
        self.peers.as_ref().ok_or_else(|| PeerCallError::NotConnected {
            node: crate::node_number(self.peer),
            reason: "this node has no peers".to_owned(),
        })
    }

    async fn call(&self, within: Duration, verb: Verb, body: Vec<Bytes>) -> Result<Bytes, Failure> {
        let peers = self.peers().map_err(failure)?;
        let call = peers.call_raft(self.peer, self.partition, within, verb, body);
        call.await.map_err(failure)
    }

    async fn request_vote(&self, verb: Verb, request: VoteRequest<Types>, option: RPCOption) -> Voted {
        let body = vec![peer::encode_vote(&request)];
        let reply = self.call(option.hard_ttl(), verb, body).await?;
        decode_vote_response(&reply).map_err(|error| self.malformed(&error))
    }

    fn malformed(&self, reason: &impl Display) -> Failure {
        let error = format!("the response of peer {:#018x} is malformed: {reason}", self.peer);
        NetworkError::new(&io::Error::other(error)).into()
    }

    /// A follower can apply an entry before this leader does. A read here must not miss it after that.
    fn encode_append(&self, request: Request) -> Vec<Bytes> {
        self.timers.hard_state.record_commit(request.leader_commit);
        peer::encode_append(request)
    }

    /// Sends an append without entries: a heartbeat, or the probe that starts a replication stream.
    async fn append_empty(&self, request: AppendEntriesRequest<Types>, within: Duration) -> Appended {
        let (term, prev) = (request.vote.leader_id.term, request.prev_log_id);
        let body = self.encode_append(request);
        // openraft sends no further heartbeat until this returns, however long that takes. So repeat this
        // one, lest a follower on a slow link start an election, and give up after `within`.
        let mut calls = FuturesUnordered::new();
        let reply = loop {
            if self.timers.is_yielding() {
                return Err(Unreachable::new(&io::Error::other("this leader yields")).into());
            }
            calls.push(self.call(within, Verb::Append, body.clone()));
            if let Ok(Some(reply)) = tokio::time::timeout(self.timers.heartbeat(), calls.next()).await {
                break reply?;
            }
        };
        let response = decode_append_response(&reply, prev).map_err(|error| self.malformed(&error))?;
        self.record_response(term, &response);
        Ok(response)
    }

    /// Records the peer's match index, and detects a peer that has lost entries which it had acknowledged.
    fn record_response(&self, term: u64, appended: &AppendResult<Types>) {
        let Some(peers) = &self.peers else { return };
        match appended {
            Ok(Some(last)) => {
                peers.matched(self.partition, self.peer, term, last.index);
                self.timers.pacing.record_match(self.peer, *last);
            }
            Err(AppendError::Conflict { log_id, .. }) => {
                peers.conflict(self.partition, self.peer, term, log_id.index);
            }
            Ok(None) | Err(AppendError::HigherVote(_)) => {}
        }
    }

    /// Opens a stream for `first` and all that follows.
    fn pipeline<S>(&self, first: Request, rest: S) -> Result<Box<Pipeline<Prefixed<S>>>, Failure>
    where
        S: Stream<Item = Request> + Unpin,
    {
        let (stream, responses) = self
            .peers()
            .and_then(|peers| peers.open(self.peer, self.partition))
            .inspect_err(|_| self.timers.record_replication(self.peer, false))
            .map_err(failure)?;
        let term = first.vote.leader_id.term;
        let requests = stream::iter([first]).chain(rest);
        let pipeline = Pipeline::new(self.clone(), term, requests, stream, responses);
        Ok(Box::new(pipeline))
    }
}

/// The stages of the response stream that [`PeerLink::stream_append`] returns, in order.
enum Appends<S> {
    /// The response to a first request without entries, and the remaining requests.
    First(AppendResult<Types>, S),
    /// No pipeline is open yet. A heartbeat has no further request, and so never opens one.
    Requests(S),
    Pipeline(Box<Pipeline<Prefixed<S>>>),
}

impl RaftNetworkV2<Types> for PeerLink {
    type SnapshotData = CheckpointName;

    async fn append_entries(&mut self, request: AppendEntriesRequest<Types>, option: RPCOption) -> Appended {
        self.append_empty(request, option.hard_ttl()).await
    }

    /// A first request without entries goes alone over the control connection. The rest are pipelined over
    /// the entries connection, only after its response, so the order is kept.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, Failure>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed());
            };
            let start = if first.entries.is_empty() {
                let response = self.append_empty(first, option.hard_ttl()).await?;
                Appends::First(response, input)
            } else {
                Appends::Pipeline(self.pipeline(first, input)?)
            };
            let link = &*self;
            let appends = stream::unfold(Some(start), move |state| async move {
                let mut pipeline = match state? {
                    Appends::First(response, input) => {
                        let rest = response.is_ok().then_some(Appends::Requests(input));
                        return Some((Ok(response), rest));
                    }
                    Appends::Requests(mut input) => match link.pipeline(input.next().await?, input) {
                        Ok(pipeline) => pipeline,
                        Err(error) => return Some((Err(error), None)),
                    },
                    Appends::Pipeline(pipeline) => pipeline,
                };
                Some((pipeline.next().await?, Some(Appends::Pipeline(pipeline))))
            });
            Ok(appends.boxed())
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Voted {
        self.request_vote(Verb::Vote, request, option).await
    }

    // openraft's default implementation would grant every pre-vote.
    async fn pre_vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Voted {
        self.request_vote(Verb::PreVote, request, option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, Failure> {
        self.timers.record_transfer(*request.from_leader());
        let body = vec![peer::encode_transfer(&request)];
        self.call(option.hard_ttl(), Verb::TransferLeader, body).await?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::Snapshot<LeaderId, Membership, CheckpointName>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.timers.record_replication(self.peer, true);
        self.send_snapshot(vote, snapshot.snapshot, cancel).await
    }
}
