//! The dedup store, which remembers recent pushes so that the leader can detect duplicates.
//!
//! It has one row per transaction id, kept for the queue's dedup window, and one row per push, kept while a
//! gateway may retry it. The leader decides what is a duplicate. See `docs/internals/push-deduplication.md`.
//!
//! It is a small LSM tree. New rows are in memory. Each checkpoint freezes them and writes them to an
//! immutable sorted file with a Bloom filter. Files of similar size are merged, so there are rarely more than
//! a dozen. The checkpoint's manifest lists the files, and replaying the log restores the later rows.
//!
//! A row takes 32 bytes in memory, and about 33.5 in a file. An open file keeps its filter (10 bits per row)
//! and its index (8 bytes per page of 127 rows) in memory.
//!
//! **Invariants.** A lookup finds a key's newest row, whether it is in memory or in a file. A row is dropped
//! only when its window has ended or its queue is deleted.

mod file;
mod filter;
mod memory;
mod merge;
mod purge;
mod share;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use laneway_core::command::RequestKey;
use laneway_core::ids::{Offset, QueueId};
use laneway_core::time::WallTime;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::damage::{Damage, DamagedFile, ScrubCursor};
use crate::failpoint;
use crate::sealed::{self, FileError, number_of};
use crate::vfs::Vfs;

pub(crate) use file::{DEDUP_ENDING, FORMAT};
use file::{DedupFile, DedupFileWriter, Layout};
pub use file::{DedupFileName, check_dedup_bytes};
use memory::{MemoryRows, Row, RowValue};
use purge::QueueTag;

/// Key of a row: a hash of queue incarnation, lane name and transaction id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct DedupKey(pub u128);

/// Limits of a dedup store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupOptions {
    /// The store is full when its files and in-memory rows reach this many bytes. Default 1 GiB.
    pub bytes_max: u64,
    /// The store is full at this many rows in memory, which means a checkpoint is overdue. Default 4 000 000.
    pub rows_in_memory_max: u64,
}

impl Default for DedupOptions {
    fn default() -> Self {
        Self {
            bytes_max: 1 << 30,
            rows_in_memory_max: 4_000_000,
        }
    }
}

/// The limit that a full dedup store has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DedupBound {
    /// [`DedupOptions::bytes_max`]. Space is freed when rows expire.
    Bytes,
    /// [`DedupOptions::rows_in_memory_max`]. Space is freed by the next checkpoint.
    RowsInMemory,
}

/// What a dedup store holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupStats {
    /// Rows in memory, frozen ones included.
    pub rows_in_memory: u64,
    /// Rows in files, including expired rows that are not dropped yet.
    pub rows_in_files: u64,
    /// Files in use.
    pub files: u64,
    /// Total length of those files.
    pub file_bytes: u64,
    /// Bytes of memory taken by rows, filters and page indexes, roughly.
    pub memory_bytes: u64,
}

/// A dedup file could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum DedupError {
    /// An I/O error or corruption in a file.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file that the checkpoint lists is missing.
    #[error("dedup file {} is missing; restore the data directory from a backup, or move it aside and start empty", .0.display())]
    Missing(PathBuf),
}

/// The in-memory rows at the moment of a checkpoint. They are shared with the store, not copied.
#[derive(Clone, Debug)]
pub struct FrozenDedup {
    /// The queues that existed at that moment. `None` keeps the rows of all queues.
    live: Option<BTreeSet<QueueTag>>,
    rows: Vec<Arc<MemoryRows>>,
}

/// The dedup rows of one partition. The handle is cheap to clone.
///
/// The thread that applies entries calls [`insert`](Self::insert), and the maintenance thread calls
/// [`write`](Self::write). Any thread may call [`get`](Self::get).
#[derive(Clone, Debug)]
pub struct DedupStore {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    options: DedupOptions,
    state: RwLock<State>,
    /// The number of the next file. Its lock is held while files are written.
    next_file: Mutex<u64>,
    damage: Damage,
}

#[derive(Debug, Default)]
struct State {
    current: MemoryRows,
    /// Oldest first.
    frozen: Vec<Arc<MemoryRows>>,
    /// By age of their rows, oldest first.
    files: Vec<Arc<DedupFile>>,
    /// The latest timestamp seen, which the store uses as the current time.
    wall: WallTime,
    /// Rows older than this may be dropped.
    expired_before: WallTime,
}

impl State {
    fn in_memory(&self) -> impl Iterator<Item = &MemoryRows> {
        self.frozen.iter().map(|rows| &**rows).chain([&self.current])
    }

    fn rows_in_memory(&self) -> u64 {
        self.in_memory().map(MemoryRows::len).sum()
    }

    fn file_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

impl DedupStore {
    /// Opens the store in `dir`, which is created if missing, with the `files` that the checkpoint's manifest
    /// lists. Other dedup files there are deleted.
    ///
    /// Errors: a listed file is missing or corrupt. Filters and indexes are verified now, and pages when
    /// read.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        options: DedupOptions,
        files: &[DedupFileName],
    ) -> Result<Self, DedupError> {
        vfs.create_dir_all(&dir)
            .map_err(|error| FileError::io(&dir, error))?;
        let names = sealed::list_sealed(&*vfs, &dir)?;
        let numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| number_of(name, DEDUP_ENDING))
            .collect();
        let next = numbers
            .iter()
            .chain(files.iter().map(|name| &name.0))
            .max()
            .map_or(1, |number| number + 1);
        let mut state = State::default();
        for name in files {
            let path = dir.join(name.to_string());
            let file = match DedupFile::open(&*vfs, &path, *name) {
                Err(error) if error.is_missing() => return Err(DedupError::Missing(path)),
                other => other?,
            };
            state.wall = state.wall.max(file.wall_max);
            state.files.push(Arc::new(file));
        }
        let shared = Shared {
            vfs,
            dir,
            options,
            state: RwLock::new(state),
            next_file: Mutex::new(next),
            damage: Damage::default(),
        };
        let store = Self {
            shared: Arc::new(shared),
        };
        store.remove_unlisted(files)?;
        Ok(store)
    }

    /// The key of a message.
    pub fn key(queue: QueueId, lane: &str, transaction_id: &str) -> DedupKey {
        Self::key_of_bytes(queue, lane, transaction_id.as_bytes())
    }

    /// [`Self::key`] for an id that is read from a frame.
    pub fn key_of_bytes(queue: QueueId, lane: &str, transaction_id: &[u8]) -> DedupKey {
        let parts = [&queue.0.to_le_bytes(), lane.as_bytes(), &[0], transaction_id];
        DedupKey(hash_parts(&parts, 0))
    }

    /// The key of a push that may be retried. Its row has the offset of the push's first message.
    pub fn push_key(queue: QueueId, lane: &str, push: &RequestKey) -> DedupKey {
        let id: [&[u8]; 2] = if push.is_of_gateway() {
            [&[], &[]]
        } else {
            [push.id.as_bytes(), &[0]]
        };
        let (queue, part, content) = (
            queue.0.to_le_bytes(),
            push.part.to_le_bytes(),
            push.content.to_le_bytes(),
        );
        // A different seed keeps these keys apart from those of transaction ids.
        DedupKey(hash_parts(
            &[&queue, &part, &content, id[0], id[1], lane.as_bytes()],
            1,
        ))
    }

    /// Records a stored message, in memory only. If a key has several rows, the newest one wins.
    ///
    /// `wall` is exact up to the year 2112, `offset` up to 40 bits. A row is kept for at least
    /// `window_seconds`.
    pub fn insert(&self, key: DedupKey, offset: Offset, wall: WallTime, window_seconds: u64) {
        self.insert_tagged(None, [(key, offset)], wall, window_seconds);
    }

    /// [`Self::insert`] for a row that is freed when its queue is deleted: see [`Self::freeze_for`].
    pub fn insert_for(
        &self,
        queue: QueueId,
        key: DedupKey,
        offset: Offset,
        wall: WallTime,
        window_seconds: u64,
    ) {
        self.insert_all(queue, [(key, offset)], wall, window_seconds);
    }

    /// [`Self::insert_for`] for the messages of one push. Lookups wait while `rows` is read.
    pub fn insert_all(
        &self,
        queue: QueueId,
        rows: impl IntoIterator<Item = (DedupKey, Offset)>,
        wall: WallTime,
        window_seconds: u64,
    ) {
        self.insert_tagged(purge::tag_of(queue), rows, wall, window_seconds);
    }

    fn insert_tagged(
        &self,
        queue: Option<QueueTag>,
        rows: impl IntoIterator<Item = (DedupKey, Offset)>,
        wall: WallTime,
        window_seconds: u64,
    ) {
        let mut state = self.write_state();
        state.wall = state.wall.max(wall);
        for (key, offset) in rows {
            let value = RowValue::new(offset, wall, window_seconds);
            state.current.insert(Row { key, value, queue });
        }
    }

    /// The offset and timestamp in the newest row of `key`, unless that is older than `not_before`.
    ///
    /// It blocks to read a page from each file whose filter matches. Errors: a page could not be read.
    pub fn get(&self, key: DedupKey, not_before: WallTime) -> Result<Option<(Offset, WallTime)>, DedupError> {
        let (mut newest, files) = {
            let state = self.read_state();
            let frozen = state.frozen.iter().filter_map(|rows| rows.get(key));
            let newest = frozen.chain(state.current.get(key)).max_by_key(|(_, wall)| *wall);
            let may_have = |file: &&Arc<DedupFile>| {
                file.wall_max >= not_before && newest.is_none_or(|(_, wall)| file.wall_max > wall)
            };
            let files = state
                .files
                .iter()
                .filter(may_have)
                .filter(|file| file.may_hold(key));
            (newest, files.cloned().collect::<Vec<_>>())
        };
        for file in files {
            let found = file.get(key).map_err(|error| self.note_damage(error))?;
            newest = newest.into_iter().chain(found).max_by_key(|(_, wall)| *wall);
        }
        Ok(newest.filter(|(_, wall)| *wall >= not_before))
    }

    /// The limit that the store has reached, if any. The caller should reject pushes while it is full.
    pub fn full(&self) -> Option<DedupBound> {
        let state = self.read_state();
        let rows = state.rows_in_memory();
        if state.file_bytes() + rows * memory::ROW_BYTES >= self.shared.options.bytes_max {
            Some(DedupBound::Bytes)
        } else if rows >= self.shared.options.rows_in_memory_max {
            Some(DedupBound::RowsInMemory)
        } else {
            None
        }
    }

    /// Freezes the in-memory rows for a checkpoint, cheaply. Lookups still find them. The result includes
    /// rows that were frozen earlier and are not written yet.
    pub fn freeze(&self) -> FrozenDedup {
        let mut state = self.write_state();
        if !state.current.is_empty() {
            let rows = std::mem::take(&mut state.current);
            state.frozen.push(Arc::new(rows));
        }
        FrozenDedup {
            live: None,
            rows: state.frozen.clone(),
        }
    }

    /// Writes frozen rows to a file, then drops and merges files. Returns the list for the checkpoint's
    /// manifest.
    ///
    /// Every listed file is durable. Obsolete files stay on disk until [`DedupStore::remove_unlisted`] is
    /// called with the list of a durable manifest. After an error, unwritten rows stay in memory for the next
    /// checkpoint.
    pub fn write(&self, frozen: FrozenDedup) -> Result<Vec<DedupFileName>, DedupError> {
        let mut next_file = self
            .shared
            .next_file
            .lock()
            .expect("nobody panicked while writing");
        if !frozen.rows.is_empty() {
            let newest = self.write_rows(&frozen, &mut next_file)?;
            let mut state = self.write_state();
            state.files.extend(newest);
            state
                .frozen
                .retain(|rows| !frozen.rows.iter().any(|written| Arc::ptr_eq(written, rows)));
        }
        self.drop_expired();
        let purged = frozen
            .live
            .map_or(Ok(()), |live| self.purge(&live, &mut next_file));
        purged
            .and_then(|()| self.merge(&mut next_file))
            .map_err(|error| match error {
                DedupError::File(error) => DedupError::File(self.note_damage(error)),
                missing @ DedupError::Missing(_) => missing,
            })?;
        Ok(self.read_state().files.iter().map(|file| file.name).collect())
    }

    fn write_rows(
        &self,
        frozen: &FrozenDedup,
        next_file: &mut u64,
    ) -> Result<Option<Arc<DedupFile>>, DedupError> {
        let layout = Layout::new(frozen.rows.iter().any(|rows| rows.has_tags));
        let mut writer = self.new_file(next_file, layout, frozen.rows.iter().map(|rows| rows.len()).sum())?;
        memory::each_sorted(&frozen.rows, &mut |row| writer.push(row))?;
        Ok(self.finish_file(writer)?)
    }

    fn new_file(
        &self,
        next_file: &mut u64,
        layout: Layout,
        rows_max: u64,
    ) -> Result<DedupFileWriter, FileError> {
        let name = DedupFileName(*next_file);
        *next_file += 1;
        DedupFileWriter::create(&self.shared.vfs, &self.shared.dir, name, layout, rows_max)
    }

    fn finish_file(&self, writer: DedupFileWriter) -> Result<Option<Arc<DedupFile>>, FileError> {
        let Some(name) = writer.finish()? else {
            return Ok(None);
        };
        let path = self.shared.dir.join(name.to_string());
        Ok(Some(Arc::new(DedupFile::open(&*self.shared.vfs, &path, name)?)))
    }

    /// Lets the store drop the rows whose window has ended by `now`, and those older than `before`, which is
    /// `now` minus the longest window of any queue.
    ///
    /// The next [`DedupStore::write`] drops files that have only expired rows. Other rows go when files
    /// merge.
    pub fn expire(&self, before: WallTime, now: WallTime) {
        let mut state = self.write_state();
        state.expired_before = state.expired_before.max(before);
        state.wall = state.wall.max(now);
    }

    fn drop_expired(&self) {
        let mut state = self.write_state();
        let (before, now) = (state.expired_before, state.wall);
        state
            .files
            .retain(|file| file.wall_max >= before && file.kept_until >= now);
    }

    /// Deletes the files that are neither in `listed`, from the latest durable manifest, nor in use.
    pub fn remove_unlisted(&self, listed: &[DedupFileName]) -> Result<(), DedupError> {
        // With this lock no file is being written, so none is deleted before the store knows of it.
        let _writing = self
            .shared
            .next_file
            .lock()
            .expect("nobody panicked while writing");
        let shared = &self.shared;
        let used: Vec<DedupFileName> = self.read_state().files.iter().map(|file| file.name).collect();
        let names = shared
            .vfs
            .list(&shared.dir)
            .map_err(|error| FileError::io(&shared.dir, error))?;
        for name in names {
            let Some(number) = number_of(&name, DEDUP_ENDING).map(DedupFileName) else {
                continue;
            };
            if !listed.contains(&number) && !used.contains(&number) {
                let path = shared.dir.join(&name);
                sealed::remove(&*shared.vfs, &path)?;
                failpoint::hit("dedup-unlisted-removed");
                shared.damage.forget(&path);
            }
        }
        Ok(())
    }

    /// Starts a scrub of the files in use now.
    pub fn begin_scrub(&self) -> ScrubCursor {
        ScrubCursor::new(self.read_state().files.iter().map(|file| file.name.0).collect())
    }

    /// Verifies about `bytes_max` more bytes, at least one page. Returns the bytes read.
    ///
    /// A corrupt file is reported by [`DedupStore::damaged`], and the scrub continues with the next file.
    /// This blocks on the disk, but holds no lock meanwhile. Indexes and filters were verified when they were
    /// loaded.
    pub fn scrub(&self, cursor: &mut ScrubCursor, bytes_max: u64) -> u64 {
        let mut read = 0;
        while let Some(&number) = cursor.files.last()
            && read < bytes_max
        {
            let file = {
                let state = self.read_state();
                state.files.iter().find(|file| file.name.0 == number).cloned()
            };
            let page = usize::try_from(cursor.at).unwrap_or(usize::MAX);
            let Some(file) = file.filter(|file| page < file.pages()) else {
                cursor.next_file();
                continue;
            };
            cursor.at += 1;
            read += file.layout.page_bytes();
            if let Err(error) = file.page(page) {
                self.shared.damage.record(file.path(), &error);
                cursor.next_file();
            }
        }
        read
    }

    /// The files that are corrupt and still needed. Rows in other files stay readable.
    pub fn damaged(&self) -> Vec<DamagedFile> {
        self.shared.damage.list()
    }

    /// If `error` reports corruption, records its file as damaged. Returns the error unchanged.
    fn note_damage(&self, error: FileError) -> FileError {
        self.shared.damage.record_error(&error);
        error
    }

    pub fn stats(&self) -> DedupStats {
        let state = self.read_state();
        let bytes: u64 = state.in_memory().map(MemoryRows::memory_bytes).sum();
        DedupStats {
            rows_in_memory: state.rows_in_memory(),
            rows_in_files: state.files.iter().map(|file| file.rows).sum(),
            files: state.files.len() as u64,
            file_bytes: state.file_bytes(),
            memory_bytes: bytes + state.files.iter().map(|file| file.memory_bytes()).sum::<u64>(),
        }
    }

    fn read_state(&self) -> RwLockReadGuard<'_, State> {
        self.shared
            .state
            .read()
            .expect("nobody panicked while changing the state")
    }

    fn write_state(&self) -> RwLockWriteGuard<'_, State> {
        self.shared
            .state
            .write()
            .expect("nobody panicked while changing the state")
    }
}

/// Hashes the concatenation. For short input that is much cheaper than setting up the streaming hasher.
fn hash_parts(parts: &[&[u8]], seed: u64) -> u128 {
    let (mut short, mut length) = ([0; 128], 0);
    for part in parts {
        let Some(place) = short.get_mut(length..length + part.len()) else {
            return xxh3_128_with_seed(&parts.concat(), seed);
        };
        place.copy_from_slice(part);
        length += part.len();
    }
    xxh3_128_with_seed(&short[..length], seed)
}

#[test]
fn parts_of_any_length_hash_as_their_concatenation() {
    let bytes = Vec::from_iter(0..=u8::MAX);
    for end in 10..bytes.len() {
        let parts = [&bytes[..3], &[], &bytes[3..10], &bytes[10..end]];
        assert_eq!(
            hash_parts(&parts, 1),
            xxh3_128_with_seed(&bytes[..end], 1),
            "{end}"
        );
    }
}
