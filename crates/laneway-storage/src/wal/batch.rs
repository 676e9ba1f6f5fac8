//! A batch: the records that the WAL's writer collects for one vectored write and one sync. Headers and short
//! bodies are copied together, so that the write has few buffers.

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use super::Done;
use super::format::RecordHeader;

/// Shorter bodies are copied into one buffer. Longer ones are written without a copy.
const GATHER_BYTES_MAX: usize = 16 * 1024;

/// The copy buffer shrinks to this size between batches.
const GATHER_KEPT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Records that are not written yet, and the callbacks to run once they are synced.
#[derive(Default)]
pub(crate) struct Batch {
    small: Vec<u8>,
    parts: Vec<Part>,
    pub(crate) bytes: usize,
    pub(crate) entries: Vec<BatchEntry>,
    pub(crate) done: Vec<Done>,
    /// Sequence number of the last queue item whose records have all been added.
    pub(crate) last_item: Option<u64>,
}

/// One buffer of the vectored write.
enum Part {
    /// The next this many bytes of `Batch::small`.
    Small(usize),
    Large(Bytes),
}

/// An entry of the batch, and the position of its body in the segment.
pub(crate) struct BatchEntry {
    pub(crate) partition: PartitionId,
    pub(crate) index: u64,
    /// Tells it from another entry queued at the same index; see `Queue::take_tickets`.
    pub(crate) ticket: u32,
    pub(crate) at: u32,
    pub(crate) bytes: u32,
}

impl Batch {
    /// Adds a record. A long body is not copied.
    pub(crate) fn push(&mut self, header: &RecordHeader, body: &Bytes) {
        self.push_small(&header.encode());
        if body.len() < GATHER_BYTES_MAX {
            self.push_small(body);
        } else {
            self.parts.push(Part::Large(body.clone()));
            self.bytes += body.len();
        }
    }

    fn push_small(&mut self, bytes: &[u8]) {
        self.small.extend_from_slice(bytes);
        self.bytes += bytes.len();
        match self.parts.last_mut() {
            Some(Part::Small(length)) => *length += bytes.len(),
            _ => self.parts.push(Part::Small(bytes.len())),
        }
    }

    /// The buffers to write, in order.
    pub(crate) fn buffers(&self) -> Vec<&[u8]> {
        let mut small = &self.small[..];
        let mut buffers = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            match part {
                Part::Small(length) => {
                    let (piece, rest) = small.split_at(*length);
                    buffers.push(piece);
                    small = rest;
                }
                Part::Large(body) => buffers.push(body),
            }
        }
        buffers
    }

    /// Empties the batch and returns its callbacks.
    pub(crate) fn reset(&mut self) -> Vec<Done> {
        self.small.clear();
        self.small.shrink_to(GATHER_KEPT_BYTES_MAX);
        self.parts.clear();
        self.bytes = 0;
        self.entries.clear();
        self.last_item = None;
        std::mem::take(&mut self.done)
    }
}
