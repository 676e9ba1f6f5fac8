//! Memory for payloads, which goes back to the system when it is dropped.
//!
//! A payload is filled on one thread and dropped on another. mimalloc keeps such a block until the first
//! thread has made a hundred more large allocations, so a stream of them would pile up hundreds of megabytes.

use std::{fmt, io};

use bytes::{BufMut, Bytes};
use memmap2::MmapMut;

use crate::vfs::VfsFile;

/// Smaller buffers come from the allocator, which saves page faults. A full log entry is below this size.
const MAPPED_BYTES_MIN: usize = 2 << 20;

/// The same for work that no client waits for.
const MAPPED_BULK_BYTES_MIN: usize = 64 << 10;

/// A vector of bytes that is mapped from the system if it is large.
pub struct Buffer(Memory);

enum Memory {
    Heap(Vec<u8>),
    Mapped { map: MmapMut, len: usize },
}

impl Buffer {
    pub fn with_capacity(bytes: usize) -> Self {
        Self::new(bytes, MAPPED_BYTES_MIN)
    }

    /// For background work, where memory matters more than speed.
    pub fn for_bulk(bytes: usize) -> Self {
        Self::new(bytes, MAPPED_BULK_BYTES_MIN)
    }

    fn new(bytes: usize, mapped_bytes_min: usize) -> Self {
        Self(
            match (bytes >= mapped_bytes_min).then(|| MmapMut::map_anon(bytes)) {
                Some(Ok(map)) => Memory::Mapped { map, len: 0 },
                _ => Memory::Heap(Vec::with_capacity(bytes)),
            },
        )
    }

    /// A full buffer of zeros, to read into.
    pub fn zeroed(bytes: usize) -> Self {
        Self(
            match (bytes >= MAPPED_BYTES_MIN).then(|| MmapMut::map_anon(bytes)) {
                Some(Ok(map)) => Memory::Mapped { map, len: bytes },
                _ => Memory::Heap(vec![0; bytes]),
            },
        )
    }

    pub(crate) fn read(file: &dyn VfsFile, at: u64, bytes: usize) -> io::Result<Bytes> {
        let mut buffer = Self::zeroed(bytes);
        file.read_exact_at(buffer.as_mut(), at)?;
        Ok(buffer.into())
    }

    /// The bytes that fit without growing.
    pub fn room(&self) -> usize {
        match &self.0 {
            Memory::Heap(heap) => heap.capacity() - heap.len(),
            Memory::Mapped { map, len } => map.len() - len,
        }
    }

    /// Moves the content to a buffer of this size, or of the content's size if that is more.
    pub fn set_capacity(&mut self, bytes: usize) {
        let content = self.as_ref();
        let mut moved = Self::with_capacity(bytes.max(content.len()));
        moved.put(|out| out.put_slice(content));
        *self = moved;
    }

    /// Appends `bytes`, and grows if they do not fit.
    pub fn extend(&mut self, bytes: &[u8]) {
        if bytes.len() > self.room() {
            let len = self.as_ref().len();
            // A large value is usually followed by a few more bytes.
            self.set_capacity(len + (bytes.len() + bytes.len() / 8).max(len));
        }
        self.put(|out| out.put_slice(bytes));
    }

    /// Lets `write` append. It may panic if that exceeds the room.
    pub fn put(&mut self, write: impl FnOnce(&mut dyn BufMut)) {
        match &mut self.0 {
            Memory::Heap(heap) => write(heap),
            Memory::Mapped { map, len } => {
                let capacity = map.len();
                let mut room = &mut map[*len..];
                write(&mut room);
                *len = capacity - room.len();
            }
        }
    }

    /// Lets `write` fill the start of the room, and say how many bytes that were.
    pub fn fill(&mut self, write: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<()> {
        match &mut self.0 {
            Memory::Heap(heap) => {
                let mut room = vec![0; heap.capacity() - heap.len()];
                let written = write(&mut room)?;
                heap.extend_from_slice(&room[..written]);
            }
            Memory::Mapped { map, len } => *len += write(&mut map[*len..])?,
        }
        Ok(())
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        match &self.0 {
            Memory::Heap(heap) => heap,
            Memory::Mapped { map, len } => &map[..*len],
        }
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Heap(heap) => heap,
            Memory::Mapped { map, len } => &mut map[..*len],
        }
    }
}

impl From<Buffer> for Bytes {
    fn from(buffer: Buffer) -> Self {
        match buffer.0 {
            Memory::Heap(heap) => heap.into(),
            mapped @ Memory::Mapped { .. } => Self::from_owner(Buffer(mapped)),
        }
    }
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer")
            .field("len", &self.as_ref().len())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_survives_moves_between_the_heap_and_a_mapping() {
        let (mut buffer, mut expected) = (Buffer::with_capacity(0), Vec::new());
        for (byte, bytes) in [(1, 10), (2, MAPPED_BYTES_MIN), (3, 1)] {
            buffer.set_capacity(2 * MAPPED_BYTES_MIN);
            buffer.set_capacity(0);
            assert_eq!(buffer.room(), 0);
            buffer.extend(&vec![byte; bytes]);
            expected.append(&mut vec![byte; bytes]);
        }
        assert!(Bytes::from(buffer) == expected);
    }
}
