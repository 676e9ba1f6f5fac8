//! The data directory of a standby, or of an unfinished restore from an archive. Calls block.
//!
//! Each loaded base is a numbered **state** in a folder of its own. The newest state with a progress file
//! counts. An identity in a state means that it has become a new cluster, and only remains to be moved into
//! the data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use laneway_replica::IDENTITY_FILE;
use laneway_storage::vfs::{Vfs, VfsLock};
use laneway_storage::{codec, failpoint};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::OfflineError;
use crate::backup::offline::lock;
use crate::backup::restore::check_empty;
use crate::cluster::{pending_nodes, restored};
use crate::identity::write_whole;

pub(super) const STANDBY: &str = "standby";
pub(super) const RESTORING: &str = "restoring";
pub(super) const PROGRESS_FILE: &str = "progress";

/// Holds the id of the cluster that this standby has begun to become.
pub(super) const PROMOTION_FILE: &str = "promotion";

/// Empty until the end. No release starts on a catalog without an identity.
const CATALOG: &str = "catalog";

/// In the order of moving.
const INSTALLED: [&str; 6] = [
    "wal",
    "partitions",
    CATALOG,
    pending_nodes::FILE,
    restored::FILE,
    IDENTITY_FILE,
];

#[derive(Debug)]
pub(super) struct Folder {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    pub(super) path: PathBuf,
    _lock: Box<dyn VfsLock>,
}

impl Folder {
    /// Takes an empty data directory. A standby also takes its own; it gets `None` for that of a serving
    /// node.
    pub(super) fn open(vfs: Arc<dyn Vfs>, dir: &Path, name: &str) -> Result<Option<Self>, OfflineError> {
        vfs.create_dir_all(dir)?;
        let path = dir.join(name);
        let check = || -> Result<(), OfflineError> {
            let is_known = vfs.exists(&path)? || vfs.exists(&dir.join(IDENTITY_FILE))?;
            if name == STANDBY && is_known {
                return Ok(());
            }
            check_empty(&*vfs, dir)
        };
        // Before locking, to leave no lock file among other data, and again in case a node ran in between.
        check()?;
        let lock = lock(&*vfs, dir)?;
        check()?;
        if vfs.exists(&dir.join(IDENTITY_FILE))? {
            vfs.remove_dir_all(&path)?;
            return Ok(None);
        }
        vfs.create_dir_all(&path)?;
        let folder = Self {
            vfs,
            data_dir: dir.to_owned(),
            path,
            _lock: lock,
        };
        for state in folder.states()? {
            if folder.vfs.exists(&folder.state(state).join(IDENTITY_FILE))? {
                folder.install(state)?;
                return Ok(None);
            }
        }
        folder.vfs.create_dir_all(&dir.join(CATALOG))?;
        Ok(Some(folder))
    }

    pub(super) fn state(&self, number: u64) -> PathBuf {
        self.path.join(number.to_string())
    }

    /// Newest first.
    pub(super) fn states(&self) -> io::Result<Vec<u64>> {
        let names = self.vfs.list(&self.path)?;
        let mut states: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        states.sort_unstable_by(|a, b| b.cmp(a));
        Ok(states)
    }

    pub(super) fn keep_only(&self, kept: Option<u64>) -> io::Result<()> {
        for state in self.states()?.into_iter().filter(|state| Some(*state) != kept) {
            // First, so that a half-deleted state never counts.
            let (dir, progress) = (self.state(state), self.state(state).join(PROGRESS_FILE));
            if self.vfs.exists(&progress)? {
                self.vfs.remove(&progress)?;
                self.sync(&dir)?;
            }
            self.vfs.remove_dir_all(&dir)?;
        }
        self.sync(&self.path)
    }

    /// Moves a state into the data directory. Repeating it is harmless.
    pub(super) fn install(&self, state: u64) -> io::Result<()> {
        let from = self.state(state);
        for name in INSTALLED {
            if !self.vfs.exists(&from.join(name))? {
                continue;
            }
            if name == CATALOG {
                self.vfs.remove_dir_all(&self.data_dir.join(name))?;
                self.sync(&self.data_dir)?;
            }
            self.vfs.rename(&from.join(name), &self.data_dir.join(name))?;
            failpoint::hit("voters-renamed");
            self.sync(&self.data_dir)?;
            self.sync(&from)?;
        }
        self.vfs.remove_dir_all(&self.path)?;
        self.sync(&self.data_dir)
    }

    /// Leaves only the lock file.
    pub(super) fn delete(&self) -> io::Result<()> {
        restored::delete_data(&*self.vfs, &self.data_dir)?;
        self.vfs.remove_dir_all(&self.path)?;
        self.sync(&self.data_dir)
    }

    fn sync(&self, dir: &Path) -> io::Result<()> {
        self.vfs.sync_dir(dir)?;
        failpoint::hit("voters-dir-synced");
        Ok(())
    }

    pub(super) fn save(&self, dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
        let mut bytes = codec::encode(value);
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        write_whole(&*self.vfs, dir, &dir.join(name), &bytes, failpoint::VOTERS)
    }

    pub(super) fn load<T: DeserializeOwned>(&self, file: &Path) -> Result<Option<T>, OfflineError> {
        let bytes = match self.vfs.read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let body = bytes
            .split_last_chunk()
            .filter(|(body, sum)| xxh3_64(body).to_le_bytes() == **sum);
        let value = body.and_then(|(body, _)| codec::decode(body).ok());
        value.map(Some).ok_or_else(|| {
            OfflineError::Rejected(format!(
                "{} is corrupt, or of a newer release: empty the data directory to load the archive again",
                file.display()
            ))
        })
    }
}

/// Whether `dir` holds a standby that was not promoted.
pub fn is_standby_dir(dir: &Path) -> bool {
    dir.join(STANDBY).exists() && !dir.join(IDENTITY_FILE).exists()
}
