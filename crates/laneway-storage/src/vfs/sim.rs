//! An in-memory [`Vfs`] for crash tests and the simulation. `sim/disk.rs` tracks what is not synced yet.
//!
//! A test schedules a power loss with [`SimVfs::power_off_at`], runs until calls fail, and then calls
//! [`SimVfs::crash`] to discard unsynced data and restart. The call during which the power fails returns an
//! error, but may still have taken effect, as on a real disk.

mod disk;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::disk::{Content, Inode, Rng, State, fail_if};
use super::{Vfs, VfsFile, VfsLock};

/// The unit of atomic writes: after a power loss, each unsynced sector has its old or its new content.
pub const SECTOR_BYTES: usize = 512;

/// How a simulated machine goes down; see [`SimVfs::crash`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process dies, so everything that was written survives, synced or not.
    Process,
    /// Power is lost, and with it everything that was not synced.
    Synced,
    /// Power is lost, but a random part of the unsynced data survives: any sectors of each file, and the
    /// oldest few creations, renames and removals.
    Torn {
        /// Selects what survives.
        seed: u64,
    },
}

/// What a simulated crash discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Sectors that were written and not synced.
    pub sectors: u64,
    /// Files of which some unsynced sectors were lost and some were kept.
    pub torn_files: u64,
    /// Unsynced changes to directory entries that were undone.
    pub names: u64,
}

/// A file system in memory. Clones share it.
///
/// Every call that writes or syncs is an *operation*, counted from 0, so that a test can crash at each.
#[derive(Clone, Debug, Default)]
pub struct SimVfs {
    state: Arc<Mutex<State>>,
}

impl SimVfs {
    /// An empty file system with unlimited space.
    pub fn new() -> Self {
        Self::default()
    }

    /// Bytes read from open files so far.
    pub fn read_bytes(&self) -> u64 {
        self.lock().read_bytes
    }

    /// Operations so far.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Powers the machine off at that operation: it is left undone or half done, and fails, as does every
    /// later call until [`SimVfs::crash`].
    pub fn power_off_at(&self, operation: u64) {
        self.lock().power_off_at = Some(operation);
    }

    /// Powers the machine off now: every call fails until [`SimVfs::crash`].
    pub fn power_off(&self) {
        self.lock().off = true;
    }

    /// Whether the power is off. [`SimVfs::crash`] turns it on again.
    pub fn is_off(&self) -> bool {
        self.lock().off
    }

    /// Cancels any scheduled power loss or sync failure, and removes the disk size limit.
    pub fn cancel_faults(&self) {
        let mut state = self.lock();
        state.power_off_at = None;
        state.sync_fails_at = None;
        state.disk_bytes = None;
    }

    /// Reseeds the nonces. The seed is hashed, so that consecutive seeds do not give overlapping sequences.
    pub fn seed_nonces(&self, seed: u64) {
        self.lock().nonces = Rng(seed).next();
    }

    /// All files with their lengths, by name.
    pub fn files(&self) -> Vec<(PathBuf, usize)> {
        let state = self.lock();
        let length = |(path, inode): (&PathBuf, &Arc<Inode>)| (path.clone(), inode.lock().bytes.len());
        state.names.iter().map(length).collect()
    }

    /// The byte at position `at` of a file, if there is one.
    pub fn peek(&self, path: &Path, at: usize) -> Option<u8> {
        let state = self.lock();
        let content = state.names.get(path)?.lock();
        content.bytes.get(at).copied()
    }

    /// Deletes everything, as if the disk were replaced.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.names.clear();
        state.dirs.clear();
        state.unsynced.clear();
    }

    /// Number of [`VfsFile::sync_data`] calls so far.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    /// Makes the [`VfsFile::sync_data`] call with this number (from 0) fail. As on Linux, its pages stay
    /// readable, but no later sync saves them unless they are written again.
    pub fn fail_sync_at(&self, sync: u64) {
        self.lock().sync_fails_at = Some(sync);
    }

    /// Size of the disk; growth beyond it fails with [`io::ErrorKind::StorageFull`]. `None` is unlimited.
    pub fn set_disk_bytes(&self, bytes: Option<u64>) {
        self.lock().disk_bytes = bytes;
    }

    /// While set, creating a file fails with [`io::ErrorKind::StorageFull`].
    pub fn set_out_of_inodes(&self, is_out: bool) {
        self.lock().is_out_of_inodes = is_out;
    }

    /// While set, deleting a file or directory whose name contains this text fails.
    pub fn set_undeletable(&self, text: Option<&'static str>) {
        self.lock().undeletable = text;
    }

    fn check_deletable(&self, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if self.lock().undeletable.is_some_and(|text| name.contains(text)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(())
    }

    /// Bytes of all files.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// Crashes and restarts the machine or process, and returns what was lost. It invalidates open files and
    /// locks, and cancels [`SimVfs::power_off_at`].
    pub fn crash(&self, crash: Crash) -> Lost {
        let mut state = self.lock();
        state.crashes += 1;
        state.off = false;
        state.power_off_at = None;
        state.locks.clear();
        let mut rng = match crash {
            Crash::Process => return Lost::default(),
            Crash::Synced => None,
            Crash::Torn { seed } => Some(Rng(seed)),
        };
        let mut lost = Lost {
            names: state.undo_unsynced_names(rng.as_mut()),
            ..Lost::default()
        };
        for inode in state.names.values() {
            let (sectors, torn) = inode.lock().undo_unsynced_writes(rng.as_mut());
            lost.sectors += sectors;
            lost.torn_files += u64::from(torn);
        }
        lost
    }

    /// Overwrites bytes directly on the disk, to simulate bit rot or a torn write. The file may grow.
    pub fn corrupt(&self, path: &Path, at: usize, bytes: &[u8]) {
        let state = self.lock();
        let mut content = state
            .names
            .get(path)
            .expect("the test names an existing file")
            .lock();
        let end = at + bytes.len();
        if content.bytes.len() < end {
            content.bytes.resize(end, 0);
            content.durable_len = end;
        }
        content.bytes[at..end].copy_from_slice(bytes);
    }

    /// An independent copy of what is there now, all of it durable.
    #[must_use]
    pub fn fork(&self) -> Self {
        let state = self.lock();
        let copy = |inode: &Arc<Inode>| {
            let bytes = inode.lock().bytes.clone();
            let durable_len = bytes.len();
            Arc::new(Inode(Mutex::new(Content {
                bytes,
                durable_len,
                ..Content::default()
            })))
        };
        let names = state
            .names
            .iter()
            .map(|(path, inode)| (path.clone(), copy(inode)))
            .collect();
        let fresh = State {
            names,
            dirs: state.dirs.clone(),
            nonces: state.nonces,
            ..State::default()
        };
        Self {
            state: Arc::new(Mutex::new(fresh)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn handle(&self, state: &State, inode: Arc<Inode>, writable: bool) -> Arc<dyn VfsFile> {
        Arc::new(SimFile {
            vfs: self.clone(),
            inode,
            crashes: state.crashes,
            writable,
        })
    }
}

impl Vfs for SimVfs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        if state.names.contains_key(path) || state.dirs.contains(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if path.parent().is_some_and(|dir| !state.dirs.contains(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if state.is_out_of_inodes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let inode = Arc::new(Inode::default());
        state.set_name(path, Some(inode.clone()));
        fail_if(power_fails)?;
        Ok(self.handle(&state, inode, true))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let state = self.lock();
        let inode = state.file(path)?;
        Ok(self.handle(&state, inode, true))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let state = self.lock();
        let inode = state.file(path)?;
        Ok(self.handle(&state, inode, false))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        if state.dirs.contains(from) {
            state.rename_dir(from, to)?;
        } else {
            let inode = state.names.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
            state.set_name(from, None);
            state.set_name(to, Some(inode));
        }
        fail_if(power_fails)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        let inode = state.names.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
        if state.names.contains_key(to) || state.dirs.contains(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if to.parent().is_some_and(|dir| !state.dirs.contains(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.set_name(to, Some(inode));
        fail_if(power_fails)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.check_deletable(path)?;
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.set_name(path, None);
        fail_if(power_fails)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check_deletable(path)?;
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let inside: Vec<PathBuf> = state
            .names
            .keys()
            .filter(|name| name.starts_with(path))
            .cloned()
            .collect();
        for name in inside {
            state.set_name(&name, None);
        }
        state.dirs.retain(|dir| !dir.starts_with(path));
        fail_if(power_fails)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.lock();
        state.check_power()?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = state
            .names
            .keys()
            .chain(&state.dirs)
            .filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> = inside
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect();
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock();
        state.check_power()?;
        Ok(state.names.contains_key(path) || state.dirs.contains(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        let power_fails = state.begin_operation()?;
        if dir.ancestors().any(|path| state.names.contains_key(path)) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        state.dirs.extend(dir.ancestors().map(Path::to_owned));
        fail_if(power_fails)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        fail_if(state.begin_operation()?)?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        // Name changes in `dir` are now durable, as are those in its removed subdirectories.
        let mut unsynced = std::mem::take(&mut state.unsynced);
        unsynced.retain(|change| {
            change
                .path
                .ancestors()
                .skip(1)
                .find(|above| state.dirs.contains(*above))
                != Some(dir)
        });
        state.unsynced = unsynced;
        Ok(())
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        let mut state = self.lock();
        state.check_power()?;
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock {
            vfs: self.clone(),
            path: path.to_owned(),
            crashes: state.crashes,
        }))
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        let state = self.lock();
        state.check_power()?;
        Ok(state
            .disk_bytes
            .map_or(u64::MAX, |disk| disk.saturating_sub(state.used_bytes())))
    }

    fn is_out_of_inodes(&self, _dir: &Path) -> bool {
        self.lock().is_out_of_inodes
    }

    fn blocks(&self) -> bool {
        false
    }

    fn nonce(&self) -> u64 {
        let mut state = self.lock();
        state.nonces += 1;
        Rng(state.nonces).next()
    }
}

#[derive(Debug)]
struct SimLock {
    vfs: SimVfs,
    path: PathBuf,
    crashes: u64,
}

impl VfsLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.vfs.lock();
        if state.crashes == self.crashes {
            state.locks.remove(&self.path);
        }
    }
}

/// An open file. `crashes` is the count when it was opened, and the next crash makes all its calls fail.
#[derive(Debug)]
struct SimFile {
    vfs: SimVfs,
    inode: Arc<Inode>,
    crashes: u64,
    writable: bool,
}

impl SimFile {
    fn check_power(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.vfs.lock();
        fail_if(state.crashes != self.crashes)?;
        state.check_power()?;
        Ok(state)
    }

    /// Counts an operation. Returns the locked state, and whether the power fails during this operation.
    fn begin_operation(&self) -> io::Result<(MutexGuard<'_, State>, bool)> {
        let mut state = self.check_power()?;
        if !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let power_fails = state.begin_operation()?;
        Ok((state, power_fails))
    }
}

impl VfsFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        let mut state = self.check_power()?;
        let content = self.inode.lock();
        let start = usize::try_from(at).map_or(content.bytes.len(), |at| at.min(content.bytes.len()));
        let read = buffer.len().min(content.bytes.len() - start);
        buffer[..read].copy_from_slice(&content.bytes[start..start + read]);
        state.read_bytes += read as u64;
        Ok(read)
    }

    fn write_at(&self, buffer: &[u8], at: u64) -> io::Result<()> {
        self.write_vectored_at(&[buffer], at)
    }

    fn write_vectored_at(&self, buffers: &[&[u8]], at: u64) -> io::Result<()> {
        let (state, power_fails) = self.begin_operation()?;
        let total: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let mut at = usize::try_from(at).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let end = at.checked_add(total).ok_or(io::ErrorKind::FileTooLarge)?;
        let len = self.inode.lock().bytes.len();
        state.check_space(end.saturating_sub(len))?;
        let mut content = self.inode.lock();
        for buffer in buffers {
            content.write(buffer, at);
            at += buffer.len();
        }
        fail_if(power_fails)
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut state, power_fails) = self.begin_operation()?;
        fail_if(power_fails)?;
        let number = state.syncs;
        state.syncs += 1;
        let mut content = self.inode.lock();
        if state.sync_fails_at == Some(number) {
            let dirty = content.take_dirty();
            content.sync_failed.extend(dirty);
            return Err(io::Error::other("simulated sync error"));
        }
        content.dirty.clear();
        content.durable_len = content.bytes.len();
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let (state, power_fails) = self.begin_operation()?;
        let bytes = usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let len = self.inode.lock().bytes.len();
        state.check_space(bytes.saturating_sub(len))?;
        self.inode.lock().resize(bytes);
        fail_if(power_fails)
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        if self.len()? < bytes {
            self.set_len(bytes)
        } else {
            Ok(())
        }
    }

    fn len(&self) -> io::Result<u64> {
        let _state = self.check_power()?;
        Ok(u64::try_from(self.inode.lock().bytes.len()).expect("a length fits u64"))
    }
}
