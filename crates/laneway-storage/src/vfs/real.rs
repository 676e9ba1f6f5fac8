//! The production [`Vfs`], which calls the operating system. What it creates is private to the
//! owner.

use std::fs::{DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Vfs, VfsFile, VfsLock, is_full, platform};

/// The most buffers that one `pwritev` accepts (`IOV_MAX` on Linux and macOS).
const WRITE_BUFFERS_MAX: usize = 1024;

/// Data files hold users' messages, so only the owner has access.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
const GROUP_AND_OTHERS: u32 = 0o077;

const INODE_PROBE_FILE: &str = "inode-probe.tmp";

/// The host's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealVfs;

impl Vfs for RealVfs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(FILE_MODE)
            .open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(Arc::new(RealFile(
            OpenOptions::new().read(true).write(true).open(path)?,
        )))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
        Ok(Arc::new(RealFile(File::open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for row in std::fs::read_dir(dir)? {
            // A name that is not UTF-8 is not one of ours.
            if let Ok(name) = row?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        // Note which directories are new, because each is durable only once its parent is synced.
        let mut missing: Vec<PathBuf> = Vec::new();
        let mut at = Some(dir);
        while let Some(path) = at.filter(|path| !path.as_os_str().is_empty()) {
            if path.try_exists()? {
                break;
            }
            missing.push(path.to_owned());
            at = path.parent();
        }
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
        for path in missing.iter().rev() {
            if let Some(parent) = path.parent() {
                self.sync_dir(if parent.as_os_str().is_empty() {
                    Path::new(".")
                } else {
                    parent
                })?;
            }
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        platform::free_bytes(path)
    }

    fn is_out_of_inodes(&self, dir: &Path) -> bool {
        if !platform::reports_no_free_inodes(dir) {
            return false;
        }
        // Some network file systems always report none, so only a failed creation proves it.
        let probe = dir.join(INODE_PROBE_FILE);
        let is_refused = self.create(&probe).is_err_and(|error| is_full(&error));
        let _ = self.remove(&probe);
        is_refused
    }

    fn make_private(&self, path: &Path, recursive: bool) -> io::Result<()> {
        let metadata = std::fs::metadata(path)?;
        let mode = metadata.permissions().mode();
        if mode & GROUP_AND_OTHERS != 0 {
            std::fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))?;
        }
        if recursive && metadata.is_dir() {
            for entry in std::fs::read_dir(path)? {
                let entry = entry?;
                // A link may lead out of the data directory, and a mount point's `lost+found` belongs to
                // root.
                if !entry.file_type()?.is_symlink() && entry.file_name() != "lost+found" {
                    self.make_private(&entry.path(), true)?;
                }
            }
        }
        Ok(())
    }

    fn nonce(&self) -> u64 {
        // Keys of a fresh `RandomState` come from the operating system's randomness.
        let mut hasher = RandomState::new().build_hasher();
        hasher.write_u32(std::process::id());
        hasher.finish()
    }
}

#[derive(Debug)]
struct RealLock(File);

impl Drop for RealLock {
    /// Closing is not enough: a child process that another thread is starting shares the lock until its
    /// `exec`.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}

impl VfsLock for RealLock {}

#[derive(Debug)]
struct RealFile(File);

impl VfsFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        loop {
            match FileExt::read_at(&self.0, buffer, at) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn write_at(&self, buffer: &[u8], at: u64) -> io::Result<()> {
        self.0.write_all_at(buffer, at)
    }

    fn write_vectored_at(&self, buffers: &[&[u8]], at: u64) -> io::Result<()> {
        let mut at = at;
        let mut slices: Vec<IoSlice<'_>> = buffers
            .iter()
            .filter(|buffer| !buffer.is_empty())
            .map(|buffer| IoSlice::new(buffer))
            .collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let count = rest.len().min(WRITE_BUFFERS_MAX);
            match rustix::io::pwritev(&self.0, &rest[..count], at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    at += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(&self.0)
    }

    // Write one page at a time. Linux caches a larger write as one multi-page unit (a folio), and would then
    // count each small write to it as a write of the whole unit in its I/O statistics.
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        const PAGE: [u8; 4096] = [0; 4096];
        let mut at = from;
        while at < to {
            let end = (at + 1).next_multiple_of(PAGE.len() as u64).min(to);
            self.write_at(&PAGE[..usize::try_from(end - at).expect("at most a page")], at)?;
            at = end;
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        if platform::allocate(&self.0, bytes)? {
            return Ok(());
        }
        // This file system cannot preallocate, so write zeros to claim the space.
        self.write_zeros(self.len()?, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}
