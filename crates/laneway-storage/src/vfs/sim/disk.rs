//! The state of the simulated disk behind `SimVfs`, and what a power loss does to it.
//!
//! Changes take effect at once, and each leaves an undo record until it is synced: the old directory entry,
//! or the old content of a sector. A power loss applies all of these records, or a random part of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::SECTOR_BYTES;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The files, by path. Hard links share an inode.
    pub(super) names: BTreeMap<PathBuf, Arc<Inode>>,
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) unsynced: Vec<NameChange>,
    pub(super) locks: BTreeSet<PathBuf>,
    /// The number of crashes so far. Files and locks from before the last one are invalid.
    pub(super) crashes: u64,
    pub(super) operations: u64,
    pub(super) power_off_at: Option<u64>,
    pub(super) off: bool,
    pub(super) sync_fails_at: Option<u64>,
    pub(super) syncs: u64,
    pub(super) read_bytes: u64,
    pub(super) disk_bytes: Option<u64>,
    pub(super) is_out_of_inodes: bool,
    pub(super) undeletable: Option<&'static str>,
    pub(super) nonces: u64,
}

/// The undo record of a directory entry. Those of one operation, such as a rename, are undone together.
#[derive(Debug)]
pub(super) struct NameChange {
    pub(super) operation: u64,
    pub(super) path: PathBuf,
    pub(super) before: Option<Arc<Inode>>,
}

#[derive(Default)]
pub(super) struct Inode(pub(super) Mutex<Content>);

impl fmt::Debug for Inode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inode").finish_non_exhaustive()
    }
}

pub(super) type Sector = [u8; SECTOR_BYTES];

#[derive(Default)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    pub(super) durable_len: usize,
    /// The sectors of each write since the last sync, and what they held before it. A record for each sector
    /// would be slow in an unoptimized build.
    pub(super) dirty: Vec<(Range<usize>, Vec<u8>)>,
    /// Durable content of the sectors whose sync failed. Later syncs skip them, as the kernel does.
    pub(super) sync_failed: BTreeMap<usize, Sector>,
}

impl State {
    /// Counts a write or sync. Returns `Ok(true)` if the power fails during it, and an error if it was off.
    pub(super) fn begin_operation(&mut self) -> io::Result<bool> {
        self.check_power()?;
        let number = self.operations;
        self.operations += 1;
        self.off = self.power_off_at.is_some_and(|at| number >= at);
        Ok(self.off)
    }

    pub(super) fn check_power(&self) -> io::Result<()> {
        fail_if(self.off)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let sum: usize = self.names.values().map(|inode| inode.lock().bytes.len()).sum();
        sum as u64
    }

    pub(super) fn check_space(&self, more: usize) -> io::Result<()> {
        let more = more as u64;
        match self.disk_bytes {
            Some(disk) if more > 0 && self.used_bytes() + more > disk => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn set_name(&mut self, path: &Path, inode: Option<Arc<Inode>>) {
        let before = match inode {
            Some(inode) => self.names.insert(path.to_owned(), inode),
            None => self.names.remove(path),
        };
        self.unsynced.push(NameChange {
            operation: self.operations,
            path: path.to_owned(),
            before,
        });
    }

    /// Renames a directory, durably at once. Unsynced entries in it stay unsynced.
    pub(super) fn rename_dir(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let moved = |path: &Path| path.strip_prefix(from).ok().map(|rest| to.join(rest));
        if self.names.contains_key(to) || self.dirs.contains(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let dirs: Vec<PathBuf> = self.dirs.iter().filter_map(|dir| moved(dir)).collect();
        self.dirs.retain(|dir| !dir.starts_with(from));
        self.dirs.extend(dirs);
        let names = std::mem::take(&mut self.names);
        let names = names
            .into_iter()
            .map(|(path, inode)| (moved(&path).unwrap_or(path), inode));
        self.names = names.collect();
        for change in &mut self.unsynced {
            if let Some(path) = moved(&change.path) {
                change.path = path;
            }
        }
        Ok(())
    }

    /// Undoes unsynced directory changes, and returns how many. Without `rng`, it undoes all.
    pub(super) fn undo_unsynced_names(&mut self, rng: Option<&mut Rng>) -> u64 {
        let mut lost = 0;
        let changes = std::mem::take(&mut self.unsynced);
        // A file system's journal commits in order, so only the oldest changes can survive.
        let operations: BTreeSet<u64> = changes.iter().map(|change| change.operation).collect();
        let kept = rng.map_or(0, |rng| rng.below(operations.len() + 1));
        let first_lost = operations.iter().nth(kept).copied().unwrap_or(u64::MAX);
        for change in changes
            .into_iter()
            .rev()
            .filter(|change| change.operation >= first_lost)
        {
            lost += 1;
            match change.before {
                Some(inode) => self.names.insert(change.path, inode),
                None => self.names.remove(&change.path),
            };
        }
        lost
    }

    pub(super) fn file(&self, path: &Path) -> io::Result<Arc<Inode>> {
        self.check_power()?;
        self.names
            .get(path)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Inode {
    pub(super) fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock()
    }
}

impl Content {
    /// Saves the content of the sectors of `[from, to)` before they change.
    fn mark_dirty(&mut self, from: usize, to: usize) {
        let sectors = from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES);
        for (number, durable) in self.sync_failed.extract_if(sectors.clone(), |_, _| true) {
            self.dirty.push((number..number + 1, durable.to_vec()));
        }
        let offset = |number: usize| (number * SECTOR_BYTES).min(self.bytes.len());
        let before = self.bytes[offset(sectors.start)..offset(sectors.end)].to_vec();
        self.dirty.push((sectors, before));
    }

    /// The durable content of every dirty sector, which is what it held before its first write.
    pub(super) fn take_dirty(&mut self) -> BTreeMap<usize, Sector> {
        let mut durable = BTreeMap::new();
        for (sectors, mut before) in self.dirty.drain(..).rev() {
            before.append(&mut vec![0; sectors.len() * SECTOR_BYTES - before.len()]);
            durable.extend(sectors.zip(before.as_chunks::<SECTOR_BYTES>().0.iter().copied()));
        }
        durable
    }

    pub(super) fn resize(&mut self, bytes: usize) {
        if let Some(more) = bytes.checked_sub(self.bytes.len()) {
            // Unoptimized, `Vec::resize` writes one byte at a time.
            self.bytes.append(&mut vec![0; more]);
        } else {
            self.mark_dirty(bytes, self.bytes.len());
            self.bytes.truncate(bytes);
        }
    }

    pub(super) fn write(&mut self, buffer: &[u8], at: usize) {
        let end = at + buffer.len();
        if end > self.bytes.len() {
            self.resize(end);
        }
        self.mark_dirty(at, end);
        self.bytes[at..end].copy_from_slice(buffer);
    }

    /// Reverts unsynced sectors: a random half with `rng`, or else all. Returns how many, and whether the
    /// file is torn, which means that others survived.
    pub(super) fn undo_unsynced_writes(&mut self, mut rng: Option<&mut Rng>) -> (u64, bool) {
        let mut survives = || rng.as_mut().is_some_and(|rng| rng.below(2) == 1);
        let len = if survives() {
            self.bytes.len()
        } else {
            self.durable_len
        };
        let mut old = std::mem::take(&mut self.sync_failed);
        let dirty = self.take_dirty();
        let unsynced = old.len() + dirty.len();
        old.extend(dirty.into_iter().filter(|_| !survives()));
        let lost = old.len();
        self.bytes.resize(len, 0);
        for (number, durable) in old {
            let start = (number * SECTOR_BYTES).min(len);
            let end = (start + SECTOR_BYTES).min(len);
            self.bytes[start..end].copy_from_slice(&durable[..end - start]);
        }
        self.durable_len = len;
        let torn = lost > 0 && lost < unsynced;
        (lost as u64, torn)
    }
}

/// A small deterministic generator (splitmix64).
#[derive(Debug)]
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        let bound = bound as u64;
        usize::try_from(self.next() % bound).expect("below a usize")
    }
}

pub(super) fn fail_if(power_is_off: bool) -> io::Result<()> {
    if power_is_off {
        return Err(io::Error::other("simulated power is off"));
    }
    Ok(())
}
