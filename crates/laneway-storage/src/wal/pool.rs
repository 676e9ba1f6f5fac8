//! Free segment files, preallocated and ready, so that the hot path allocates nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::failpoint;
use crate::vfs::{Vfs, VfsFile, is_full};

/// Ending of a finished free file.
pub(crate) const FREE_SUFFIX: &str = ".free";
/// Ending of a file that is being made; removed at the next start.
pub(crate) const UNFINISHED_SUFFIX: &str = ".tmp";

/// Bytes of a new file that are written with zeros. The writer fills the rest where that pays.
const PREFILLED_BYTES: u64 = 64 * 1024;

/// Size of a log's first files, so that a node with little data takes little space.
pub(crate) const INITIAL_FILE_BYTES: u64 = 4 * 1024 * 1024;

/// The first segment and its spare.
const INITIAL_FILES: u64 = 2;

/// Calls of [`Pool::trim`] without a new segment, after which surplus files are deleted.
const IDLE_TRIMS: u32 = 10;

/// A free file under its pool name.
#[derive(Debug)]
pub(crate) struct FreeFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn VfsFile>,
    pub(crate) bytes: u64,
    /// Up to where it is known to have been written, so that zeros would gain nothing.
    pub(crate) filled: u64,
}

#[derive(Debug)]
pub(crate) struct Pool {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    pub(crate) segment_bytes: u64,
    state: Mutex<PoolState>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct PoolState {
    free: Vec<FreeFile>,
    next_name: u64,
    /// A roll took the last spare: the pool's thread should make another.
    wanted: bool,
    closing: bool,
    warned: bool,
    trims_since_take: u32,
}

impl Pool {
    /// A pool with the free files found in `dir`.
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        segment_bytes: u64,
        free: Vec<FreeFile>,
        next_name: u64,
    ) -> Self {
        let state = Mutex::new(PoolState {
            free,
            next_name,
            ..PoolState::default()
        });
        Self {
            vfs,
            dir,
            segment_bytes,
            state,
            wake: Condvar::new(),
        }
    }

    /// A ready file of at least `bytes_min`, if there is one. Whoever takes the last one wakes the pool's thread.
    pub(crate) fn take(&self, bytes_min: u64) -> Option<FreeFile> {
        let mut state = self.lock();
        state.trims_since_take = 0;
        let found = state.free.iter().rposition(|free| free.bytes >= bytes_min);
        let file = found.map(|at| state.free.remove(at));
        if state.free.is_empty() {
            state.wanted = true;
            self.wake.notify_all();
        }
        file
    }

    /// Adds a file that lies under a pool name durably.
    pub(crate) fn put(&self, file: FreeFile) {
        self.lock().free.push(file);
    }

    pub(crate) fn free_files(&self) -> usize {
        self.lock().free.len()
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.lock().free.iter().map(|free| free.bytes).sum()
    }

    /// See [`super::Wal::trim_spares`].
    pub(crate) fn trim(&self) {
        let mut state = self.lock();
        state.trims_since_take = state.trims_since_take.saturating_add(1);
        if state.trims_since_take < IDLE_TRIMS || state.free.len() <= 1 {
            return;
        }
        let surplus = state.free.remove(0);
        drop(state);
        if let Err(error) = self.vfs.remove(&surplus.path) {
            tracing::warn!(file = %surplus.path.display(), %error, "cannot delete a spare log segment");
        }
    }

    /// A pool name that no file has.
    pub(crate) fn new_path(&self) -> PathBuf {
        let mut state = self.lock();
        state.next_name += 1;
        self.dir.join(format!("{:010}{FREE_SUFFIX}", state.next_name))
    }

    /// Makes a file of at least `bytes_min`: allocated, synced, then named.
    pub(crate) fn create(&self, bytes_min: u64) -> io::Result<FreeFile> {
        let is_initial = self.lock().next_name < INITIAL_FILES && bytes_min <= INITIAL_FILE_BYTES;
        let bytes = if is_initial {
            self.segment_bytes.min(INITIAL_FILE_BYTES)
        } else {
            self.segment_bytes
        };
        let path = self.new_path();
        let unfinished = path.with_extension(&UNFINISHED_SUFFIX[1..]);
        let made = self.make(&unfinished, &path, bytes);
        if made.is_err() {
            // Gives the space back; if that fails too, the next start does it.
            let _ = self.vfs.remove(&unfinished);
        }
        Ok(FreeFile {
            path,
            file: made?,
            bytes,
            filled: PREFILLED_BYTES,
        })
    }

    fn make(&self, unfinished: &Path, path: &Path, bytes: u64) -> io::Result<Arc<dyn VfsFile>> {
        let file = self.vfs.create(unfinished)?;
        failpoint::hit("pool-created");
        file.preallocate(bytes)?;
        file.write_zeros(0, bytes.min(PREFILLED_BYTES))?;
        failpoint::hit("pool-filled");
        file.sync_data()?;
        failpoint::hit("pool-synced");
        self.vfs.rename(unfinished, path)?;
        failpoint::hit("pool-renamed");
        self.vfs.sync_dir(&self.dir)?;
        failpoint::hit("pool-dir-synced");
        Ok(file)
    }

    /// See [`super::Wal::reserve`].
    pub(crate) fn reserve(&self) -> bool {
        if self.free_files() > 0 {
            return true;
        }
        let made = self.create(0);
        let mut state = self.lock();
        state.wanted = false;
        match made {
            Ok(file) => {
                state.free.push(file);
                state.warned = false;
                true
            }
            Err(error) => {
                if !state.warned {
                    state.warned = true;
                    let full = is_full(&error);
                    tracing::warn!(%error, full, "no spare log segment could be made");
                }
                false
            }
        }
    }

    /// Makes a spare if the last one was taken.
    pub(crate) fn make_wanted(&self) {
        if std::mem::take(&mut self.lock().wanted) {
            self.reserve();
        }
    }

    /// The pool's thread: makes a spare whenever the last one was taken.
    pub(crate) fn run(&self) {
        loop {
            let mut state = self.lock();
            while !state.wanted && !state.closing {
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            if state.closing {
                return;
            }
            state.wanted = false;
            drop(state);
            self.reserve();
        }
    }

    pub(crate) fn close(&self) {
        self.lock().closing = true;
        self.wake.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
