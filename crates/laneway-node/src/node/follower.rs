//! Replicas without peers that follow an archived log, and can become a new cluster. Restores to a time and
//! standbys use them.
//!
//! A point takes three steps: its entries are appended, the progress file is replaced, and the entries are
//! committed. Opening cuts every log at the progress file, so the replicas only ever show whole points.

mod base;
mod feed;
mod folder;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures_util::future::join_all;
use laneway_core::access::ApiKeyId;
use laneway_core::catalog::CatalogEntry;
use laneway_core::ids::PartitionId;
use laneway_core::time::{Stamps, WallTime};
use laneway_raft::{GENERATION_MAX, run_blocking};
use laneway_replica::seams::Seams;
use laneway_storage::backup::BackupHeader;
use laneway_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};

pub use self::base::{Unpacked, Unpacker};
use self::feed::Feed;
pub use self::folder::is_standby_dir;
use self::folder::{Folder, PROGRESS_FILE, PROMOTION_FILE};
pub use self::verify::Defects;
use crate::backup::OfflineError;
use crate::backup::offline::DataDir;
use crate::backup::restore::check_header;
use crate::cluster::restored;
use crate::encryption::key_id;
use crate::identity::Identity;
use crate::options::{EncryptionKey, NodeConfig};
use crate::routing::features::feature_level;
pub use laneway_storage::wal::WalEntry;

/// What the data is for: the settings of the node that will serve it.
#[derive(Clone, Debug)]
pub struct Target {
    pub config: NodeConfig,
    pub seams: Seams,
    /// If set, the data of a cluster that used authentication is rejected with this text.
    pub if_authenticated: Option<String>,
}

impl Target {
    /// On this machine's disk and clock.
    pub fn new(config: NodeConfig) -> Self {
        Self {
            config,
            seams: Seams::machine(),
            if_authenticated: None,
        }
    }
}

/// How far a state has come. It is stored, so it gains no fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The header and checksum of the base.
    pub base: BackupHeader,
    pub base_checksum: u64,
    /// The archive's run of points that the base belongs to, and the number of the last record that the state
    /// includes.
    pub series: u64,
    pub record: u64,
    /// The moment that the state shows.
    pub at: WallTime,
    pub last_indexes: Vec<(PartitionId, u64)>,
    /// The encryption keys of the newest point that used any, and earlier ones that this node lacked then.
    pub keys: BTreeSet<u32>,
}

#[derive(Debug)]
struct State {
    number: u64,
    progress: Progress,
    /// `None` while it is closed. It is opened when it is needed.
    feed: Option<Feed>,
}

/// A locked data directory that follows an archive. No method is cancel safe, but a crash is harmless at any
/// time.
#[derive(Debug)]
pub struct Follower {
    target: Target,
    folder: Arc<Folder>,
    is_restore: bool,
    state: Option<State>,
    next_state: u64,
    promotion: Option<u64>,
    /// The keys of the entries that were appended since the last commit.
    new_keys: BTreeSet<u32>,
    /// Keys that entries needed and that this node lacks.
    missing_keys: BTreeSet<u32>,
}

impl Follower {
    /// Takes an empty directory.
    pub async fn for_restore(target: Target) -> Result<Self, OfflineError> {
        let opened = Self::open(target, folder::RESTORING).await?;
        opened.ok_or_else(|| OfflineError::Rejected("the directory is not empty".to_owned()))
    }

    /// Takes an empty directory or that of a standby. Returns `None` for one that is ready to serve.
    pub async fn for_standby(target: Target) -> Result<Option<Self>, OfflineError> {
        Self::open(target, folder::STANDBY).await
    }

    async fn open(target: Target, name: &'static str) -> Result<Option<Self>, OfflineError> {
        let vfs = Arc::clone(&target.seams.vfs);
        blocking(&*vfs, move || {
            let Some(folder) = Folder::open(Arc::clone(&target.seams.vfs), &target.config.data_dir, name)?
            else {
                return Ok(None);
            };
            let mut state = None;
            for number in folder.states()? {
                if let Some(progress) = folder.load::<Progress>(&folder.state(number).join(PROGRESS_FILE))? {
                    check_header(&progress.base, &target.config, || {
                        refuse(target.if_authenticated.as_ref())
                    })?;
                    state = Some(State {
                        number,
                        progress,
                        feed: None,
                    });
                    break;
                }
            }
            let number = state.as_ref().map(|state| state.number);
            folder.keep_only(number)?;
            Ok(Some(Self {
                promotion: folder.load(&folder.path.join(PROMOTION_FILE))?,
                folder: Arc::new(folder),
                is_restore: name == folder::RESTORING,
                next_state: number.unwrap_or(0) + 1,
                new_keys: BTreeSet::new(),
                missing_keys: BTreeSet::new(),
                state,
                target,
            }))
        })
        .await
    }

    /// `None` until a base is adopted.
    pub fn progress(&self) -> Option<&Progress> {
        self.state.as_ref().map(|state| &state.progress)
    }

    /// Makes the archive's records after `record` count as unread. Reading one twice is harmless.
    pub fn rewind(&mut self, record: u64) {
        if let Some(state) = &mut self.state {
            state.progress.record = record;
        }
    }

    /// Deletes what an earlier unpacker has left, which must have ended.
    pub async fn unpacker(&mut self) -> Result<Unpacker, OfflineError> {
        self.delete_other_states().await?;
        let state = self.next_state;
        self.next_state += 1;
        Ok(Unpacker {
            vfs: Arc::clone(&self.target.seams.vfs),
            config: self.config_of(state),
            level_max: self.target.config.settings.feature_level_max,
            if_authenticated: self.target.if_authenticated.clone(),
            state,
            replaces: self.progress().map(|progress| progress.at),
        })
    }

    /// Replaces the current state with a base. An error keeps the current one.
    pub async fn adopt(&mut self, base: Unpacked, series: u64) -> Result<(), OfflineError> {
        // First, because memory need not hold two states.
        self.close().await;
        let (number, summary) = (base.state, base.summary);
        let progress = Progress {
            at: summary.header.created,
            base: summary.header,
            base_checksum: summary.checksum,
            series,
            record: base.record,
            last_indexes: summary.last_indexes,
            keys: base.keys,
        };
        let feed = self.open_feed(number, &progress).await?;
        let saved = async {
            self.check_catalog(&feed)?;
            self.save(number, progress.clone()).await
        };
        if let Err(error) = saved.await {
            feed.close().await;
            return Err(error);
        }
        let feed = Some(feed);
        self.state = Some(State {
            number,
            progress,
            feed,
        });
        self.delete_other_states().await
    }

    /// Stores some entries of the next point, without applying them. Those that are stored already are
    /// skipped.
    pub async fn append(&mut self, batches: Vec<(PartitionId, Vec<WalEntry>)>) -> Result<(), OfflineError> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (group, entries) in batches {
            for entry in &entries {
                feed::inspect(
                    group,
                    entry,
                    self.target.config.settings.feature_level_max,
                    &mut self.new_keys,
                )?;
            }
            groups.entry(group).or_default().extend(entries);
        }
        let (feed, _) = self.opened().await?;
        // At once, so that one sync serves all groups.
        let appended = join_all(
            groups
                .into_iter()
                .map(|(group, entries)| feed.append(group, entries)),
        )
        .await;
        self.close_on_error(appended.into_iter().collect()).await
    }

    /// Applies the point that ends at `last_indexes`. All its entries, and no later ones, must have been
    /// appended.
    pub async fn commit(
        &mut self,
        record: u64,
        at: WallTime,
        last_indexes: Vec<(PartitionId, u64)>,
    ) -> Result<(), OfflineError> {
        let keys = std::mem::take(&mut self.new_keys);
        let (feed, mut progress) = self.opened().await?;
        if !last_indexes
            .iter()
            .map(|(group, _)| *group)
            .eq(progress.base.groups())
        {
            return Err(io::Error::other("the point and its base have different partitions").into());
        }
        if let Some((group, index)) = last_indexes
            .iter()
            .find(|(id, index)| feed.end(*id) != Some(*index))
        {
            let missing = feed::missing(*group, *index);
            return self.close_on_error(Err(missing)).await;
        }
        (progress.record, progress.at, progress.last_indexes) = (record, at, last_indexes);
        if !keys.is_empty() {
            let earlier = std::mem::replace(&mut progress.keys, keys);
            let missing = self.lacks(self.missing_keys.iter().chain(&earlier));
            self.missing_keys = missing.into_iter().take(feed::KEYS_MAX).collect();
            // So that a restart does not forget them.
            progress.keys.extend(&self.missing_keys);
        }
        let number = self.state.as_ref().map_or(0, |state| state.number);
        self.save(number, progress.clone()).await?;
        self.state
            .iter_mut()
            .for_each(|state| state.progress = progress.clone());
        let (feed, _) = self.opened().await?;
        let committed = feed.commit(&progress.last_indexes).await;
        if committed.is_ok() {
            feed.wait_for_maintenance().await;
        }
        self.close_on_error(committed).await
    }

    /// Opens the state, and fails if this node's settings do not allow it to serve the data.
    pub async fn check(&mut self) -> Result<(), OfflineError> {
        self.opened().await?;
        let feed = self.state.as_ref().and_then(|state| state.feed.as_ref());
        feed.map_or(Ok(()), |feed| self.check_catalog(feed))
    }

    fn check_catalog(&self, feed: &Feed) -> Result<(), OfflineError> {
        let level = feature_level(&feed.replicas);
        if level > self.target.config.settings.feature_level_max {
            return Err(OfflineError::Rejected(format!(
                "the cluster is at feature level {level}: upgrade this node, or remove its feature_level_max"
            )));
        }
        let has_api_keys = feed
            .replicas
            .catalog
            .machine()
            .api_keys_from(ApiKeyId(0))
            .next()
            .is_some();
        refuse(self.target.if_authenticated.as_ref().filter(|_| has_api_keys))
    }

    pub fn set_encryption_keys(&mut self, keys: Vec<EncryptionKey>) {
        self.target.config.encryption_keys = keys;
    }

    /// Why this node could not decrypt or encrypt the messages of the encrypted queues.
    pub fn key_problem(&self) -> Option<String> {
        let state = self.state.as_ref()?;
        let advice = "copy the cluster's encryption_key_file to this node";
        if let Some(key) = self
            .lacks(self.missing_keys.iter().chain(&state.progress.keys))
            .first()
        {
            return Some(format!("encryption key {key:08x} is missing: {advice}"));
        }
        let catalog = state.feed.as_ref()?.replicas.catalog.machine();
        let lacks_any = self.target.config.encryption_keys.is_empty()
            && (catalog.queues().any(|queue| queue.settings.encryption_enabled)
                || catalog.messages().queues().any(|queue| queue.is_encrypted()));
        lacks_any.then(|| format!("a queue is encrypted, and this node has no key: {advice}"))
    }

    fn lacks<'a>(&self, keys: impl Iterator<Item = &'a u32>) -> BTreeSet<u32> {
        let own: Vec<_> = self.target.config.encryption_keys.iter().map(key_id).collect();
        keys.copied().filter(|key| !own.contains(key)).collect()
    }

    /// The cluster id of a promotion that this standby has begun.
    pub fn promotion(&self) -> Option<u64> {
        self.promotion
    }

    /// Chooses the new cluster's id once, and stores it, so that the standby knows its own promotion after a
    /// restart.
    pub async fn begin_promotion(&mut self) -> Result<u64, OfflineError> {
        let id = self.promotion.unwrap_or_else(|| rand::random::<u64>().max(1));
        let folder = Arc::clone(&self.folder);
        let save = move || Ok(folder.save(&folder.path, PROMOTION_FILE, &id)?);
        blocking(&*self.target.seams.vfs, save).await?;
        self.promotion = Some(id);
        Ok(id)
    }

    /// Makes the last whole point the data of a new cluster, with this node as its only voter. Drop `self`
    /// before that starts.
    ///
    /// An error may come after the decisive write, so the directory must then be opened again, or deleted.
    pub async fn finish(&mut self) -> Result<u64, OfflineError> {
        self.check().await?;
        let (feed, progress) = self.opened().await?;
        let stamps = feed.replicas.catalog.machine().stamps();
        let stamps = Stamps {
            wall: progress.at.max(stamps.wall),
            ..stamps
        };
        feed.stop().await;
        let wal = feed.replicas.wal.clone();
        let number = self.state.take().map_or(0, |state| state.number);
        let config = self.config_of(number);
        let identity = Identity {
            cluster: config.cluster.clone(),
            cluster_id: self
                .promotion
                .unwrap_or_else(|| restored::cluster_id(progress.base_checksum)),
            node: config.node,
            generation: rand::random::<u64>() & GENERATION_MAX,
            partitions: config.partitions,
            voters: Vec::new(),
        };
        let (folder, is_restore) = (Arc::clone(&self.folder), self.is_restore);
        let vfs = Arc::clone(&self.target.seams.vfs);
        blocking(&*self.target.seams.vfs, move || {
            let data = DataDir { config, vfs, wal };
            let reset = reset(&data, &progress, identity.raft_id(), stamps, is_restore);
            data.wal.close();
            reset?;
            identity
                .write(&*data.vfs, &data.config.data_dir)
                .map_err(io::Error::other)?;
            folder.install(number)?;
            Ok(identity.cluster_id)
        })
        .await
    }

    /// Stops the replicas. They are opened again when they are needed.
    pub async fn close(&mut self) {
        if let Some(feed) = self.state.as_mut().and_then(|state| state.feed.take()) {
            feed.close().await;
        }
    }

    /// Deletes all data.
    pub async fn delete(mut self) -> Result<(), OfflineError> {
        self.close().await;
        let folder = self.folder;
        blocking(&*self.target.seams.vfs, move || Ok(folder.delete()?)).await
    }

    /// Frees the space of a base that was not adopted. Its unpacker must have ended.
    pub async fn delete_other_states(&self) -> Result<(), OfflineError> {
        let (folder, kept) = (
            Arc::clone(&self.folder),
            self.state.as_ref().map(|state| state.number),
        );
        blocking(&*self.target.seams.vfs, move || Ok(folder.keep_only(kept)?)).await
    }

    async fn opened(&mut self) -> Result<(&Feed, Progress), OfflineError> {
        let no_base = || io::Error::other("no base is loaded");
        let state = self.state.as_ref().ok_or_else(no_base)?;
        let (number, progress) = (state.number, state.progress.clone());
        let feed = match self.state.as_mut().and_then(|state| state.feed.take()) {
            Some(feed) => feed,
            None => {
                // A save that failed may have replaced the file all the same, and the log is about to be cut.
                self.save(number, progress.clone()).await?;
                self.open_feed(number, &progress).await?
            }
        };
        Ok((
            self.state.as_mut().ok_or_else(no_base)?.feed.insert(feed),
            progress,
        ))
    }

    async fn open_feed(&self, number: u64, progress: &Progress) -> Result<Feed, OfflineError> {
        let Target { config, seams, .. } = &self.target;
        let dir = self.folder.state(number);
        let feed = Feed::open(dir, progress.last_indexes.clone(), config, seams).await?;
        if let Err(error) = feed.commit(&progress.last_indexes).await {
            feed.close().await;
            return Err(error.into());
        }
        Ok(feed)
    }

    async fn close_on_error(&mut self, outcome: io::Result<()>) -> Result<(), OfflineError> {
        if outcome.is_err() {
            self.close().await;
        }
        Ok(outcome?)
    }

    async fn save(&self, number: u64, progress: Progress) -> Result<(), OfflineError> {
        let folder = Arc::clone(&self.folder);
        let save = move || Ok(folder.save(&folder.state(number), PROGRESS_FILE, &progress)?);
        blocking(&*self.target.seams.vfs, save).await
    }

    fn config_of(&self, state: u64) -> NodeConfig {
        NodeConfig {
            data_dir: self.folder.state(state),
            ..self.target.config.clone()
        }
    }
}

/// Until the identity is written, opening the state undoes this.
fn reset(
    data: &DataDir,
    progress: &Progress,
    raft_id: u64,
    stamps: Stamps,
    is_restore: bool,
) -> io::Result<()> {
    for &(group, index) in &progress.last_indexes {
        laneway_raft::rewind(&data.wal, group, index)?;
    }
    let entry = CatalogEntry {
        stamps,
        commands: Vec::new(),
    };
    data.reset_members(raft_id, progress.base.partitions, entry)?;
    if is_restore {
        restored::mark_undecided(&*data.vfs, &data.config.data_dir, &data.wal)?;
    }
    Ok(())
}

fn refuse(reason: Option<&String>) -> Result<(), OfflineError> {
    reason.map_or(Ok(()), |reason| Err(OfflineError::Rejected(reason.clone())))
}

async fn blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> Result<T, OfflineError> + Send + 'static,
) -> Result<T, OfflineError> {
    run_blocking(vfs, work).await.map_err(io::Error::other)?
}
