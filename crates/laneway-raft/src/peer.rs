//! Connections between the nodes of a cluster, shared by all Raft groups and the node's own RPCs.
//!
//! Each node dials three connections to every peer (control, entries and bulk), and redials when one ends.
//! Both sides identify themselves in a handshake, and both learn the reason for a rejection.
//!
//! Outgoing calls go through `book`, `link` and `client`, and incoming ones through `admission`, `limiter`
//! and `serve`. `frame`, `handshake` and `message` define the bytes.

mod admission;
mod book;
mod check;
mod client;
mod confirm;
mod connect;
mod fence;
mod foreign;
mod frame;
mod greeting;
mod handshake;
mod keepalive;
mod limiter;
mod link;
mod matched;
mod message;
mod moves;
mod offer;
mod serve;
mod transport;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_storage::LogLimit;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use admission::Caller;
pub use check::check_peer_bytes;
pub use foreign::ForeignCluster;
pub(crate) use frame::transfer_time;
pub use greeting::greet;
use handshake::Class;
pub use handshake::NodeIntroduction;
use link::Link;
use matched::Matched;
#[cfg(test)]
pub(crate) use message::encode_appended;
pub(crate) use message::{SnapshotStatus, Verb};
pub(crate) use message::{
    decode_append_response, decode_appended, decode_snapshot_status, decode_vote_response, encode_append,
    encode_snapshot_offer, encode_snapshot_part, encode_snapshot_query, encode_transfer, encode_vote,
};

pub(crate) use client::ClientStream;
pub use client::PeerCallError;
pub use offer::FeatureLevel;
use offer::Offer;
pub use transport::{PeerListener, PeerStream, PeerTransport, SecuredStream, TcpTransport};

use crate::group::Raft;
use crate::network::Cadence;
use crate::snapshot::Receiver;
use crate::timers::Timers;

type Response = Result<Bytes, PeerCallError>;

/// Bounds the memory that unauthenticated connections, such as those of a port scan, can take.
const HANDSHAKES_MAX: usize = 256;

/// The delay between the elections of a dead leader's followers, so that one wins before the next starts.
const ELECTION_STAGGER: Duration = Duration::from_millis(40);

/// Default of [`PeerOptions::takeover`].
pub const GENERATION_TAKEOVER: Duration = Duration::from_secs(10);

/// Options of [`Peers::start`].
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// The identity that this node sends in handshakes.
    pub introduction: NodeIntroduction,
    /// `host:port` of every other node by its number.
    pub addresses: BTreeMap<u16, String>,
    /// `host:port` to listen on.
    pub listen: String,
    /// How long a node's old data generation must have been disconnected before a new one is accepted.
    pub takeover: Duration,
}

/// The node's handler for the RPCs that are not Raft's.
pub trait PeerService: Send + Sync + 'static {
    /// Handles a call from `node`. An error means nothing was done, and becomes [`PeerCallError::Refused`].
    fn call(&self, node: u16, body: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>>;

    /// Reports that `raft_id` has lost entries that it had acknowledged: its data was rolled back and cannot
    /// be trusted. Must not block. Repeated, with a rate limit, for as long as that is observed.
    fn reverted(&self, raft_id: u64, reason: String);

    /// True while a restored node may still discard its data and cluster id. It rejects all peers meanwhile.
    fn is_undecided(&self) -> bool {
        false
    }
}

/// The state of the outgoing control connection to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// The peer's identity, while connected.
    pub peer: Option<NodeIntroduction>,
    /// Its address refuses connections, so the process is dead and not just slow.
    pub gone: bool,
    /// Why the peer rejects this node. The text is the peer's, so "this node" in it means the peer.
    pub refusal: Option<String>,
}

/// A replica on this node that is registered to receive calls from peers.
#[derive(Clone)]
struct LocalReplica {
    raft: Raft,
    /// `None` if it neither receives nor sends snapshots.
    receiver: Option<Arc<Receiver>>,
    timers: Arc<Timers>,
}

/// Connections to all peers. Cheap to clone; they close at [`Peers::shutdown`].
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    transport: Arc<dyn PeerTransport>,
    /// The protocol versions and feature levels that this node supports.
    offer: watch::Sender<Offer>,
    introduction: Mutex<NodeIntroduction>,
    takeover: Duration,
    window_bytes: u64,
    book: book::Book,
    moves: moves::Moves,
    fence: fence::Fence,
    /// Which process last connected under each node number.
    callers: Mutex<HashMap<u16, Caller>>,
    /// The current incoming connection of each node and class. Dropping the sender closes it.
    incoming: Mutex<HashMap<(u16, Class), oneshot::Sender<()>>>,
    groups: RwLock<HashMap<PartitionId, LocalReplica>>,
    service: Arc<dyn PeerService>,
    log_limit: LogLimit,
    matched: Matched,
    confirmations: confirm::Batches,
    cadence: Arc<Cadence>,
    stopping: Stopping,
    /// See [`Peers::failure`].
    failure: OnceLock<String>,
    /// See [`Peers::requests_sent`].
    requests: Arc<AtomicU64>,
}

impl Peers {
    /// Listens, and starts to connect to every peer in the background. [`Peers::view`] shows the progress.
    pub async fn start(
        transport: Arc<dyn PeerTransport>,
        options: PeerOptions,
        service: Arc<dyn PeerService>,
    ) -> io::Result<Self> {
        Self::start_with_levels(
            transport,
            options,
            service,
            FeatureLevel::FLOOR..=FeatureLevel::LATEST,
        )
        .await
    }

    /// As [`Peers::start`], offering only these feature levels.
    pub async fn start_with_levels(
        transport: Arc<dyn PeerTransport>,
        options: PeerOptions,
        service: Arc<dyn PeerService>,
        levels: RangeInclusive<FeatureLevel>,
    ) -> io::Result<Self> {
        Self::start_sized(transport, options, service, levels, u64::MAX).await
    }

    /// As [`Peers::start_with_levels`], and limits the requests of a connection to `window_bytes`.
    pub async fn start_sized(
        transport: Arc<dyn PeerTransport>,
        options: PeerOptions,
        service: Arc<dyn PeerService>,
        levels: RangeInclusive<FeatureLevel>,
        window_bytes: u64,
    ) -> io::Result<Self> {
        let listener = transport.listen(&options.listen).await?;
        let inner = Arc::new(Inner {
            transport,
            offer: watch::Sender::new(Offer::new(*levels.start(), *levels.end())),
            introduction: Mutex::new(options.introduction),
            takeover: options.takeover,
            window_bytes,
            book: book::Book::default(),
            moves: moves::Moves::default(),
            fence: fence::Fence::default(),
            callers: Mutex::default(),
            incoming: Mutex::default(),
            groups: RwLock::default(),
            service,
            log_limit: LogLimit::default(),
            matched: Matched::default(),
            confirmations: confirm::Batches::default(),
            cadence: Arc::default(),
            stopping: Stopping::default(),
            failure: OnceLock::new(),
            requests: Arc::default(),
        });
        inner.set_addresses(&options.addresses);
        inner.spawn_loop("peer listener", accept(Arc::clone(&inner), listener));
        inner.spawn_loop("peer keepalive", keepalive::run(Arc::clone(&inner)));
        Ok(Self { inner })
    }

    /// Why the connections can no longer be relied on, if one of their tasks has died. The node must stop.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.inner.failure.get().map(String::as_str)
    }

    /// The calls and appends that this node has sent to all its peers.
    pub fn requests_sent(&self) -> u64 {
        self.inner.requests.load(Ordering::Relaxed)
    }

    /// Numbers of all peers.
    pub fn nodes(&self) -> impl Iterator<Item = u16> + '_ {
        self.inner.book.nodes().into_iter()
    }

    /// Watches the state of the connection to `node`. `None` if it is not a peer.
    #[must_use]
    pub fn view(&self, node: u16) -> Option<watch::Receiver<PeerView>> {
        self.inner.book.view(node).map(|view| view.subscribe())
    }

    /// Whether this Raft id is rejected because another data generation of its node is connected, or was less
    /// than [`PeerOptions::takeover`] ago.
    #[must_use]
    pub fn keeps_out(&self, raft_id: u64) -> bool {
        self.inner.keeps_out(raft_id)
    }

    /// Sets the identity for future handshakes, and closes connections to nodes of other clusters.
    pub fn introduce_as(&self, introduction: NodeIntroduction) {
        *self.inner.introduction.lock() = introduction;
        // Each open connection checks its peer again when the offer changes.
        self.inner.offer.send_modify(|_| ());
    }

    /// Calls the [`PeerService`] of `node`. The error says whether the call may have run there. Cancel
    /// safety: a dropped call may still run.
    pub async fn call(&self, node: u16, within: Duration, body: Vec<Bytes>) -> Result<Bytes, PeerCallError> {
        self.call_service((node, Class::Bulk), within, body).await
    }

    /// Like [`Peers::call`], but over the control connection, so that a small call does not wait behind bulk.
    pub async fn call_small(
        &self,
        node: u16,
        within: Duration,
        body: Vec<Bytes>,
    ) -> Result<Bytes, PeerCallError> {
        self.call_service((node, Class::Control), within, body).await
    }

    async fn call_service(
        &self,
        to: (u16, Class),
        within: Duration,
        body: Vec<Bytes>,
    ) -> Result<Bytes, PeerCallError> {
        let body = Verb::Node.body(body);
        self.inner
            .call(to, None, PartitionId::CATALOG, within, body)
            .await
    }

    /// Records that a follower has acknowledged the log up to `index` in `term`.
    pub(crate) fn matched(&self, partition: PartitionId, raft_id: u64, term: u64, index: u64) {
        self.inner.matched.record(partition, raft_id, term, index);
    }

    /// A follower lacks the entry at `index`. Reports a rollback if it had acknowledged that entry in `term`.
    pub(crate) fn conflict(&self, partition: PartitionId, raft_id: u64, term: u64, index: u64) {
        let Some(confirmed) = self.inner.matched.lost_up_to(partition, raft_id, term, index) else {
            return;
        };
        let node = crate::node_number(raft_id);
        if let Some(left_out) = self.inner.should_log(&node.to_string(), "reverted") {
            tracing::error!(
                %partition, node, confirmed, lacks = index, left_out,
                "a node lacks log entries that it had confirmed: its data was rolled back"
            );
            let reason = format!(
                "partition {partition} had confirmed the log up to {confirmed} and lacks {index}: the data was rolled back"
            );
            self.inner.service.reverted(raft_id, reason);
        }
    }

    /// Rate-limits log lines by `subject` and `kind`. `Some(n)`: write this one; `n` were suppressed.
    pub(crate) fn should_log(&self, subject: &str, kind: &'static str) -> Option<u64> {
        self.inner.should_log(subject, kind)
    }

    /// Closes all connections and stops listening.
    pub fn shutdown(&self) {
        self.inner.stopping.stop();
    }

    /// Makes a Raft RPC, over the connection for its verb. Fails unless the peer has exactly this Raft id.
    pub(crate) async fn call_raft(
        &self,
        raft_id: u64,
        partition: PartitionId,
        within: Duration,
        verb: Verb,
        body: Vec<Bytes>,
    ) -> Result<Bytes, PeerCallError> {
        let class = if verb.is_snapshot() {
            Class::Bulk
        } else {
            Class::Control
        };
        let key = (crate::node_number(raft_id), class);
        let body = verb.body(body);
        self.inner.call(key, Some(raft_id), partition, within, body).await
    }

    pub(crate) fn cadence(&self) -> Arc<Cadence> {
        Arc::clone(&self.inner.cadence)
    }

    /// Opens an ordered stream of appends to the replica with this Raft id.
    pub(crate) fn open(
        &self,
        raft_id: u64,
        partition: PartitionId,
    ) -> Result<(ClientStream, mpsc::Receiver<Response>), PeerCallError> {
        let link = self.inner.link((crate::node_number(raft_id), Class::Entries))?;
        link.client(Some(raft_id))?.open(partition)
    }

    /// Lets peers reach this group until the registration is dropped.
    pub(crate) fn register(
        &self,
        partition: PartitionId,
        raft: Raft,
        receiver: Option<Receiver>,
        timers: Arc<Timers>,
    ) -> Registration {
        let mut groups = self.inner.groups.write();
        let receiver = receiver.map(Arc::new);
        groups.insert(
            partition,
            LocalReplica {
                raft,
                receiver,
                timers,
            },
        );
        Registration {
            peers: self.clone(),
            partition,
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("nodes", &self.nodes().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// Keeps a group reachable.
pub(crate) struct Registration {
    peers: Peers,
    partition: PartitionId,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let groups = &self.peers.inner.groups;
        let replica = groups.write().remove(&self.partition);
        if let Some(receiver) = replica.and_then(|replica| replica.receiver) {
            receiver.close();
        }
    }
}

impl Inner {
    /// Starts a task that must run until the shutdown. Any other end becomes [`Peers::failure`].
    fn spawn_loop(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        let (inner, stopping) = (Arc::clone(self), self.stopping.clone());
        let task = async move {
            task.await;
            let is_stopping = *stopping.0.borrow();
            is_stopping
                .then_some(())
                .ok_or_else(|| format!("the {name} ended"))
        };
        crate::supervise::spawn(name, task, move |reason| {
            tracing::error!(reason, "a task of the peer connections failed");
            inner.failure.get_or_init(|| reason);
        })
    }

    fn introduction(&self) -> NodeIntroduction {
        self.introduction.lock().clone()
    }

    fn link(&self, key: (u16, Class)) -> Result<Arc<Link>, PeerCallError> {
        self.book.link(key).ok_or_else(|| PeerCallError::NotConnected {
            node: key.0,
            reason: "it is not in the cluster file".to_owned(),
        })
    }

    async fn call(
        &self,
        key: (u16, Class),
        raft_id: Option<u64>,
        partition: PartitionId,
        within: Duration,
        body: Vec<Bytes>,
    ) -> Response {
        let client = self.link(key)?.client(raft_id)?;
        let call = std::pin::pin!(client.call(partition, body));
        tokio::time::timeout(within, call).await.unwrap_or_else(|_| {
            Err(PeerCallError::NoAnswer {
                node: key.0,
                reason: format!("timed out after {} ms", within.as_millis()),
            })
        })
    }

    fn group(&self, partition: PartitionId) -> Option<LocalReplica> {
        let groups = self.groups.read();
        groups.get(&partition).cloned()
    }

    fn groups(&self) -> Vec<(PartitionId, LocalReplica)> {
        let groups = self.groups.read();
        groups
            .iter()
            .map(|(id, replica)| (*id, replica.clone()))
            .collect()
    }

    /// Skips the reconnect backoff of the links to `node`, which has just connected to this one.
    fn retry_now(&self, node: u16) {
        for class in Class::ALL {
            if let Some(link) = self.book.link((node, class)) {
                link.retry_now();
            }
        }
    }

    /// Publishes that `node` is connected, and lets the leaders here resume replication without a backoff.
    fn peer_up(&self, link: &Link, node: u16, welcome: &NodeIntroduction) {
        let view = PeerView {
            peer: Some(welcome.clone()),
            ..PeerView::default()
        };
        self.book.report(node, link, view);
        let raft_id = welcome.raft_id;
        let groups = self.groups();
        tokio::spawn(async move {
            for (_, LocalReplica { raft, .. }) in groups {
                // This fails only if the group has stopped.
                let _ = raft.trigger().reset_backoff([raft_id]).await;
            }
        });
    }

    /// Publishes that `node` is not connected. If its process is `gone`, the groups that it led elect now.
    fn peer_down(self: &Arc<Self>, link: &Link, node: u16, gone: bool, refusal: Option<String>) {
        let peer = None;
        let Some(before) = self.book.report(node, link, PeerView { peer, gone, refusal }) else {
            return;
        };
        let known = before.peer.as_ref().map(|peer| peer.raft_id);
        if gone && !before.gone {
            for (partition, replica) in self.groups() {
                tokio::spawn(replace_dead_leader(partition, replica, node));
            }
        }
        tracing::debug!(node, gone, ?known, "peer is down");
    }

    /// See [`LogLimit::due_at`].
    fn should_log(&self, subject: &str, kind: &'static str) -> Option<u64> {
        self.log_limit.due_at(Instant::now().into_std(), subject, kind)
    }

    fn log_rejection(&self, address: &str, kind: &'static str, reason: &str) {
        if let Some(left_out) = self.should_log(address, kind) {
            tracing::warn!(
                address,
                reason,
                left_out,
                "rejected a connection to the peer port"
            );
        }
    }
}

/// Accepts connections until the shutdown, and serves each in its own task.
async fn accept(inner: Arc<Inner>, listener: Box<dyn PeerListener>) {
    let stopping = inner.stopping.clone();
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stopping.cancelled() => return,
        };
        match accepted {
            Ok((stream, address)) => match Arc::clone(&handshakes).try_acquire_owned() {
                Ok(permit) => {
                    tokio::spawn(serve::serve(Arc::clone(&inner), stream, address, permit));
                }
                Err(_) => {
                    let reason = format!("{HANDSHAKES_MAX} other handshakes are pending");
                    inner.log_rejection(&address, "crowd", &reason);
                }
            },
            Err(error) => {
                if let Some(left_out) = inner.should_log("", "accept") {
                    tracing::warn!(%error, left_out, "cannot accept a peer's connection");
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// The process of a group's leader is certainly dead, so there is no need to wait for its lease. The
/// followers start elections one after another, in an order that varies by partition to spread the leaders.
async fn replace_dead_leader(partition: PartitionId, replica: LocalReplica, dead: u16) {
    let LocalReplica { raft, timers, .. } = replica;
    if !timers.may_campaign(&raft).await {
        return;
    }
    let own_id = *raft.node_id();
    let (vote, rank) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let led_by_dead = metrics
            .current_leader
            .is_some_and(|leader| crate::node_number(leader) == dead);
        if !led_by_dead || metrics.state != ServerState::Follower {
            return;
        }
        let membership = metrics.membership_config.membership();
        let alive: Vec<u64> = membership
            .voter_ids()
            .filter(|voter| crate::node_number(*voter) != dead)
            .collect();
        let Some(position) = alive.iter().position(|voter| *voter == own_id) else {
            return;
        };
        let first = usize::from(partition.0) % alive.len();
        (metrics.vote, (position + alive.len() - first) % alive.len())
    };
    tokio::time::sleep(ELECTION_STAGGER * u32::try_from(rank).unwrap_or(u32::MAX)).await;
    if raft.metrics().borrow_watched().vote != vote {
        return;
    }
    tracing::info!(%partition, dead, "the leader's process is gone: starting an election");
    // Acting as if the dead leader had handed over makes the other followers ignore its lease.
    let request = TransferLeaderRequest::new(vote, own_id, None);
    match raft.handle_transfer_leader(request).await {
        Ok(Ok(())) => {}
        Ok(Err(refusal)) => tracing::debug!(%partition, %refusal, "no early election"),
        Err(fatal) => tracing::debug!(%partition, %fatal, "no early election"),
    }
}

/// The shutdown signal for all tasks of [`Peers`].
#[derive(Clone, Debug)]
struct Stopping(watch::Sender<bool>);

impl Default for Stopping {
    fn default() -> Self {
        Self(watch::Sender::new(false))
    }
}

impl Stopping {
    fn stop(&self) {
        self.0.send_replace(true);
    }

    async fn cancelled(&self) {
        // This sender keeps the channel open.
        let _ = self.0.subscribe().wait_for(|stop| *stop).await;
    }
}
