//! A *compressed frame* stands for several consecutive frames of a block. It needs feature level 10.
//!
//! ```text
//! u32 length of the rest ‖ u8 flags (4, and 8 if a message has a transaction id) ‖ u16 frames
//! ‖ u32 their plain length ‖ one zstd frame of them
//! ```
//!
//! A compressed block starts with one, and may have plain frames after it. Sizes that are counted or limited
//! are always the plain ones. See `docs/internals/payload-store.md`.

use bytes::{Buf, BufMut, Bytes};

use super::DecodeError;
use super::frame::{frame_length, has_transaction_id};
use super::zstd::{COMPRESSED_INPUT_BYTES_MAX, compress, decompress, pad};

const IS_COMPRESSED: u8 = 4;
const HAS_IDS: u8 = 8;

/// The bytes between the length and the zstd frame.
const HEADER_BYTES: usize = 7;

/// The WAL reads a block of this size in pieces, which it finds by their plain positions.
pub(crate) const LARGE_BLOCK_BYTES_MIN: u32 = 1 << 20;

/// A frame that shrinks further is padded. That bounds what a segment holds, and so the work to evacuate it.
const RATIO_MAX: usize = 16;

pub(super) struct CompressedFrame<'a> {
    pub(super) frames: u32,
    /// Its length in the block.
    pub(super) stored_bytes: usize,
    plain_bytes: usize,
    has_ids: bool,
    zstd: &'a [u8],
}

impl<'a> CompressedFrame<'a> {
    /// Reads the header at the start of `block`.
    pub(super) fn read(block: &'a [u8]) -> Result<Self, DecodeError> {
        let stored_bytes = frame_length(block).ok_or(DecodeError::Truncated)?;
        let (mut header, zstd) = block[size_of::<u32>()..stored_bytes]
            .split_at_checked(HEADER_BYTES)
            .ok_or(DecodeError::Frame)?;
        let flags = header.get_u8();
        if flags & !HAS_IDS != IS_COMPRESSED {
            return Err(DecodeError::Version { found: flags });
        }
        let (frames, plain_bytes) = (header.get_u16_le().into(), header.get_u32_le() as usize);
        if frames == 0 || !(stored_bytes..=COMPRESSED_INPUT_BYTES_MAX).contains(&plain_bytes) {
            return Err(DecodeError::Frame);
        }
        Ok(Self {
            frames,
            stored_bytes,
            plain_bytes,
            has_ids: flags & HAS_IDS != 0,
            zstd,
        })
    }

    /// The plain frames, which are as many as the header says.
    pub(super) fn decompress(&self) -> Result<Bytes, DecodeError> {
        let mut plain = vec![0; self.plain_bytes];
        if !decompress(self.zstd, &mut plain) {
            return Err(DecodeError::Frame);
        }
        let found = Chunk::first_of(&plain);
        if (found.bytes, u32::from(found.frames), found.has_ids) != (plain.len(), self.frames, self.has_ids) {
            return Err(DecodeError::Frame);
        }
        Ok(plain.into())
    }
}

/// The frames that one compressed frame holds.
#[derive(Default)]
struct Chunk {
    bytes: usize,
    frames: u16,
    has_ids: bool,
}

impl Chunk {
    /// As many of the first frames as fit, and at least one if there is any.
    fn first_of(plain: &[u8]) -> Self {
        let mut chunk = Self::default();
        while let Some(bytes) = frame_length(&plain[chunk.bytes..])
            && (chunk.frames == 0 || chunk.bytes + bytes <= COMPRESSED_INPUT_BYTES_MAX)
        {
            chunk.has_ids |= has_transaction_id(&plain[chunk.bytes..]);
            chunk.bytes += bytes;
            chunk.frames += 1;
        }
        chunk
    }
}

/// Whether `block` starts with a compressed frame.
pub fn is_compressed(block: &[u8]) -> bool {
    let flags = block.get(size_of::<u32>());
    flags.is_some_and(|flags| flags & IS_COMPRESSED != 0)
}

/// Compresses a block of plain frames. `None` if it is large, or if its start does not shrink.
pub fn compress_block(plain: &[u8]) -> Option<Bytes> {
    if plain.len() >= LARGE_BLOCK_BYTES_MIN as usize {
        return None;
    }
    let length = |bytes: usize| u32::try_from(bytes).expect("a chunk is short");
    let (mut out, mut rest) = (Vec::new(), plain);
    while !rest.is_empty() {
        let chunk = Chunk::first_of(rest);
        let frames = rest
            .split_off(..chunk.bytes)
            .filter(|frames| !frames.is_empty())?;
        match compress(frames) {
            Some(mut zstd) => {
                pad(&mut zstd, frames.len() / RATIO_MAX);
                out.reserve(size_of::<u32>() + HEADER_BYTES + zstd.len());
                out.put_u32_le(length(HEADER_BYTES + zstd.len()));
                out.put_u8(IS_COMPRESSED | if chunk.has_ids { HAS_IDS } else { 0 });
                out.put_u16_le(chunk.frames);
                out.put_u32_le(length(frames.len()));
                out.put_slice(&zstd);
            }
            None if out.is_empty() => return None,
            None => out.put_slice(frames),
        }
    }
    (!out.is_empty()).then(|| out.into())
}

/// The block with plain frames only.
pub fn decompress_block(block: &Bytes) -> Result<Bytes, DecodeError> {
    if !is_compressed(block) {
        return Ok(block.clone());
    }
    let (mut plain, mut rest) = (Vec::new(), &block[..]);
    while !rest.is_empty() {
        let (frame, after) = rest.split_at(frame_length(rest).ok_or(DecodeError::Truncated)?);
        if is_compressed(frame) {
            plain.put(CompressedFrame::read(frame)?.decompress()?);
        } else {
            plain.put_slice(frame);
        }
        rest = after;
    }
    Ok(plain.into())
}

/// What a block holds, as far as its headers tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSummary {
    /// Its length without compression.
    pub plain_bytes: usize,
    /// If this is false, no message has a transaction id.
    pub may_have_ids: bool,
}

impl BlockSummary {
    /// Decompresses nothing, and reads nothing of a plain block but its start.
    pub fn of(block: &[u8]) -> Self {
        let mut summary = Self {
            plain_bytes: block.len(),
            may_have_ids: !is_compressed(block),
        };
        let mut rest = if is_compressed(block) { block } else { &[] };
        while let Some(bytes) = frame_length(rest) {
            match CompressedFrame::read(rest) {
                Ok(frame) => {
                    summary.plain_bytes += frame.plain_bytes - bytes;
                    summary.may_have_ids |= frame.has_ids;
                }
                Err(_) => summary.may_have_ids |= has_transaction_id(rest),
            }
            rest = &rest[bytes..];
        }
        summary
    }
}
