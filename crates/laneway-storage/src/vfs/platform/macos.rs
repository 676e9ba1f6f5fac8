//! How `RealVfs` syncs, preallocates and finds free space on macOS.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statfs};
use rustix::io::Errno;

pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    // `fsync` leaves the data in the drive's cache. The standard library uses `F_FULLFSYNC`, here and in
    // `sync_all`.
    file.sync_data()
}

/// Allocates the first `bytes` of the file. Returns false if the file system cannot do that.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    // rustix emulates `fallocate` with `F_PREALLOCATE` and `ftruncate`, which would cut a longer file.
    if file.metadata()?.len() >= bytes {
        return Ok(true);
    }
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(true),
        Err(Errno::NOTSUP | Errno::OPNOTSUPP | Errno::INVAL) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    // `statvfs` counts blocks in 32 bits, which overflow on a large disk.
    let stat = statfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_bsize.into()))
}

/// A file system without a fixed number of inodes reports a total of zero.
pub(crate) fn reports_no_free_inodes(path: &Path) -> bool {
    statfs(path).is_ok_and(|stat| stat.f_files > 0 && stat.f_ffree == 0)
}
