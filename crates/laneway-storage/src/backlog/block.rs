//! Decodes a block, the unit in which a backlog file is read and checksummed. It holds consecutive messages
//! of one lane as frames, and one timestamp per push. `backlog.rs` shows the layout.

use bytes::Bytes;
use laneway_core::ids::{LaneId, OFFSET_MAX, Offset};
use laneway_core::time::WallTime;

use crate::codec::{DecodeError, Frame, FrameIter, frames, is_compressed};
use crate::sealed::cursor::{Cursor, Malformed};

/// A block read from a file; its checksum was verified.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) lane: LaneId,
    pub(crate) first: Offset,
    /// The message count and timestamp of each push in the block.
    pub(crate) pushes: Vec<(u32, WallTime)>,
    frames: Bytes,
}

impl Block {
    pub(crate) fn decode(body: Bytes) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(&body);
        let lane = LaneId(cursor.varint()?);
        let first = cursor.varint()?;
        let count = usize::try_from(cursor.varint()?).map_err(|_| Malformed)?;
        // Each push takes at least two bytes here.
        if count == 0 || count > cursor.left() / 2 {
            return Err(Malformed);
        }
        let mut pushes = Vec::with_capacity(count);
        let mut wall = 0u64;
        let mut end = first;
        for _ in 0..count {
            let messages = cursor.varint_u32()?;
            wall = wall.checked_add(cursor.varint()?).ok_or(Malformed)?;
            end = end
                .checked_add(u64::from(messages))
                .filter(|end| *end <= OFFSET_MAX + 1)
                .ok_or(Malformed)?;
            if messages == 0 {
                return Err(Malformed);
            }
            pushes.push((messages, WallTime(wall)));
        }
        let frames_at = body.len() - cursor.left();
        Ok(Self {
            lane,
            first: Offset(first),
            pushes,
            frames: body.slice(frames_at..),
        })
    }

    pub(crate) fn count(&self) -> u64 {
        self.pushes.iter().map(|(count, _)| u64::from(*count)).sum()
    }

    pub(crate) fn is_compressed(&self) -> bool {
        is_compressed(&self.frames)
    }

    /// Timestamp of the newest message.
    pub(crate) fn wall_last(&self) -> WallTime {
        self.pushes.last().map_or(WallTime(0), |(_, wall)| *wall)
    }

    /// The first message that is not older than `at`.
    pub(crate) fn offset_at(&self, at: WallTime) -> Option<Offset> {
        let mut offset = self.first;
        for (count, wall) in &self.pushes {
            if *wall >= at {
                return Some(offset);
            }
            offset = offset.plus(u64::from(*count));
        }
        None
    }

    /// All messages in order. It ends after an error, such as a frame count that differs from the header's.
    pub(crate) fn messages(&self) -> BlockMessages<'_> {
        BlockMessages {
            offset: self.first,
            pushes: self.pushes.iter(),
            push: (0, WallTime(0)),
            frames: frames(&self.frames),
            failed: false,
        }
    }

    /// Like [`Self::messages`], but skips those before `from` without decoding them.
    pub(crate) fn messages_from(&self, from: Offset) -> BlockMessages<'_> {
        let mut messages = self.messages();
        while messages.offset < from && messages.has_next() && messages.frames.skip_frames(1) == 1 {
            messages.push.0 -= 1;
            messages.offset = messages.offset.plus(1);
        }
        messages
    }
}

/// See [`Block::messages`].
#[derive(Debug)]
pub(crate) struct BlockMessages<'a> {
    offset: Offset,
    pushes: std::slice::Iter<'a, (u32, WallTime)>,
    push: (u32, WallTime),
    frames: FrameIter,
    failed: bool,
}

impl BlockMessages<'_> {
    /// Whether the header lists another message. Moves on to its push.
    fn has_next(&mut self) -> bool {
        if self.push.0 == 0
            && let Some(push) = self.pushes.next()
        {
            self.push = *push;
        }
        self.push.0 > 0
    }
}

impl Iterator for BlockMessages<'_> {
    type Item = Result<(Offset, WallTime, Frame), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        if !self.has_next() {
            let bytes = self.frames.rest_bytes();
            self.failed = bytes > 0;
            return self.failed.then_some(Err(DecodeError::Trailing { bytes }));
        }
        self.push.0 -= 1;
        let offset = self.offset;
        self.offset = offset.plus(1);
        match self.frames.next() {
            Some(Ok(frame)) => Some(Ok((offset, self.push.1, frame))),
            other => {
                self.failed = true;
                Some(Err(other.and_then(Result::err).unwrap_or(DecodeError::Truncated)))
            }
        }
    }
}
