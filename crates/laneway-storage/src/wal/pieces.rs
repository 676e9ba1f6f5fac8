//! Reads a large block of frames in pieces, so that a read of a few messages does not load a whole batch.
//!
//! The stored checksum covers the whole entry. The first read verifies it, and notes a checksum for each
//! piece, which later reads verify instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::format::{RECORD_HEADER_BYTES, RecordHeader, RecordKind};
use super::log::Segment;
use super::roll::position;
use super::shared::read_range;
use super::{Wal, WalError};
use crate::codec::{LARGE_BLOCK_BYTES_MIN, frames};

/// Only a piece of a single frame is larger.
const PIECE_BYTES: u32 = 256 << 10;

/// The pieces of a segment's large blocks, by each block's position and length.
pub(super) type PieceIndex = Mutex<BTreeMap<(u32, u32), Arc<[Piece]>>>;

/// Consecutive whole frames.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) frames: u32,
    at: u32,
    bytes: u32,
    crc: u32,
}

/// A verified block on disk. Its segment is not recycled while this exists.
#[derive(Clone, Debug)]
pub(crate) struct LargeBlock {
    segment: Arc<Segment>,
    pub(crate) pieces: Arc<[Piece]>,
}

impl LargeBlock {
    pub(crate) fn read(&self, piece: &Piece) -> Result<Bytes, WalError> {
        let bytes = read_range(&self.segment, piece.at, piece.bytes)?;
        if crc32fast::hash(&bytes) != piece.crc {
            return Err(corrupt(&self.segment, piece.at));
        }
        Ok(bytes)
    }
}

impl Wal {
    /// `None` unless the block is large and only on disk.
    pub(crate) fn large_block(
        &self,
        segment: u64,
        at: u32,
        bytes: u32,
    ) -> Result<Option<LargeBlock>, WalError> {
        if bytes < LARGE_BLOCK_BYTES_MIN || self.read_at_cached(segment, u64::from(at), bytes).is_some() {
            return Ok(None);
        }
        let Some((segment, (body_at, body_bytes))) = self.handle.shared.body_around(segment, at, bytes)
        else {
            return Ok(None);
        };
        // Concurrent readers wait here, so that only one reads the whole entry.
        let mut index = segment.pieces.lock();
        let pieces = match index.get(&(at, bytes)) {
            Some(pieces) => Arc::clone(pieces),
            None => {
                let pieces: Arc<[Piece]> = split(&segment, at, at + bytes)?.into();
                verify_record(&segment, body_at, body_bytes)?;
                index.insert((at, bytes), Arc::clone(&pieces));
                pieces
            }
        };
        drop(index);
        Ok(Some(LargeBlock { segment, pieces }))
    }
}

fn split(segment: &Segment, mut at: u32, end: u32) -> Result<Vec<Piece>, WalError> {
    let mut pieces = Vec::new();
    while at < end {
        let chunk = read_range(segment, at, PIECE_BYTES.min(end - at))?;
        let mut rest = frames(&chunk);
        let count = rest.skip_frames(u32::MAX);
        let (bytes, crc) = if count > 0 {
            let whole = &chunk[..chunk.len() - rest.rest_bytes()];
            (position(whole.len()), crc32fast::hash(whole))
        } else {
            let length = chunk
                .first_chunk()
                .map(|length| u32::from_le_bytes(*length).saturating_add(4));
            let bytes = length
                .filter(|bytes| *bytes <= end - at)
                .ok_or_else(|| corrupt(segment, at))?;
            (bytes, checksum(segment, at, at + bytes)?)
        };
        pieces.push(Piece {
            frames: count.max(1),
            at,
            bytes,
            crc,
        });
        at += bytes;
    }
    Ok(pieces)
}

/// Verifies the entry whose body is at `body_at`, without holding it in memory.
pub(super) fn verify_record(segment: &Segment, body_at: u32, body_bytes: u32) -> Result<(), WalError> {
    let header_bytes = position(RECORD_HEADER_BYTES);
    let header = read_range(segment, body_at.saturating_sub(header_bytes), header_bytes)?;
    let found = (
        RecordKind::Entry,
        body_bytes,
        checksum(segment, body_at, body_at + body_bytes)?,
    );
    match RecordHeader::decode(&header, segment.salt) {
        Some(record) if (record.kind, record.body_bytes, record.body_crc) == found => Ok(()),
        _ => Err(corrupt(segment, body_at)),
    }
}

fn checksum(segment: &Segment, start: u32, end: u32) -> Result<u32, WalError> {
    let mut hasher = crc32fast::Hasher::new();
    for at in (start..end).step_by(PIECE_BYTES as usize) {
        hasher.update(&read_range(segment, at, PIECE_BYTES.min(end - at))?);
    }
    Ok(hasher.finalize())
}

fn corrupt(segment: &Segment, at: u32) -> WalError {
    WalError::Corrupt {
        segment: u64::from(segment.id),
        at: u64::from(at),
    }
}
