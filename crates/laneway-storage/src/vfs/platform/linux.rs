//! How `RealVfs` syncs, preallocates and finds free space on Linux.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, fdatasync, statvfs};
use rustix::io::Errno;

pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    // `File::sync_data` would retry after EINTR, but a failed sync must never be retried.
    Ok(fdatasync(file)?)
}

/// Allocates the first `bytes` of the file. Returns false if the file system cannot do that.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// A file system without a fixed number of inodes reports a total of zero.
pub(crate) fn reports_no_free_inodes(path: &Path) -> bool {
    statvfs(path).is_ok_and(|stat| stat.f_files > 0 && stat.f_favail == 0)
}
