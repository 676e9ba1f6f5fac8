//! Reads a WAL segment through a small window, because a segment can be larger than the node's memory.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::buffer::Buffer;
use crate::vfs::VfsFile;

/// How much is read at once, unless the caller needs more in one piece.
pub(super) const WINDOW_BYTES: usize = 256 << 10;

/// Returns the given number of bytes from a position.
type Read<'a> = Box<dyn Fn(usize, usize) -> io::Result<Bytes> + 'a>;

pub(super) struct Window<'a> {
    read: Read<'a>,
    /// The segment's length.
    pub(super) end: usize,
    read_bytes_min: usize,
    /// Where `held` begins.
    at: usize,
    held: Bytes,
}

impl<'a> Window<'a> {
    /// Reads the first `end` bytes of a file.
    pub(super) fn of_file(file: &'a dyn VfsFile, end: u64) -> io::Result<Self> {
        let end = usize::try_from(end).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let read = |at: usize, bytes| Buffer::read(file, at as u64, bytes);
        Ok(Self::new(Box::new(read), end, WINDOW_BYTES))
    }

    pub(super) fn of_slice(segment: &'a [u8], read_bytes_min: usize) -> Self {
        let read = |at: usize, bytes| Ok(Bytes::copy_from_slice(&segment[at..][..bytes]));
        Self::new(Box::new(read), segment.len(), read_bytes_min)
    }

    fn new(read: Read<'a>, end: usize, read_bytes_min: usize) -> Self {
        Self {
            read,
            end,
            read_bytes_min,
            at: 0,
            held: Bytes::new(),
        }
    }

    /// The bytes from `at` on: at least `least` of them, unless the segment ends sooner.
    pub(super) fn peek(&mut self, at: usize, least: usize) -> io::Result<&[u8]> {
        let Some(rest) = self.end.checked_sub(at) else {
            return Ok(&[]);
        };
        if at < self.at || at + least.min(rest) > self.at + self.held.len() {
            // Freed first, so that only one window is in memory.
            self.held = Bytes::new();
            self.held = (self.read)(at, least.max(self.read_bytes_min).min(rest))?;
            self.at = at;
        }
        Ok(&self.held[at - self.at..])
    }

    /// Loads a range of the segment in one piece.
    pub(super) fn load(&mut self, range: Range<usize>) -> io::Result<Bytes> {
        if self.peek(range.start, range.len())?.len() < range.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(self.held.slice(range.start - self.at..range.end - self.at))
    }

    /// Passes a range of the segment to `each` in pieces, each with its position.
    pub(super) fn for_each_piece(
        &mut self,
        Range { mut start, end }: Range<usize>,
        mut each: impl FnMut(usize, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        while start < end {
            let held = self.peek(start, 1)?;
            let piece = &held[..held.len().min(end - start)];
            if piece.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            each(start, piece)?;
            start += piece.len();
        }
        Ok(())
    }
}
