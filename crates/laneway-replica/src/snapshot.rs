//! Snapshots of this node's replicas: the one that each holds for sending, and putting received ones in place.
//!
//! Making one is the maintenance thread's work, for that owns the files. What is held pins its files by names of its own, and
//! keeps the log behind it from being purged; it goes when nobody has read from it for a while, or the disk gets low.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};
use tokio::time::Instant;

use crate::stores::Stores;

/// A snapshot of whose receivers nothing was heard for so long is given up. One may be opening a large machine on it.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// One that a receiver has is given up after this, unless another one reads it: it holds the log.
const LINGER: Duration = Duration::from_secs(5);

/// A snapshot older than this is given up in any case, with the log that it holds.
const AGE_MAX: Duration = Duration::from_secs(30 * 60);

/// A node with damaged data sends it to nobody for so long: one with the whole data may come back, lead, and send that.
const WHOLE_DATA_WAIT: Duration = Duration::from_secs(10 * 60);

/// Guards the files of one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaDisk {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// A snapshot was put in place: the machine that runs must write no more.
    superseded: AtomicBool,
    /// How often the replica was opened: what was begun for an earlier machine is not ended for this one.
    openings: AtomicU64,
}

impl ReplicaDisk {
    /// Keeps everyone else from the files.
    pub(crate) async fn lock(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.lock).lock_owned().await
    }

    /// Rejects further writes until the replica is opened again. Under the lock.
    pub(crate) fn supersede(&self) {
        self.superseded.store(true, Ordering::Release);
    }

    /// To be asked under the lock.
    pub(crate) fn is_superseded(&self) -> bool {
        self.superseded.load(Ordering::Acquire)
    }

    /// The replica is being opened on what is in place now. Under the lock.
    pub(crate) fn opened(&self) -> u64 {
        self.superseded.store(false, Ordering::Release);
        self.openings.fetch_add(1, Ordering::AcqRel) + 1
    }

    fn check_opening(&self, opening: u64) -> Result<(), String> {
        if self.openings.load(Ordering::Acquire) == opening && !self.is_superseded() {
            Ok(())
        } else {
            Err("the replica is being reopened".to_owned())
        }
    }
}

/// Asks the maintenance thread to make a snapshot; the folder is still to be sealed.
pub(crate) struct MakeSnapshot {
    pub(crate) partition: PartitionId,
    pub(crate) reply: oneshot::Sender<Result<MadeSnapshot, String>>,
}

/// A folder that holds a snapshot.
pub(crate) struct MadeSnapshot {
    pub(crate) id: u64,
    pub(crate) dir: PathBuf,
    /// Whose files are linked there; the catalog has none.
    pub(crate) stores: Option<Arc<Stores>>,
}

/// The snapshots of all replicas.
#[derive(Debug, Default)]
pub(crate) struct SnapshotHub {
    maker: Mutex<Option<mpsc::UnboundedSender<MakeSnapshot>>>,
    slots: Mutex<HashMap<PartitionId, Slot>>,
    /// Since when this node leads with damaged data while another replica wants a snapshot.
    damaged: Mutex<HashMap<PartitionId, Instant>>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Index of one that is being made.
    making: Option<u64>,
    held: Option<Arc<Held>>,
}

#[derive(Debug)]
struct Held {
    snapshot: OutgoingSnapshot,
    made: Instant,
    over: Mutex<Instant>,
}

impl Held {
    fn new(snapshot: OutgoingSnapshot) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            snapshot,
            made: now,
            over: Mutex::new(now + IDLE_MAX),
        })
    }

    fn index(&self) -> u64 {
        self.snapshot.offer().applied.0
    }

    /// Holds it for so long from now.
    fn keep(&self, time: Duration) {
        *self.over.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + time;
    }

    /// Holds it for no longer than so long from now.
    fn keep_at_most(&self, time: Duration) {
        let mut over = self.over.lock().unwrap_or_else(PoisonError::into_inner);
        *over = (Instant::now() + time).min(*over);
    }

    fn is_over(&self) -> bool {
        let over = *self.over.lock().unwrap_or_else(PoisonError::into_inner);
        Instant::now() >= over || self.made.elapsed() > AGE_MAX
    }

    fn remove(&self, partition: PartitionId) {
        if let Err(error) = self.snapshot.remove() {
            tracing::warn!(%partition, %error, "could not remove a snapshot that was sent");
        }
    }
}

impl SnapshotHub {
    fn slots(&self) -> MutexGuard<'_, HashMap<PartitionId, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on snapshots can be made.
    pub(crate) fn connect(&self, maker: mpsc::UnboundedSender<MakeSnapshot>) {
        *self.maker.lock().unwrap_or_else(PoisonError::into_inner) = Some(maker);
    }

    /// Nothing is made any more.
    pub(crate) fn disconnect(&self) {
        self.maker.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// The log of `partition` behind this entry is wanted by who receives a snapshot.
    pub(crate) fn hold(&self, partition: PartitionId) -> Option<u64> {
        let slots = self.slots();
        let slot = slots.get(&partition)?;
        let held = slot.held.as_ref().map(|held| held.index());
        slot.making.into_iter().chain(held).min()
    }

    /// The replica was deleted, and its snapshots with it.
    pub(crate) fn forget(&self, partition: PartitionId) {
        self.slots().remove(&partition);
    }

    /// Whether the log of any partition is held.
    pub(crate) fn holds_any(&self) -> bool {
        let mut slots = self.slots();
        slots.retain(|_, slot| slot.making.is_some() || slot.held.is_some());
        !slots.is_empty()
    }

    /// One is being made of what was applied up to `index`, or no longer.
    pub(crate) fn making(&self, partition: PartitionId, index: Option<u64>) {
        self.slots().entry(partition).or_default().making = index;
    }

    /// Whether a snapshot may be sent though these files are damaged: the receiver's own copy would give way to it, and damage on one
    /// disk become damage on all. After [`WHOLE_DATA_WAIT`] it may: then what is left is better than no replica.
    pub(crate) fn check_damage(&self, partition: PartitionId, damaged: &[DamagedFile]) -> Result<(), String> {
        let Some(first) = damaged.first() else {
            return Ok(());
        };
        let mut since = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
        let since = *since.entry(partition).or_insert_with(Instant::now);
        if since.elapsed() < WHOLE_DATA_WAIT {
            return Err(format!(
                "data of this node is corrupt, so a node with intact data should send the snapshot: start the nodes that are down. If none leads within {} minutes, this one sends what it has. {first}",
                WHOLE_DATA_WAIT.as_secs() / 60
            ));
        }
        tracing::error!(%partition, damage = %first, "no node with intact data became leader; sending corrupt data to the others");
        Ok(())
    }

    /// Gives up what is no longer used, or all of it. Only who leads a group sends its snapshots.
    pub(crate) fn give_up(&self, all: bool, leads: impl Fn(PartitionId) -> bool) {
        self.damaged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|partition, _| leads(*partition));
        let over: Vec<(PartitionId, Arc<Held>)> = self
            .slots()
            .iter_mut()
            .filter_map(|(partition, slot)| {
                if let Some(held) = slot.held.as_ref().filter(|_| !leads(*partition)) {
                    held.keep_at_most(LINGER);
                }
                let over = slot.held.take_if(|held| all || held.is_over())?;
                Some((*partition, over))
            })
            .collect();
        for (partition, held) in over {
            tracing::info!(%partition, index = held.index(), "released an outgoing snapshot");
            held.remove(partition);
        }
    }

    /// Takes what an earlier process held, if it is still of use: a receiver may be in the middle of it. Blocking.
    pub(crate) fn take_up(
        &self,
        vfs: &Arc<dyn Vfs>,
        wal: &Wal,
        base: &std::path::Path,
        partition: PartitionId,
    ) -> Result<(), FileError> {
        let purged = wal.purged(partition).map(|(index, ..)| index);
        let of_no_use = |index: u64| purged > Some(index);
        if let Some(held) = self.held(partition) {
            // The log was begun anew behind a snapshot that was received meanwhile.
            if of_no_use(held.index()) {
                self.slots().entry(partition).or_default().held = None;
                tracing::info!(%partition, index = held.index(), "released an outgoing snapshot: the entries after it were purged");
                held.remove(partition);
            }
            return Ok(());
        }
        let Some(found) = OutgoingSnapshot::find(vfs, base, partition)? else {
            return Ok(());
        };
        if of_no_use(found.offer().applied.0) {
            return found.remove();
        }
        self.slots().entry(partition).or_default().held = Some(Held::new(found));
        Ok(())
    }

    fn held(&self, partition: PartitionId) -> Option<Arc<Held>> {
        self.slots().get(&partition)?.held.clone()
    }

    fn put(&self, partition: PartitionId, held: Arc<Held>) {
        let old = {
            let mut slots = self.slots();
            let slot = slots.entry(partition).or_default();
            slot.making = None;
            slot.held.replace(held)
        };
        if let Some(old) = old {
            old.remove(partition);
        }
    }

    /// Reads all that is in it, so that damage that nobody has met yet is found before it is sent.
    fn seal(
        &self,
        vfs: Arc<dyn Vfs>,
        partition: PartitionId,
        made: MadeSnapshot,
    ) -> Result<OutgoingSnapshot, String> {
        if let Some(stores) = made.stores {
            stores.scrub();
            if let Err(reason) = self.check_damage(partition, &stores.damaged()) {
                if let Err(error) = vfs.remove_dir_all(&made.dir) {
                    tracing::debug!(%error, "could not remove a snapshot that is not sent");
                }
                return Err(reason);
            }
        }
        OutgoingSnapshot::seal(vfs, made.dir, made.id, partition).map_err(|error| error.to_string())
    }

    async fn make(
        self: Arc<Self>,
        vfs: Arc<dyn Vfs>,
        partition: PartitionId,
    ) -> Result<SnapshotOffer, String> {
        let (reply, made) = oneshot::channel();
        let maker = self.maker.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let ask = MakeSnapshot { partition, reply };
        if maker.is_none_or(|maker| maker.send(ask).is_err()) {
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
                self.put(partition, Held::new(snapshot));
                Ok(offer)
            }
            Err(reason) => {
                self.making(partition, None);
                Err(reason)
            }
        }
    }
}

/// The snapshots of one replica.
pub(crate) struct ReplicaSnapshots {
    pub(crate) hub: Arc<SnapshotHub>,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) base: PathBuf,
    pub(crate) partition: PartitionId,
    pub(crate) disk: Arc<ReplicaDisk>,
    pub(crate) opening: u64,
    pub(crate) free_bytes_min: u64,
    /// Held while one is made, so that several receivers share it.
    pub(crate) making: Arc<tokio::sync::Mutex<()>>,
}

impl ReplicaSnapshots {
    async fn offer_held_or_new(&self, index_min: u64) -> Result<SnapshotOffer, String> {
        let making = Arc::clone(&self.making).lock_owned().await;
        if let Some(held) = self.hub.held(self.partition)
            && held.index() >= index_min
        {
            return Ok(held.snapshot.offer().clone());
        }
        // A task of its own: it ends well even if who asked goes.
        let make = Arc::clone(&self.hub).make(Arc::clone(&self.vfs), self.partition);
        let made = tokio::spawn(async move {
            let made = make.await;
            drop(making);
            made
        });
        made.await.unwrap_or_else(|error| Err(error.to_string()))
    }
}

impl SnapshotStore for ReplicaSnapshots {
    fn held(&self) -> Option<CheckpointName> {
        let held = self.hub.held(self.partition)?;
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
                .held(self.partition)
                .filter(|held| held.snapshot.offer().id == part.id)
                .ok_or("that snapshot is no longer held here")?;
            held.keep(IDLE_MAX);
            let file = usize::try_from(part.file).map_err(|error| error.to_string())?;
            let bytes = usize::try_from(part.bytes).map_err(|error| error.to_string())?;
            let read = blocking(&*self.vfs, move || {
                // Another thread has freed the earlier chunks, which the allocator would keep for this one.
                laneway_storage::release_free_pages();
                held.snapshot.read(file, part.at, bytes)
            });
            let read = read.await?;
            read.ok_or_else(|| format!("snapshot {:016x} has no file {file}", part.id))
        })
    }

    fn keep(&self, id: u64) {
        let held = self.hub.held(self.partition);
        if let Some(held) = held.filter(|held| held.snapshot.offer().id == id) {
            held.keep(IDLE_MAX);
        }
    }

    fn taken(&self, index: u64) {
        let held = self.hub.held(self.partition);
        if let Some(held) = held.filter(|held| held.index() == index) {
            held.keep(LINGER);
        }
    }

    fn receive(&self, offer: SnapshotOffer) -> BoxFuture<'_, Result<IncomingSnapshot, String>> {
        let (vfs, base, partition) = (Arc::clone(&self.vfs), self.base.clone(), self.partition);
        let (disk, opening, free_bytes_min) = (Arc::clone(&self.disk), self.opening, self.free_bytes_min);
        Box::pin(async move {
            let lock = disk.lock().await;
            let work = move || {
                let _disk = lock;
                disk.check_opening(opening)?;
                receive(vfs, base, partition, offer, free_bytes_min)
            };
            blocking(&*self.vfs, work).await
        })
    }

    fn place(&self, received: IncomingSnapshot) -> BoxFuture<'_, Result<bool, String>> {
        let (vfs, partition) = (Arc::clone(&self.vfs), self.partition);
        let (disk, opening) = (Arc::clone(&self.disk), self.opening);
        Box::pin(async move {
            let lock = disk.lock().await;
            let work = move || {
                let _disk = lock;
                disk.check_opening(opening)?;
                let placed = place(&vfs, partition, &received)?;
                if placed {
                    disk.superseded.store(true, Ordering::Release);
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
    let wanted = offer.bytes();
    let incoming =
        IncomingSnapshot::open(Arc::clone(&vfs), base.clone(), offer).map_err(|error| error.to_string())?;
    let files = 0..incoming.offer().files.len();
    let held: Result<u64, FileError> = files.map(|file| incoming.held(file)).sum();
    let missing = wanted.saturating_sub(held.map_err(|error| error.to_string())?);
    let free = vfs.free_bytes(&base).map_err(|error| error.to_string())?;
    if missing.saturating_add(free_bytes_min) > free {
        return Err(format!(
            "{missing} bytes are still to come and {free_bytes_min} must stay free, but only {free} are; make room in {}",
            base.display()
        ));
    }
    Ok(incoming)
}

/// Under the disk's lock: nobody writes a checkpoint or purges the log for one meanwhile.
fn place(vfs: &Arc<dyn Vfs>, partition: PartitionId, received: &IncomingSnapshot) -> Result<bool, String> {
    let text = |error: FileError| error.to_string();
    let (base, offer) = (received.base(), received.offer());
    let current = Generation::find(&**vfs, base).map_err(text)?;
    let (_, manifest) =
        CheckpointStore::open(Arc::clone(vfs), current.dir, partition).map_err(|error| error.to_string())?;
    // The log may be purged up to that checkpoint: the snapshot would be of no use without the entries between.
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
