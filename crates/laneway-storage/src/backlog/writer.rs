//! Writes a backlog file for evacuation, compaction or a snapshot. It groups consecutive messages of a lane
//! into blocks, and ends the file with an index of them. `backlog.rs` shows the layout.

use std::path::Path;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId};
use laneway_core::state::value_lane;
use laneway_core::time::WallTime;

use super::index::{SECTION_ENTRIES, encode_section};
use super::{
    BACKLOG_ENDING, BacklogEntry, FOOTER_MAGIC, FOOTER_MAGIC_WITH_SAVINGS, FileSize, MAGIC, REPLACES_MAX,
    VERSION, crc_at,
};
use crate::codec::compress_block;
use crate::failpoint;
use crate::sealed::cursor::{put_length, put_varint};
use crate::sealed::{FileError, SealedWriter, numbered_name};
use crate::vfs::Vfs;

/// Retention judges a block by its newest message, so this is how late it can be for the oldest.
const BLOCK_SPAN_SECONDS_MAX: u64 = 3600;

/// A value of the state store of this size gets its own block. Values die one by one, and the index must know
/// the sizes of the large ones to tell how much of a lane is dead.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// The file's buffer takes a large payload in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// One message to be written; `frame` is the start of its frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogMessage<'a> {
    pub(crate) lane: LaneId,
    pub(crate) offset: Offset,
    pub(crate) wall: WallTime,
    pub(crate) frame: &'a [u8],
    /// Whether to compress its block. Only messages that came compressed do, so this needs no feature level.
    pub(crate) compress: bool,
}

/// Messages must be pushed in order of lane and offset. The file appears only in [`BacklogWriter::finish`].
#[derive(Debug)]
pub(crate) struct BacklogWriter {
    number: u64,
    out: SealedWriter,
    block_bytes_max: usize,
    block: Option<OpenBlock>,
    frames: Vec<u8>,
    body: Vec<u8>,
    entries: Vec<BacklogEntry>,
    messages: u64,
    saved_bytes: u64,
}

/// The block being filled.
#[derive(Debug)]
struct OpenBlock {
    lane: LaneId,
    first: Offset,
    end: Offset,
    pushes: Vec<(u32, WallTime)>,
    compress: bool,
}

impl BacklogWriter {
    pub(crate) fn create(
        vfs: &Arc<dyn Vfs>,
        dir: &Path,
        partition: PartitionId,
        number: u64,
        replaces: &[u64],
        block_bytes_max: usize,
    ) -> Result<Self, FileError> {
        assert!(
            replaces.len() <= REPLACES_MAX,
            "one file replaces {} others",
            replaces.len()
        );
        let mut out = SealedWriter::create(
            vfs,
            dir,
            &numbered_name(number, BACKLOG_ENDING),
            failpoint::BACKLOG,
        )?;
        let mut body = Vec::new();
        body.extend_from_slice(&partition.0.to_le_bytes());
        body.extend_from_slice(&number.to_le_bytes());
        put_length(&mut body, replaces.len());
        replaces.iter().for_each(|number| put_varint(&mut body, *number));
        let mut header = MAGIC.to_vec();
        header.push(VERSION);
        header.extend_from_slice(
            &u32::try_from(body.len())
                .expect("at most 64 Ki numbers")
                .to_le_bytes(),
        );
        header.append(&mut body);
        header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
        out.write(&header)?;
        let entries = Vec::new();
        Ok(Self {
            number,
            out,
            block_bytes_max,
            block: None,
            frames: Vec::new(),
            body,
            entries,
            messages: 0,
            saved_bytes: 0,
        })
    }

    /// The message's frame continues in `rest`, which is not copied if it exceeds a block.
    pub(crate) fn push(&mut self, message: BacklogMessage<'_>, rest: &[u8]) -> Result<(), FileError> {
        let BacklogMessage {
            lane,
            offset,
            wall,
            frame,
            compress,
        } = message;
        let fits = self.block.as_ref().is_some_and(|block| {
            assert!(
                (block.lane, block.end) <= (lane, offset),
                "messages are written in ascending order"
            );
            // Timestamps are stored as unsigned deltas, so they must not decrease within a block.
            let in_order = block.pushes.last().is_none_or(|(_, previous)| *previous <= wall);
            let has_room = self.frames.len() + frame.len() + rest.len() <= self.block_bytes_max;
            let oldest = block.pushes.first().map_or(wall, |(_, first)| *first);
            let is_near = wall <= oldest.plus_seconds(BLOCK_SPAN_SECONDS_MAX);
            block.lane == lane && block.end == offset && in_order && has_room && is_near
        });
        let is_large_value = lane == value_lane(lane.slot()) && frame.len() + rest.len() >= LARGE_VALUE_BYTES;
        if !fits || is_large_value {
            self.end_block(&[])?;
            self.block = Some(OpenBlock {
                lane,
                first: offset,
                end: offset,
                pushes: Vec::new(),
                compress: false,
            });
        }
        let block = self.block.as_mut().expect("opened above");
        block.end = offset.plus(1);
        block.compress |= compress;
        match block.pushes.last_mut() {
            Some((count, previous)) if *previous == wall => *count += 1,
            _ => block.pushes.push((1, wall)),
        }
        self.frames.extend_from_slice(frame);
        self.messages += 1;
        if is_large_value || rest.len() > self.block_bytes_max {
            return self.end_block(rest);
        }
        self.frames.extend_from_slice(rest);
        Ok(())
    }

    fn end_block(&mut self, rest: &[u8]) -> Result<(), FileError> {
        let Some(block) = self.block.take() else {
            return Ok(());
        };
        self.body.clear();
        put_varint(&mut self.body, block.lane.0);
        put_varint(&mut self.body, block.first.0);
        put_length(&mut self.body, block.pushes.len());
        let mut before = 0;
        for (count, wall) in &block.pushes {
            put_varint(&mut self.body, u64::from(*count));
            put_varint(&mut self.body, wall.0 - before);
            before = wall.0;
        }
        let is_wanted = block.compress && rest.is_empty();
        let compressed = is_wanted.then(|| compress_block(&self.frames)).flatten();
        let frames = compressed.as_deref().unwrap_or(&self.frames);
        let saved = (self.frames.len() - frames.len()) as u64;
        self.saved_bytes += saved;
        self.body.extend_from_slice(frames);
        self.frames.clear();
        let at = self.write_section(rest)?;
        self.entries.push(BacklogEntry {
            lane: block.lane,
            first: block.first,
            count: u32::try_from(block.end.0 - block.first.0)
                .expect("a block holds fewer messages than bytes"),
            wall_last: WallTime(before),
            at: u32::try_from(at).expect("a backlog file is smaller than 4 GiB"),
            bytes: u32::try_from(self.out.position() - at + saved).expect("a block is smaller than 4 GiB"),
        });
        Ok(())
    }

    /// Writes `self.body` and `rest` as a section, and returns its position.
    fn write_section(&mut self, rest: &[u8]) -> Result<u64, FileError> {
        let at = self.out.position();
        let mut crc = crc32fast::Hasher::new_with_initial(crc_at(self.number, at, &self.body));
        crc.update(rest);
        self.out.write(&crc.finalize().to_le_bytes())?;
        let bytes = u32::try_from(self.body.len() + rest.len()).expect("a section is smaller than 4 GiB");
        self.out.write(&bytes.to_le_bytes())?;
        self.out.write(&self.body)?;
        for piece in rest.chunks(PIECE_BYTES) {
            self.out.write(piece)?;
        }
        Ok(at)
    }

    /// Makes the file durable under its final name. Returns its index entries, message count and size.
    pub(crate) fn finish(mut self) -> Result<(Vec<BacklogEntry>, u64, FileSize), FileError> {
        self.end_block(&[])?;
        let index_at = self.out.position();
        let entries = std::mem::take(&mut self.entries);
        for (number, section) in (1..).zip(entries.chunks(SECTION_ENTRIES)) {
            let next = entries.get(number * SECTION_ENTRIES);
            self.body.clear();
            encode_section(
                &mut self.body,
                section,
                next.map_or(index_at, |next| next.at.into()),
            );
            self.write_section(&[])?;
        }
        let mut magic = FOOTER_MAGIC;
        if self.saved_bytes > 0 {
            self.body = self.saved_bytes.to_le_bytes().into();
            self.write_section(&[])?;
            magic = FOOTER_MAGIC_WITH_SAVINGS;
        }
        let mut footer = Vec::new();
        footer.extend_from_slice(&index_at.to_le_bytes());
        footer.extend_from_slice(&(entries.len() as u64).to_le_bytes());
        footer.extend_from_slice(&self.messages.to_le_bytes());
        footer.extend_from_slice(&crc_at(self.number, 0, &footer).to_le_bytes());
        footer.extend_from_slice(magic);
        self.out.write(&footer)?;
        let bytes = self.out.publish()?;
        let plain_bytes = bytes + self.saved_bytes;
        Ok((entries, self.messages, FileSize { bytes, plain_bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::SimVfs;

    #[test]
    fn frames_in_two_parts_give_the_same_file() {
        let write = |start_bytes: usize| {
            let vfs: Arc<dyn Vfs> = Arc::new(SimVfs::new());
            let dir = Path::new("/backlog");
            vfs.create_dir_all(dir).unwrap();
            let mut writer = BacklogWriter::create(&vfs, dir, PartitionId(0), 1, &[], 100).unwrap();
            for (offset, bytes) in (0..).zip([20, 30, PIECE_BYTES + 50, 20, 110, 111, 20]) {
                let whole = Vec::from_iter((0..=250_u8).cycle().take(bytes));
                let (frame, rest) = whole.split_at(start_bytes.min(bytes));
                let message = BacklogMessage {
                    lane: LaneId(0),
                    offset: Offset(offset),
                    wall: WallTime(0),
                    frame,
                    compress: false,
                };
                writer.push(message, rest).unwrap();
            }
            writer.finish().unwrap();
            vfs.read(&dir.join(numbered_name(1, BACKLOG_ENDING))).unwrap()
        };
        assert!(write(10) == write(usize::MAX));
    }

    #[test]
    fn large_value_gets_its_own_block() {
        let vfs: Arc<dyn Vfs> = Arc::new(SimVfs::new());
        let dir = Path::new("/backlog");
        vfs.create_dir_all(dir).unwrap();
        let mut writer = BacklogWriter::create(&vfs, dir, PartitionId(0), 1, &[], 1 << 16).unwrap();
        for lane in [LaneId(0), value_lane(LaneId(0).slot())] {
            for (offset, bytes) in (0..).zip([10, 10, LARGE_VALUE_BYTES, 10, 10, 10]) {
                let message = BacklogMessage {
                    lane,
                    offset: Offset(offset),
                    wall: WallTime(0),
                    frame: &vec![0; bytes],
                    compress: false,
                };
                writer.push(message, &[]).unwrap();
            }
        }
        let (blocks, ..) = writer.finish().unwrap();
        assert_eq!(
            Vec::from_iter(blocks.iter().map(|block| block.count)),
            [6, 2, 1, 3]
        );
    }

    #[test]
    fn block_spans_at_most_an_hour() {
        let vfs: Arc<dyn Vfs> = Arc::new(SimVfs::new());
        let dir = Path::new("/backlog");
        vfs.create_dir_all(dir).unwrap();
        let mut writer = BacklogWriter::create(&vfs, dir, PartitionId(0), 1, &[], 1 << 16).unwrap();
        for (offset, seconds) in (0..).zip([0, 1800, 3600, 3601, 7201, 7202]) {
            let message = BacklogMessage {
                lane: LaneId(0),
                offset: Offset(offset),
                wall: WallTime(0).plus_seconds(seconds),
                frame: b"frame",
                compress: false,
            };
            writer.push(message, &[]).unwrap();
        }
        let (blocks, ..) = writer.finish().unwrap();
        assert_eq!(Vec::from_iter(blocks.iter().map(|block| block.count)), [3, 2, 1]);
    }
}
