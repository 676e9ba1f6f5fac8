//! The production [`RowStore`], for the payload locations that do not fit in memory. Only this file
//! uses sled.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use sled::Db;

use super::{ROW_BATCH_MAX, RowChange, RowStore, RowStoreError, StoredRow};
use crate::vfs::{RealVfs, Vfs};

/// Bytes of pages that sled keeps in memory. It counts their size on disk, and they take several times that.
const CACHE_BYTES: u64 = 2 * 1024 * 1024;

/// A sled database, empty whenever it is opened. One per node; each partition has keys of its own.
///
/// The first write creates the database. Only a large backlog needs it, and even an empty one allocates 27
/// MiB.
#[derive(Debug)]
pub struct SledRowStore {
    dir: PathBuf,
    state: Mutex<State>,
}

/// Each `clear` starts a *generation* in a new directory, because sled may still hold a failed database open.
#[derive(Debug)]
struct State {
    generation: u64,
    /// `None` until this generation has rows.
    db: Option<Db>,
}

impl SledRowStore {
    /// The memory to plan for a store that has rows: the empty database, its cache and a batch.
    pub const MEMORY_BYTES: u64 = 48 * 1024 * 1024;

    /// Opens an empty store, and deletes everything in `dir`, so corruption from an earlier process is
    /// harmless.
    ///
    /// If the database cannot be created later, for example on a full disk, that write fails and the next
    /// tries again. Errors: `dir` could not be emptied.
    pub fn open(dir: &Path) -> Result<Self, RowStoreError> {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        Ok(Self {
            dir: dir.to_owned(),
            state: Mutex::new(State {
                generation: 1,
                db: None,
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // At worst, a panic inside sled leaves a database that returns errors, and is then cleared.
        self.state.lock()
    }

    fn db_for_writing(&self) -> Result<Db, RowStoreError> {
        let mut state = self.lock();
        if let Some(db) = &state.db {
            return Ok(db.clone());
        }
        let path = self.dir.join(state.generation.to_string());
        // sled has no setting for file modes. The private directory protects the files that it creates later.
        RealVfs.create_dir_all(&path)?;
        let config = sled::Config::new()
            .path(&path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None);
        let db = config.open().map_err(failed)?;
        if let Err(error) = RealVfs.make_private(&path, true) {
            tracing::debug!(file = %path.display(), %error, "cannot make the row store's files private");
        }
        Ok(state.db.insert(db).clone())
    }

    fn db(&self) -> Option<Db> {
        self.lock().db.clone()
    }
}

fn failed(error: sled::Error) -> RowStoreError {
    io::Error::from(error).into()
}

fn owned((key, value): (sled::IVec, sled::IVec)) -> StoredRow {
    (key.to_vec(), value.to_vec())
}

impl RowStore for SledRowStore {
    fn put_batch(&self, changes: &[RowChange]) -> Result<(), RowStoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        let db = self.db_for_writing()?;
        for part in changes.chunks(ROW_BATCH_MAX) {
            let mut batch = sled::Batch::default();
            for (key, value) in part {
                match value {
                    Some(value) => batch.insert(key.as_slice(), value.as_slice()),
                    None => batch.remove(key.as_slice()),
                }
            }
            db.apply_batch(batch).map_err(failed)?;
        }
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowStoreError> {
        let Some(db) = self.db() else { return Ok(None) };
        Ok(db.get(key).map_err(failed)?.map(|value| value.to_vec()))
    }

    fn range(&self, from: &[u8], to: &[u8], rows_max: usize) -> Result<Vec<StoredRow>, RowStoreError> {
        let Some(db) = self.db().filter(|_| from < to) else {
            return Ok(Vec::new());
        };
        db.range(from..to)
            .take(rows_max)
            .map(|row| row.map(owned).map_err(failed))
            .collect()
    }

    fn last_at_or_before(&self, lowest: &[u8], key: &[u8]) -> Result<Option<StoredRow>, RowStoreError> {
        let Some(db) = self.db().filter(|_| lowest <= key) else {
            return Ok(None);
        };
        db.range(lowest..=key)
            .next_back()
            .map(|row| row.map(owned).map_err(failed))
            .transpose()
    }

    fn remove_prefix(&self, prefix: &[u8]) -> Result<(), RowStoreError> {
        let Some(db) = self.db() else { return Ok(()) };
        loop {
            let keys: Vec<sled::IVec> = db
                .scan_prefix(prefix)
                .keys()
                .take(ROW_BATCH_MAX)
                .collect::<Result<_, _>>()
                .map_err(failed)?;
            if keys.is_empty() {
                return Ok(());
            }
            let mut batch = sled::Batch::default();
            keys.into_iter().for_each(|key| batch.remove(key));
            db.apply_batch(batch).map_err(failed)?;
        }
    }

    fn clear(&self) -> Result<(), RowStoreError> {
        let mut state = self.lock();
        let old = self.dir.join(state.generation.to_string());
        state.db = None;
        if let Err(error) = std::fs::remove_dir_all(&old)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %old.display(), %error, "could not remove an old row store");
        }
        state.generation += 1;
        Ok(())
    }

    fn generation(&self) -> u64 {
        self.lock().generation
    }

    fn bytes(&self) -> u64 {
        self.db().and_then(|db| db.size_on_disk().ok()).unwrap_or(0)
    }
}
