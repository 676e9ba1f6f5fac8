//! A buffer that holds a whole WAL segment, typically 64 MiB, while it is replayed or verified.

use std::io;
use std::ops::Deref;

use crate::vfs::VfsFile;

/// Dropping it returns its pages to the system at once. Otherwise the allocator would pass them to the next
/// thread that starts, which would keep them resident.
pub(super) struct SegmentBuffer(Vec<u8>);

impl SegmentBuffer {
    /// Reads the first `bytes` of the file.
    pub(super) fn read(file: &dyn VfsFile, bytes: usize) -> io::Result<Self> {
        let mut buffer = Self(vec![0; bytes]);
        file.read_exact_at(&mut buffer.0, 0)?;
        Ok(buffer)
    }
}

impl Deref for SegmentBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for SegmentBuffer {
    fn drop(&mut self) {
        self.0 = Vec::new();
        crate::release_free_pages();
    }
}
