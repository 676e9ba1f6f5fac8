//! The follower's side of a snapshot transfer. The leader's *offer* lists the files. This fetches them in
//! chunks, verifies them, and *places* them, which makes them the replica's files on disk.
//!
//! See `docs/internals/snapshots.md` for the steps, and for what a crash leaves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use laneway_core::ids::PartitionId;
use laneway_storage::snapshot::{IncomingSnapshot, SnapshotOffer};
use laneway_storage::vfs::Vfs;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::{SNAPSHOT_CHUNK_BYTES_MAX, SnapshotPart, SnapshotStore};
use crate::blocking::run_blocking;
use crate::fsm::{Fsm, FsmMsg};
use crate::group::Raft;
use crate::node_id::node_number;
use crate::peer::{self, PeerCallError, Peers, SnapshotStatus, Verb};
use crate::types::Vote;

const CHUNKS_IN_FLIGHT: usize = 4;

const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a chunk is retried before the transfer fails. The next transfer reuses what has arrived.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Attempts to fetch and verify the files before the transfer fails as corrupt.
const ATTEMPTS_MAX: usize = 3;

/// Runs at most one incoming transfer for a replica, and serves the chunks of outgoing ones.
pub(crate) struct Receiver {
    partition: PartitionId,
    store: Arc<dyn SnapshotStore>,
    peers: Peers,
    fsm: Fsm,
    state: Mutex<State>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Receiving {
        id: u64,
        bytes: Arc<AtomicU64>,
        task: AbortHandle,
    },
    Failed {
        id: u64,
        reason: String,
    },
    /// The group is stopping.
    Closed,
}

#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("{0}")]
    Store(String),
    #[error(transparent)]
    File(#[from] laneway_storage::FileError),
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error("the sender gave {found} bytes where {wanted} were asked for")]
    Length { wanted: u32, found: usize },
    #[error("files arrived corrupt {ATTEMPTS_MAX} times")]
    Damaged,
    #[error("this node stops")]
    Stopping,
}

impl Receiver {
    pub(crate) fn new(partition: PartitionId, store: Arc<dyn SnapshotStore>, peers: Peers, fsm: Fsm) -> Self {
        Self {
            partition,
            store,
            peers,
            fsm,
            state: Mutex::default(),
        }
    }

    pub(crate) fn progress(&self) -> Option<u64> {
        match &*self.state.lock() {
            State::Receiving { bytes, .. } => Some(bytes.load(Ordering::Relaxed)),
            _ => None,
        }
    }

    /// Stops receiving. What has arrived stays on disk for the next transfer.
    pub(crate) fn close(&self) {
        if let State::Receiving { task, .. } = std::mem::replace(&mut *self.state.lock(), State::Closed) {
            task.abort();
        }
    }

    /// Responds to an offer, and starts the transfer unless it is already running.
    pub(crate) fn on_offer(
        self: &Arc<Self>,
        raft: &Raft,
        vote: Vote,
        offer: SnapshotOffer,
    ) -> SnapshotStatus {
        if let Some(status) = early_status(raft, &vote, offer.applied.0) {
            return status;
        }
        let mut state = self.state.lock();
        match &*state {
            State::Receiving { id, bytes, .. } if *id == offer.id => {
                return SnapshotStatus::Receiving(bytes.load(Ordering::Relaxed));
            }
            State::Closed => return SnapshotStatus::Unknown,
            // The new offer replaces the running transfer.
            State::Receiving { task, .. } => task.abort(),
            State::Idle | State::Failed { .. } => {}
        }
        // On a full disk, each offer fails at once and is repeated, so rate-limit this line.
        if let Some(left_out) = self
            .peers
            .should_log(&self.partition.to_string(), "snapshot offered")
        {
            tracing::info!(
                partition = %self.partition, node = node_number(vote.leader_id.node_id), index = offer.applied.0, bytes = offer.bytes(), left_out,
                "receiving a snapshot"
            );
        }
        let bytes = Arc::new(AtomicU64::new(0));
        let id = offer.id;
        let (this, owner, counted) = (Arc::clone(self), Arc::clone(self), Arc::clone(&bytes));
        let transfer = async move {
            let outcome = this.receive(vote.leader_id.node_id, offer, &counted).await;
            this.finish(id, outcome);
            Ok(())
        };
        let on_panic = move |reason| owner.finish(id, Err(ReceiveError::Store(reason)));
        let task = crate::supervise::spawn("snapshot transfer", transfer, on_panic);
        *state = State::Receiving { id, bytes, task };
        SnapshotStatus::Receiving(0)
    }

    /// Reports the progress of snapshot `id`, whose last entry is `index`.
    pub(crate) fn status_of(&self, raft: &Raft, vote: &Vote, index: u64, id: u64) -> SnapshotStatus {
        if let Some(status) = early_status(raft, vote, index) {
            return status;
        }
        match &*self.state.lock() {
            State::Receiving { id: ours, bytes, .. } if *ours == id => {
                SnapshotStatus::Receiving(bytes.load(Ordering::Relaxed))
            }
            State::Failed { id: ours, reason } if *ours == id => SnapshotStatus::Failed(reason.clone()),
            _ => SnapshotStatus::Unknown,
        }
    }

    /// Reads a chunk for a follower that is fetching this replica's snapshot.
    pub(crate) async fn read(&self, part: SnapshotPart) -> Result<Bytes, String> {
        self.store.read(part).await
    }

    /// Records the outcome of [`Self::receive`], unless another transfer has replaced this one.
    fn finish(&self, id: u64, outcome: Result<bool, ReceiveError>) {
        let mut state = self.state.lock();
        if !matches!(&*state, State::Receiving { id: ours, .. } if *ours == id) {
            return;
        }
        match outcome {
            // Keep reporting `Receiving` until the group is closed for reopening.
            Ok(true) => {}
            Ok(false) => *state = State::Idle,
            Err(error) => {
                if let Some(left_out) = self
                    .peers
                    .should_log(&self.partition.to_string(), "snapshot failed")
                {
                    tracing::warn!(partition = %self.partition, %error, left_out, "snapshot not received, will resume at the next offer");
                }
                let reason = error.to_string();
                *state = State::Failed { id, reason };
            }
        }
    }

    /// Fetches, verifies and installs the snapshot. Returns whether the replica must be reopened.
    async fn receive(
        &self,
        from: u64,
        offer: SnapshotOffer,
        bytes: &AtomicU64,
    ) -> Result<bool, ReceiveError> {
        let incoming = self.store.receive(offer).await.map_err(ReceiveError::Store)?;
        let mut incoming = Arc::new(incoming);
        for _ in 0..ATTEMPTS_MAX {
            self.fetch_missing(from, &incoming, bytes).await?;
            let (checked, vfs) = (Arc::clone(&incoming), Arc::clone(incoming.vfs()));
            let corrupt = blocking(&*vfs, move || checked.check()).await??;
            if corrupt.is_empty() {
                let received = loop {
                    match Arc::try_unwrap(incoming) {
                        Ok(received) => break received,
                        // The blocking thread that verified it is about to drop its reference.
                        Err(shared) => incoming = shared,
                    }
                    tokio::task::yield_now().await;
                };
                return self.place(received).await;
            }
            tracing::warn!(partition = %self.partition, files = corrupt.len(), "files of a snapshot arrived corrupt");
        }
        Err(ReceiveError::Damaged)
    }

    /// Installs and notifies in a separate task. A newer offer may abort the transfer at any moment, and the
    /// state machine must still learn of an installed snapshot.
    async fn place(&self, received: IncomingSnapshot) -> Result<bool, ReceiveError> {
        let (store, fsm) = (Arc::clone(&self.store), self.fsm.clone());
        let placing = tokio::spawn(async move {
            let placed = store.place(received).await;
            if placed == Ok(true) {
                // If the state machine has already stopped, it is reopened from the snapshot anyway.
                fsm.send(FsmMsg::SnapshotPlaced);
            }
            placed
        });
        let placed = placing.await.map_err(|_| ReceiveError::Stopping)?;
        placed.map_err(ReceiveError::Store)
    }

    /// Fetches each file from where its copy on disk ends, and counts the progress in `bytes`.
    async fn fetch_missing(
        &self,
        from: u64,
        incoming: &Arc<IncomingSnapshot>,
        bytes: &AtomicU64,
    ) -> Result<(), ReceiveError> {
        let listing = Arc::clone(incoming);
        let received: Vec<u64> = blocking(&**incoming.vfs(), move || {
            (0..listing.offer().files.len())
                .map(|file| listing.held(file))
                .collect::<Result<_, _>>()
        })
        .await??;
        bytes.store(received.iter().sum(), Ordering::Relaxed);
        let (id, total) = (incoming.offer().id, incoming.offer().bytes());
        let lengths: Vec<u64> = incoming.offer().files.iter().map(|file| file.bytes).collect();
        let parts = (0u32..)
            .zip(received.into_iter().zip(lengths))
            .flat_map(|(file, (received, length))| missing_parts(id, file, received, length));
        // `buffered` keeps the order, so each file is written sequentially.
        let mut chunks = stream::iter(parts)
            .map(|part| async move {
                self.peers.throttle_snapshot(part.bytes, total).await;
                (part, self.fetch(from, part).await)
            })
            .buffered(CHUNKS_IN_FLIGHT);
        while let Some((part, chunk)) = chunks.next().await {
            let chunk = chunk?;
            let written = u64::from(part.bytes);
            let (writing, vfs) = (Arc::clone(incoming), incoming.vfs());
            let file = usize::try_from(part.file).expect("usize has at least 32 bits");
            blocking(&**vfs, move || writing.write(file, part.at, &chunk)).await??;
            bytes.fetch_add(written, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fetches one chunk, and retries while the sender is unreachable.
    async fn fetch(&self, from: u64, part: SnapshotPart) -> Result<Bytes, ReceiveError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let body = vec![peer::encode_snapshot_part(part)];
            let fetched = self
                .peers
                .call_raft(from, self.partition, CHUNK_TIMEOUT, Verb::SnapshotChunk, body)
                .await;
            match fetched {
                Ok(chunk) if chunk.len() == usize::try_from(part.bytes).unwrap_or(usize::MAX) => {
                    return Ok(chunk);
                }
                Ok(chunk) => {
                    return Err(ReceiveError::Length {
                        wanted: part.bytes,
                        found: chunk.len(),
                    });
                }
                // The sender no longer holds the snapshot, or cannot read it.
                Err(refused @ PeerCallError::Refused { .. }) => return Err(refused.into()),
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }
}

/// The status if no transfer is needed: the sender is a stale leader, or the replica has applied `index`.
fn early_status(raft: &Raft, vote: &Vote, index: u64) -> Option<SnapshotStatus> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.vote > *vote {
        return Some(SnapshotStatus::HigherVote(metrics.vote));
    }
    let applied = metrics.last_applied.as_ref().map(|id| id.index);
    (applied >= Some(index)).then_some(SnapshotStatus::Installed(metrics.vote))
}

/// The chunks of one file after its first `received` bytes.
fn missing_parts(id: u64, file: u32, received: u64, length: u64) -> impl Iterator<Item = SnapshotPart> {
    let step = u64::from(SNAPSHOT_CHUNK_BYTES_MAX);
    (0u64..)
        .map(move |number| received.saturating_add(number.saturating_mul(step)))
        .take_while(move |at| *at < length)
        .map(move |at| SnapshotPart {
            id,
            file,
            at,
            bytes: u32::try_from((length - at).min(step)).expect("at most a chunk"),
        })
}

async fn blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ReceiveError> {
    run_blocking(vfs, work).await.map_err(|_| ReceiveError::Stopping)
}
