//! Sends a snapshot to a replica that needs entries which its leader has purged.
//!
//! The leader offers a list of files and polls for progress. The follower fetches the files in chunks,
//! resuming any earlier attempt, verifies them, and installs them on disk. Its state machine is then told
//! ([`FsmMsg::SnapshotPlaced`](crate::FsmMsg::SnapshotPlaced)) to reopen from disk, as it would after a
//! crash. A snapshot holds only committed entries, so it is safe to install even if the leader has changed.
//! See `docs/internals/snapshots.md`.

mod receive;
mod send;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_storage::snapshot::{IncomingSnapshot, SnapshotOffer};

use crate::fsm::CheckpointName;

pub(crate) use receive::Receiver;

/// The largest chunk of a file in one response.
pub const SNAPSHOT_CHUNK_BYTES_MAX: u32 = 1 << 20;

/// A chunk of one file of the snapshot that is held for sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The snapshot's id.
    pub id: u64,
    /// The file's position in the offer.
    pub file: u32,
    /// The byte offset in the file.
    pub at: u64,
    /// The length: at most [`SNAPSHOT_CHUNK_BYTES_MAX`]. A read is shorter only at the end of the file.
    pub bytes: u32,
}

/// Creates, holds and installs a group's snapshots. Errors are messages for the log.
pub trait SnapshotStore: Send + Sync + 'static {
    /// The snapshot that is held for sending, if any. The log after it is not purged. Does not block.
    fn held(&self) -> Option<CheckpointName>;

    /// Offers the held snapshot if it reaches `index_min`, or else makes and holds one of the applied state.
    fn offer(&self, index_min: u64) -> BoxFuture<'_, Result<SnapshotOffer, String>>;

    /// Reads a chunk of the held snapshot, and postpones its expiry.
    fn read(&self, part: SnapshotPart) -> BoxFuture<'_, Result<Bytes, String>>;

    /// Postpones the expiry of snapshot `id`, because its receiver is still working on it. Does not block.
    fn keep(&self, id: u64);

    /// A receiver has installed everything up to `index`. If the held snapshot ends there, it may expire
    /// soon, unless others still read it. Does not block.
    fn taken(&self, index: u64);

    /// Opens a directory to receive `offer` in, keeping what an earlier attempt fetched. Fails if the disk
    /// lacks space, or the snapshot is already installed.
    fn receive(&self, offer: SnapshotOffer) -> BoxFuture<'_, Result<IncomingSnapshot, String>>;

    /// Durably installs a verified snapshot. After `Ok(true)` the replica must be reopened, and must not
    /// write to its old files. `Ok(false)` means that its own checkpoint is already as recent.
    fn place(&self, received: IncomingSnapshot) -> BoxFuture<'_, Result<bool, String>>;
}
