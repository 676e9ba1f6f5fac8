//! Holds the snapshots that this node sends, and installs those that it receives, on behalf of Raft.
//!
//! The maintenance thread writes a snapshot's files. *Sealing* verifies them and lists them in an *offer*.
//! The snapshot is then *held* for receivers, which keeps the log after it from being purged, so it is
//! released when it is idle or the disk is low. See `docs/internals/snapshots.md`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_raft::{CheckpointName, SnapshotPart, SnapshotStore, run_blocking};
use laneway_storage::checkpoint::CheckpointStore;
use laneway_storage::snapshot::{Generation, IncomingSnapshot, OutgoingSnapshot, SnapshotOffer};
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::Wal;
use laneway_storage::{DamagedFile, FileError};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};
use tokio::time::Instant;

use crate::stores::Stores;

/// A snapshot is released after this long without contact. A receiver may need that to load a large machine.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// How long a snapshot stays for other receivers once one has installed it.
const LINGER: Duration = Duration::from_secs(5);

/// The longest that a snapshot is held, even while it is being read.
const AGE_MAX: Duration = Duration::from_secs(30 * 60);

/// How long a leader with damaged files refuses to send them, so that an intact replica can take over.
const INTACT_LEADER_WAIT: Duration = Duration::from_secs(10 * 60);

/// The lock on one replica's files. Call the other methods only while holding it, except for `open_count`.
#[derive(Debug, Default)]
pub(crate) struct ReplicaDisk {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// The files were replaced or are being deleted, so the running actor must get no further checkpoint.
    superseded: AtomicBool,
    /// Counts openings of the replica, so that a transfer begun before a reopening cannot finish after it.
    open_count: AtomicU64,
}

impl ReplicaDisk {
    pub(crate) async fn lock(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.lock).lock_owned().await
    }

    fn assert_locked(&self) {
        assert!(self.lock.try_lock().is_err(), "the file lock must be held");
    }

    /// Rejects further writes until the replica is opened again.
    pub(crate) fn supersede(&self) {
        self.assert_locked();
        self.superseded.store(true, Ordering::Release);
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.assert_locked();
        self.superseded.load(Ordering::Acquire)
    }

    /// Allows writes again, and returns the new open count.
    pub(crate) fn mark_opened(&self) -> u64 {
        self.assert_locked();
        self.superseded.store(false, Ordering::Release);
        self.open_count.fetch_add(1, Ordering::AcqRel) + 1
    }

    pub(crate) fn open_count(&self) -> u64 {
        self.open_count.load(Ordering::Acquire)
    }

    fn check_not_reopened(&self, opened_as: u64) -> Result<(), String> {
        if self.open_count() == opened_as && !self.is_superseded() {
            Ok(())
        } else {
            Err("the replica is being reopened".to_owned())
        }
    }
}

/// Asks the maintenance thread to write a snapshot's files.
pub(crate) struct SnapshotRequest {
    pub(crate) partition: PartitionId,
    pub(crate) reply: oneshot::Sender<Result<UnsealedSnapshot, String>>,
}

/// A snapshot's directory, before it is checked and its offer is written.
pub(crate) struct UnsealedSnapshot {
    pub(crate) id: u64,
    pub(crate) dir: PathBuf,
    /// The stores whose files are linked there. The catalog has none.
    pub(crate) stores: Option<Arc<Stores>>,
}

/// The outgoing snapshots of all replicas.
#[derive(Debug, Default)]
pub(crate) struct SnapshotHub {
    sender: Mutex<Option<mpsc::UnboundedSender<SnapshotRequest>>>,
    outgoing: Mutex<HashMap<PartitionId, Outgoing>>,
    /// When this node, as leader, first refused to send a snapshot because of damaged files.
    damaged: Mutex<HashMap<PartitionId, Instant>>,
    /// Directories that could not be deleted, and that a wipe must not leave behind.
    undeleted: Mutex<Vec<PathBuf>>,
}

#[derive(Debug, Default)]
struct Outgoing {
    /// The index of the snapshot that is being built.
    building: Option<u64>,
    /// Oldest first. Only the last is offered, and the others stay while they are being read.
    held: Vec<Arc<HeldSnapshot>>,
}

#[derive(Debug)]
struct HeldSnapshot {
    snapshot: OutgoingSnapshot,
    made: Instant,
    expires_at: Mutex<Instant>,
}

impl HeldSnapshot {
    fn new(snapshot: OutgoingSnapshot) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            snapshot,
            made: now,
            expires_at: Mutex::new(now + IDLE_MAX),
        })
    }

    fn index(&self) -> u64 {
        self.snapshot.offer().applied.0
    }

    /// Sets the expiry to `time` from now.
    fn keep(&self, time: Duration) {
        *self.expires_at.lock() = Instant::now() + time;
    }

    /// Like `keep`, but never postpones the expiry.
    fn keep_at_most(&self, time: Duration) {
        let mut expires_at = self.expires_at.lock();
        *expires_at = (Instant::now() + time).min(*expires_at);
    }

    fn is_expired(&self) -> bool {
        let expires_at = *self.expires_at.lock();
        Instant::now() >= expires_at || self.made.elapsed() > AGE_MAX
    }
}

impl SnapshotHub {
    /// Sets the channel to the maintenance thread. Without it, requests for a new snapshot fail.
    pub(crate) fn connect(&self, sender: mpsc::UnboundedSender<SnapshotRequest>) {
        *self.sender.lock() = Some(sender);
    }

    pub(crate) fn disconnect(&self) {
        self.sender.lock().take();
    }

    /// The last index that may be purged, because a snapshot's receiver needs the entries after it.
    pub(crate) fn purge_limit(&self, partition: PartitionId) -> Option<u64> {
        let outgoing = self.outgoing.lock();
        let state = outgoing.get(&partition)?;
        let held = state.held.iter().map(|held| held.index());
        state.building.into_iter().chain(held).min()
    }

    /// The replica was deleted, and its snapshots with it.
    pub(crate) fn forget(&self, partition: PartitionId) {
        self.outgoing.lock().remove(&partition);
    }

    /// Whether the log of any partition is held.
    pub(crate) fn holds_any(&self) -> bool {
        let mut outgoing = self.outgoing.lock();
        outgoing.retain(|_, state| state.building.is_some() || !state.held.is_empty());
        !outgoing.is_empty()
    }

    /// Records the index of the snapshot that is being built, or with `None` that building has ended.
    pub(crate) fn set_building(&self, partition: PartitionId, index: Option<u64>) {
        self.outgoing.lock().entry(partition).or_default().building = index;
    }

    /// Fails if there are damaged files, because the snapshot would replace the receiver's intact copy. After
    /// [`INTACT_LEADER_WAIT`] it succeeds, because partial data is then better than no replica.
    pub(crate) fn check_damage(&self, partition: PartitionId, damaged: &[DamagedFile]) -> Result<(), String> {
        let Some(first) = damaged.first() else {
            return Ok(());
        };
        let mut since = self.damaged.lock();
        let since = *since.entry(partition).or_insert_with(Instant::now);
        if since.elapsed() < INTACT_LEADER_WAIT {
            return Err(format!(
                "data of this node is corrupt, so a node with intact data should send the snapshot: start the nodes that are down. If none leads within {} minutes, this one sends what it has. {first}",
                INTACT_LEADER_WAIT.as_secs() / 60
            ));
        }
        tracing::error!(%partition, damage = %first, "no node with intact data became leader; sending corrupt data to the others");
        Ok(())
    }

    /// The partition has no damaged file any more, so later damage gets the whole wait again.
    pub(crate) fn forget_damage(&self, partition: PartitionId) {
        self.damaged.lock().remove(&partition);
    }

    /// Releases the expired snapshots, or `all`. Those of groups that this node no longer leads expire soon.
    pub(crate) fn release_expired(&self, all: bool, leads: impl Fn(PartitionId) -> bool) {
        self.damaged.lock().retain(|partition, _| leads(*partition));
        self.release(|partition, held| {
            if !leads(partition) {
                held.keep_at_most(LINGER);
            }
            all || held.is_expired()
        });
    }

    fn release(&self, is_due: impl Fn(PartitionId, &HeldSnapshot) -> bool) {
        let mut due = Vec::new();
        for (&partition, state) in self.outgoing.lock().iter() {
            let own = state.held.iter().filter(|held| is_due(partition, held));
            due.extend(own.map(|held| (partition, Arc::clone(held))));
        }
        for (partition, held) in due {
            tracing::info!(%partition, index = held.index(), "released an outgoing snapshot");
            // A wipe takes a snapshot for deleted or noted once it is not held.
            if let Err(error) = held.snapshot.remove() {
                self.note_undeleted(held.snapshot.dir(), &error);
            }
            if let Some(state) = self.outgoing.lock().get_mut(&partition) {
                state.held.retain(|other| !Arc::ptr_eq(other, &held));
            }
        }
    }

    pub(crate) fn note_undeleted(&self, dir: &Path, error: &dyn std::error::Error) {
        tracing::warn!(dir = %dir.display(), %error, "could not remove an outgoing snapshot");
        self.undeleted.lock().push(dir.to_owned());
    }

    /// Tries again to delete the noted directories. Blocking.
    pub(crate) fn remove_undeleted(&self, vfs: &dyn Vfs) -> Result<(), String> {
        let dirs = self.undeleted.lock().clone();
        for dir in dirs {
            vfs.remove_dir_all(&dir)
                .map_err(|error| format!("{} could not be deleted: {error}", dir.display()))?;
            self.undeleted.lock().retain(|other| *other != dir);
        }
        Ok(())
    }

    /// Holds a snapshot that an earlier process left, so that its receiver can resume. Deletes it instead if
    /// entries after it were purged. Blocking.
    pub(crate) fn recover_outgoing(
        &self,
        vfs: &Arc<dyn Vfs>,
        wal: &Wal,
        base: &Path,
        partition: PartitionId,
    ) -> Result<(), FileError> {
        let purged = wal.purged(partition).map(|(index, ..)| index);
        let is_outdated = |index: u64| purged > Some(index);
        if !self.held(partition).is_empty() {
            // This replica may have installed a newer snapshot meanwhile, which restarted its log.
            self.release(|own, held| own == partition && is_outdated(held.index()));
            return Ok(());
        }
        let Some(found) = OutgoingSnapshot::find(vfs, base, partition)? else {
            return Ok(());
        };
        if is_outdated(found.offer().applied.0) {
            return found.remove();
        }
        self.outgoing
            .lock()
            .entry(partition)
            .or_default()
            .held
            .push(HeldSnapshot::new(found));
        Ok(())
    }

    fn held(&self, partition: PartitionId) -> Vec<Arc<HeldSnapshot>> {
        let outgoing = self.outgoing.lock();
        outgoing
            .get(&partition)
            .map_or_else(Vec::new, |state| state.held.clone())
    }

    fn find(&self, partition: PartitionId, id: u64) -> Option<Arc<HeldSnapshot>> {
        self.held(partition)
            .into_iter()
            .find(|held| held.snapshot.offer().id == id)
    }

    fn put(&self, partition: PartitionId, held: Arc<HeldSnapshot>) {
        let mut outgoing = self.outgoing.lock();
        let state = outgoing.entry(partition).or_default();
        state.building = None;
        state.held.iter().for_each(|old| old.keep_at_most(LINGER));
        state.held.push(held);
    }

    /// Scrubs the stores first, so that undetected damage is not sent. Then writes the offer.
    fn seal(
        &self,
        vfs: Arc<dyn Vfs>,
        partition: PartitionId,
        made: UnsealedSnapshot,
    ) -> Result<OutgoingSnapshot, String> {
        let checked = made.stores.map_or(Ok(()), |stores| {
            stores.scrub();
            self.check_damage(partition, &stores.damaged())
        });
        let sealed = checked.and_then(|()| {
            let sealed = OutgoingSnapshot::seal(Arc::clone(&vfs), made.dir.clone(), made.id, partition);
            sealed.map_err(|error| error.to_string())
        });
        if sealed.is_err()
            && let Err(error) = vfs.remove_dir_all(&made.dir)
        {
            self.note_undeleted(&made.dir, &error);
        }
        sealed
    }

    async fn make(
        self: Arc<Self>,
        vfs: Arc<dyn Vfs>,
        partition: PartitionId,
    ) -> Result<SnapshotOffer, String> {
        let (reply, made) = oneshot::channel();
        let sender = self.sender.lock().clone();
        let request = SnapshotRequest { partition, reply };
        if sender.is_none_or(|sender| sender.send(request).is_err()) {
            return Err("this node is starting or stopping".to_owned());
        }
        let sealed = match made.await {
            Ok(Ok(made)) => {
                let (own, hub) = (Arc::clone(&vfs), Arc::clone(&self));
                blocking(&*own, move || hub.seal(vfs, partition, made)).await
            }
            Ok(Err(reason)) => Err(reason),
            Err(_) => Err("this node is stopping".to_owned()),
        };
        match sealed {
            Ok(snapshot) => {
                let offer = snapshot.offer().clone();
                tracing::info!(
                    %partition, index = offer.applied.0, bytes = offer.bytes(), files = offer.files.len(),
                    "made a snapshot for a lagging replica or a backup"
                );
                self.put(partition, HeldSnapshot::new(snapshot));
                Ok(offer)
            }
            Err(reason) => {
                self.set_building(partition, None);
                Err(reason)
            }
        }
    }
}

/// Raft's access to the snapshots of one replica.
pub(crate) struct ReplicaSnapshots {
    pub(crate) hub: Arc<SnapshotHub>,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) base: PathBuf,
    pub(crate) partition: PartitionId,
    pub(crate) disk: Arc<ReplicaDisk>,
    pub(crate) opened_as: u64,
    pub(crate) free_bytes_min: u64,
    /// Locked while a snapshot is built, so that several receivers share it.
    pub(crate) building: Arc<tokio::sync::Mutex<()>>,
}

impl ReplicaSnapshots {
    async fn offer_held_or_new(&self, index_min: u64) -> Result<SnapshotOffer, String> {
        let building = Arc::clone(&self.building).lock_owned().await;
        if let Some(held) = self.hub.held(self.partition).pop()
            && held.index() >= index_min
        {
            return Ok(held.snapshot.offer().clone());
        }
        // Spawned, so that it finishes even if the caller is cancelled.
        let make = Arc::clone(&self.hub).make(Arc::clone(&self.vfs), self.partition);
        let made = tokio::spawn(async move {
            let made = make.await;
            drop(building);
            made
        });
        made.await.unwrap_or_else(|error| Err(error.to_string()))
    }
}

impl SnapshotStore for ReplicaSnapshots {
    fn held(&self) -> Option<CheckpointName> {
        let held = self.hub.held(self.partition).pop()?;
        let (index, term, leader) = held.snapshot.offer().applied;
        let membership = held.snapshot.membership().clone();
        Some(CheckpointName {
            index,
            term,
            leader,
            membership,
        })
    }

    fn offer(&self, index_min: u64) -> BoxFuture<'_, Result<SnapshotOffer, String>> {
        Box::pin(self.offer_held_or_new(index_min))
    }

    fn read(&self, part: SnapshotPart) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let held = self
                .hub
                .find(self.partition, part.id)
                .ok_or("that snapshot is no longer held here")?;
            held.keep(IDLE_MAX);
            let file = usize::try_from(part.file).map_err(|error| error.to_string())?;
            let bytes = usize::try_from(part.bytes).map_err(|error| error.to_string())?;
            let read = blocking(&*self.vfs, move || held.snapshot.read(file, part.at, bytes));
            let read = read.await?;
            read.ok_or_else(|| format!("snapshot {:016x} has no file {file}", part.id))
        })
    }

    fn keep(&self, id: u64) {
        if let Some(held) = self.hub.find(self.partition, id) {
            held.keep(IDLE_MAX);
        }
    }

    fn taken(&self, index: u64) {
        let held = self.hub.held(self.partition);
        for held in held.iter().filter(|held| held.index() == index) {
            held.keep(LINGER);
        }
    }

    fn receive(&self, offer: SnapshotOffer) -> BoxFuture<'_, Result<IncomingSnapshot, String>> {
        let (vfs, base, partition) = (Arc::clone(&self.vfs), self.base.clone(), self.partition);
        let (disk, opened_as, free_bytes_min) = (Arc::clone(&self.disk), self.opened_as, self.free_bytes_min);
        Box::pin(async move {
            let lock = disk.lock().await;
            let work = move || {
                let _disk = lock;
                disk.check_not_reopened(opened_as)?;
                receive(vfs, base, partition, offer, free_bytes_min)
            };
            blocking(&*self.vfs, work).await
        })
    }

    fn place(&self, received: IncomingSnapshot) -> BoxFuture<'_, Result<bool, String>> {
        let (vfs, partition) = (Arc::clone(&self.vfs), self.partition);
        let (disk, opened_as) = (Arc::clone(&self.disk), self.opened_as);
        Box::pin(async move {
            let lock = disk.lock().await;
            let work = move || {
                let _disk = lock;
                disk.check_not_reopened(opened_as)?;
                let placed = place(&vfs, partition, &received)?;
                if placed {
                    disk.supersede();
                }
                Ok::<bool, String>(placed)
            };
            blocking(&*self.vfs, work).await
        })
    }
}

fn receive(
    vfs: Arc<dyn Vfs>,
    base: PathBuf,
    partition: PartitionId,
    offer: SnapshotOffer,
    free_bytes_min: u64,
) -> Result<IncomingSnapshot, String> {
    if offer.partition != partition {
        return Err(format!("a snapshot of partition {} was offered", offer.partition));
    }
    let current = Generation::find(&*vfs, &base).map_err(|error| error.to_string())?;
    if current.id == offer.id {
        return Err("this snapshot is in place already".to_owned());
    }
    let total_bytes = offer.bytes();
    let incoming =
        IncomingSnapshot::open(Arc::clone(&vfs), base.clone(), offer).map_err(|error| error.to_string())?;
    let files = 0..incoming.offer().files.len();
    let held: Result<u64, FileError> = files.map(|file| incoming.held(file)).sum();
    let missing = total_bytes.saturating_sub(held.map_err(|error| error.to_string())?);
    let free = vfs.free_bytes(&base).map_err(|error| error.to_string())?;
    if missing.saturating_add(free_bytes_min) > free {
        return Err(format!(
            "{missing} bytes are still to come and {free_bytes_min} must stay free, but only {free} are; make room in {}",
            base.display()
        ));
    }
    Ok(incoming)
}

/// Switches to the received generation, unless the replica's checkpoint is as new. Needs the file lock.
fn place(vfs: &Arc<dyn Vfs>, partition: PartitionId, received: &IncomingSnapshot) -> Result<bool, String> {
    let text = |error: FileError| error.to_string();
    let (base, offer) = (received.base(), received.offer());
    let current = Generation::find(&**vfs, base).map_err(text)?;
    let (_, manifest) =
        CheckpointStore::open(Arc::clone(vfs), current.dir, partition).map_err(|error| error.to_string())?;
    // An older snapshot is useless, because the log may already be purged up to that checkpoint.
    if manifest.is_some_and(|manifest| manifest.applied.0 >= offer.applied.0) {
        received.remove().map_err(text)?;
        return Ok(false);
    }
    if !received.is_there().map_err(text)? {
        return Err("what was received is removed, as another snapshot was offered".to_owned());
    }
    Generation::switch(vfs, base, offer.id, offer.applied).map_err(text)?;
    tracing::info!(%partition, index = offer.applied.0, "a snapshot is in place, opening it");
    Ok(true)
}

async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    match run_blocking(vfs, work).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(lost) => Err(lost.to_string()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
