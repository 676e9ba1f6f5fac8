//! Frames: a frame is the stored form of one message, and a block is a sequence of frames.
//!
//! ```text
//! u32 length of the rest ‖ u8 flags ‖ u16 transaction id length ‖ transaction id
//! ‖ u128 trace id (with flag 1) ‖ u16 length and text of the producer's name (with flag 2) ‖ payload
//! ```
//!
//! Integers are little-endian. A compressed frame (`compressed.rs`) stands for several of these.

use std::fmt;
use std::ops::Deref;

use bytes::{Buf, BufMut, Bytes};

use super::DecodeError;
use super::compressed::{CompressedFrame, is_compressed};

/// The fixed overhead of a frame, in bytes.
pub const FRAME_HEADER_BYTES: usize = 7;

/// Longest transaction id that a frame can hold.
pub const TRANSACTION_ID_BYTES_MAX: usize = u16::MAX as usize;

/// Flags and length of the transaction id.
const INNER_HEADER_BYTES: usize = 3;

const HAS_TRACE_ID: u8 = 1;

const HAS_PRODUCER: u8 = 2;

/// Appends one frame. An empty `transaction_id` means that the client gave none.
///
/// Panics if the id or the producer's name is longer than [`TRANSACTION_ID_BYTES_MAX`], or if the frame's
/// length overflows a `u32`. Callers validate requests first.
pub fn push_frame<B: BufMut>(
    out: &mut B,
    transaction_id: &str,
    trace_id: Option<u128>,
    producer: Option<&str>,
    payload: &[u8],
) {
    let id_bytes = u16::try_from(transaction_id.len()).expect("the caller bounds transaction ids");
    let trace_bytes = trace_id.map_or(0, |_| size_of::<u128>());
    let producer_bytes = producer.map_or(0, |name| size_of::<u16>() + name.len());
    let ids_bytes = transaction_id.len() + trace_bytes + producer_bytes;
    let bytes =
        u32::try_from(INNER_HEADER_BYTES + ids_bytes + payload.len()).expect("the caller bounds payloads");
    let flags = trace_id.map_or(0, |_| HAS_TRACE_ID) | producer.map_or(0, |_| HAS_PRODUCER);
    out.put_u32_le(bytes);
    out.put_u8(flags);
    out.put_u16_le(id_bytes);
    out.put_slice(transaction_id.as_bytes());
    if let Some(trace_id) = trace_id {
        out.put_u128_le(trace_id);
    }
    if let Some(producer) = producer {
        out.put_u16_le(u16::try_from(producer.len()).expect("the caller bounds names"));
        out.put_slice(producer.as_bytes());
    }
    out.put_slice(payload);
}

/// The frames of a block, in order and decompressed. Ends after the first error.
pub fn frames(block: &Bytes) -> FrameIter {
    FrameIter {
        rest: block.clone(),
        decompressed: Bytes::new(),
    }
}

/// The whole length of the first frame. `None` if that is truncated or too short for a header.
pub(super) fn frame_length(block: &[u8]) -> Option<usize> {
    let (length, rest) = block.split_first_chunk()?;
    let inner_bytes = u32::from_le_bytes(*length) as usize;
    (INNER_HEADER_BYTES..=rest.len())
        .contains(&inner_bytes)
        .then(|| length.len() + inner_bytes)
}

/// For the first frame, which must be plain and whole.
pub(super) fn has_transaction_id(block: &[u8]) -> bool {
    block[FRAME_HEADER_BYTES - size_of::<u16>()..FRAME_HEADER_BYTES] != [0, 0]
}

/// One stored message: slices of the block, nothing copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Empty if the client gave none.
    pub transaction_id: FrameText,
    /// The trace id that the client supplied.
    pub trace_id: Option<u128>,
    /// The sender, as named by its token.
    pub producer: Option<FrameText>,
    pub payload: Bytes,
    /// Length of the whole frame, without compression.
    pub bytes: u32,
}

impl Frame {
    /// Copies its fields out of the block, so that the block can be freed.
    pub fn detach(&mut self) {
        self.transaction_id.detach();
        if let Some(producer) = &mut self.producer {
            producer.detach();
        }
        self.payload = Bytes::copy_from_slice(&self.payload);
    }
}

/// A slice of a block that is valid UTF-8.
#[derive(Clone, PartialEq, Eq)]
pub struct FrameText(Bytes);

impl FrameText {
    /// Takes the first `bytes` of a frame as text.
    fn split_off(frame: &mut Bytes, bytes: u16) -> Result<Self, DecodeError> {
        let bytes = usize::from(bytes);
        if frame.len() < bytes {
            return Err(DecodeError::Frame);
        }
        if bytes == 0 {
            return Ok(Self(Bytes::new()));
        }
        let text = frame.split_to(bytes);
        std::str::from_utf8(&text).map_err(|_| DecodeError::Text)?;
        Ok(Self(text))
    }

    fn detach(&mut self) {
        self.0 = Bytes::copy_from_slice(&self.0);
    }

    /// Unlike [`Self::as_str`], this does not check the text again.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("checked when it was decoded")
    }
}

impl Deref for FrameText {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Debug for FrameText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// See [`frames`].
#[derive(Clone, Debug)]
pub struct FrameIter {
    rest: Bytes,
    /// The unread frames of a compressed frame, which come before `rest`.
    decompressed: Bytes,
}

impl FrameIter {
    /// Bytes not read yet.
    pub fn rest_bytes(&self) -> usize {
        self.decompressed.len() + self.rest.len()
    }

    /// Skips frames by their lengths, and returns how many. Those are fewer than `count` at the end or at a
    /// malformed frame. A compressed frame that is skipped whole is not decompressed.
    pub(crate) fn skip_frames(&mut self, count: u32) -> u32 {
        let mut left = count;
        while left > 0 {
            if self.decompressed.is_empty()
                && let Ok(frame) = CompressedFrame::read(&self.rest)
                && frame.frames <= left
            {
                left -= frame.frames;
                self.rest.advance(frame.stored_bytes);
                continue;
            }
            let Ok(plain) = self.plain() else { break };
            let Some(bytes) = frame_length(plain) else { break };
            plain.advance(bytes);
            left -= 1;
        }
        count - left
    }

    /// The bytes that start with the next plain frame.
    fn plain(&mut self) -> Result<&mut Bytes, DecodeError> {
        if self.decompressed.is_empty() {
            if !is_compressed(&self.rest) {
                return Ok(&mut self.rest);
            }
            let frame = CompressedFrame::read(&self.rest)?;
            self.decompressed = frame.decompress()?;
            self.rest.advance(frame.stored_bytes);
        }
        Ok(&mut self.decompressed)
    }

    fn read(&mut self) -> Result<Frame, DecodeError> {
        let rest = self.plain()?;
        if rest.len() < FRAME_HEADER_BYTES {
            return Err(DecodeError::Truncated);
        }
        let inner = rest.get_u32_le();
        let inner_bytes = usize::try_from(inner).map_err(|_| DecodeError::Frame)?;
        if inner_bytes < INNER_HEADER_BYTES || inner > u32::MAX - 4 {
            return Err(DecodeError::Frame);
        }
        if rest.len() < inner_bytes {
            return Err(DecodeError::Truncated);
        }
        let mut frame = rest.split_to(inner_bytes);
        let flags = frame.get_u8();
        if flags & !(HAS_TRACE_ID | HAS_PRODUCER) != 0 {
            return Err(DecodeError::Version { found: flags });
        }
        let id_bytes = frame.get_u16_le();
        let transaction_id = FrameText::split_off(&mut frame, id_bytes)?;
        let mut trace_id = None;
        if flags & HAS_TRACE_ID != 0 {
            trace_id = Some(frame.try_get_u128_le().map_err(|_| DecodeError::Frame)?);
        }
        let mut producer = None;
        if flags & HAS_PRODUCER != 0 {
            let bytes = frame.try_get_u16_le().map_err(|_| DecodeError::Frame)?;
            producer = Some(FrameText::split_off(&mut frame, bytes)?);
        }
        Ok(Frame {
            transaction_id,
            trace_id,
            producer,
            payload: frame,
            bytes: inner + 4,
        })
    }
}

impl Iterator for FrameIter {
    type Item = Result<Frame, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest_bytes() == 0 {
            return None;
        }
        let frame = self.read();
        if frame.is_err() {
            self.rest.clear();
            self.decompressed.clear();
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_back_as_slices() {
        let mut block = Vec::new();
        push_frame(&mut block, "t-1", None, None, b"one");
        push_frame(&mut block, "", None, Some("shop"), b"");
        push_frame(&mut block, "名", Some(9), Some("店"), &[7; 1000]);
        let block = Bytes::from(block);
        let read: Vec<Frame> = frames(&block).collect::<Result<_, _>>().unwrap();
        assert_eq!(read.len(), 3);
        assert_eq!(
            (read[0].transaction_id.as_str(), &read[0].payload[..]),
            ("t-1", &b"one"[..])
        );
        assert_eq!((read[1].transaction_id.as_str(), read[1].payload.len()), ("", 0));
        assert_eq!((&*read[2].transaction_id, read[2].payload.len()), ("名", 1000));
        let trace_ids: Vec<_> = read.iter().map(|frame| frame.trace_id).collect();
        assert_eq!(trace_ids, [None, None, Some(9)]);
        let producers: Vec<_> = read.iter().map(|frame| frame.producer.as_deref()).collect();
        assert_eq!(producers, [None, Some("shop"), Some("店")]);
        assert_eq!(
            read.iter().map(|frame| frame.bytes as usize).sum::<usize>(),
            block.len()
        );
        assert_eq!(read[0].payload.as_ptr(), block[10..].as_ptr());
    }

    #[test]
    fn bad_frames_are_errors() {
        let check = |bytes: &[u8], error: DecodeError| {
            let block = Bytes::copy_from_slice(bytes);
            let read: Vec<_> = frames(&block).collect();
            assert_eq!(read, vec![Err(error)], "{bytes:?}");
        };
        check(&[1], DecodeError::Truncated);
        check(&[2, 0, 0, 0, 0, 0, 0], DecodeError::Frame);
        check(&[255, 255, 255, 255, 0, 0, 0], DecodeError::Frame);
        check(&[9, 0, 0, 0, 0, 0, 0], DecodeError::Truncated);
        check(&[3, 0, 0, 0, 16, 0, 0], DecodeError::Version { found: 16 });
        check(&[3, 0, 0, 0, 4, 0, 0], DecodeError::Frame);
        check(&[3, 0, 0, 0, 2, 0, 0], DecodeError::Frame);
        check(&[6, 0, 0, 0, 2, 0, 0, 2, 0, 7], DecodeError::Frame);
        check(&[6, 0, 0, 0, 2, 0, 0, 1, 0, 0xff], DecodeError::Text);
        check(&[5, 0, 0, 0, 1, 0, 0, 7, 7], DecodeError::Frame);
        check(&[3, 0, 0, 0, 0, 1, 0], DecodeError::Frame);
        check(&[4, 0, 0, 0, 0, 1, 0, 0xff], DecodeError::Text);
    }
}
