//! Memory for one object, which goes back to the system when it is dropped.
//!
//! An object is filled on one thread and dropped on another. mimalloc keeps such a block until the first
//! thread has made a hundred more large allocations, so a stream of objects would pile up hundreds of
//! megabytes.

use std::ops::DerefMut;
use std::{fmt, io};

use bytes::Bytes;
use memmap2::MmapMut;

/// Smaller buffers come from the allocator.
const MAPPED_BYTES_MIN: usize = 64 << 10;

/// Like a vector that cannot grow beyond its capacity.
pub(crate) struct Buffer {
    memory: Box<dyn DerefMut<Target = [u8]> + Send + Sync>,
    len: usize,
}

impl Buffer {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mapped = (bytes >= MAPPED_BYTES_MIN).then(|| MmapMut::map_anon(bytes));
        let memory: Box<dyn DerefMut<Target = [u8]> + Send + Sync> = match mapped {
            Some(Ok(mapped)) => Box::new(mapped),
            _ => Box::new(vec![0; bytes]),
        };
        Self { memory, len: 0 }
    }

    /// The bytes that still fit.
    pub(crate) fn room(&self) -> usize {
        self.memory.len() - self.len
    }

    /// Panics unless there is room.
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.memory[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Lets `write` fill the start of the room, and say how many bytes that were.
    pub(crate) fn fill(&mut self, write: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<()> {
        self.len += write(&mut self.memory[self.len..])?;
        Ok(())
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.memory[..self.len]
    }
}

impl From<Buffer> for Bytes {
    fn from(buffer: Buffer) -> Self {
        Self::from_owner(buffer)
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("len", &self.len).finish()
    }
}
