//! The *payload cut*: the runs in the WAL, as saved in a checkpoint. A *run* locates consecutive messages of
//! one lane. A restart needs the cut to find the payloads of purged entries, which it does not replay.
//!
//! It need not be a consistent snapshot, so it is streamed while the partition keeps running. After a
//! restart, payloads that were evacuated meanwhile are found in backlog files, and replaying the log repeats
//! the stores and deletions.

use std::path::PathBuf;
use std::sync::Arc;

use laneway_core::ids::{LaneId, OFFSET_MAX, Offset};
use laneway_core::time::WallTime;

use super::PayloadStore;
use super::index::{FileId, Index, SCAN_RUNS, ScanCursor};
use super::runs::{RUN_MESSAGES_MAX, Run};
use crate::sealed::cursor::{Cursor, Malformed, put_varint};
use crate::sealed::{self, FileError};
use crate::vfs::VfsFile;

/// A position in the whole WAL; later entries of a partition have higher ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WalPosition {
    pub(crate) segment: u64,
    pub(crate) at: u64,
}

/// The WAL locations that a checkpoint needs.
///
/// [`PayloadStore::cut`] creates one for
/// [`CheckpointWriter::payload_cut`](crate::checkpoint::CheckpointWriter::payload_cut) to write.
/// [`CheckpointStore::load`](crate::checkpoint::CheckpointStore::load) returns one for
/// [`PayloadStore::restore`]. It is small, because it only refers to the locations. The default is empty.
#[derive(Clone, Debug, Default)]
pub struct PayloadCut {
    pub(super) source: CutSource,
    /// Every block that was stored before the cut starts below this position.
    pub(crate) end: WalPosition,
}

#[derive(Clone, Debug, Default)]
pub(super) enum CutSource {
    #[default]
    Nothing,
    Store(PayloadStore),
    Files(Vec<CutSection>),
}

/// A run in the WAL, in the form that a checkpoint stores. The fields are those of [`Run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CutRun {
    pub(crate) lane: LaneId,
    pub(crate) first: Offset,
    pub(crate) skip: u32,
    pub(crate) count: u32,
    pub(crate) wall: WallTime,
    pub(crate) segment: u64,
    pub(crate) at: u32,
    pub(crate) bytes: u32,
}

/// A section of a checkpoint file that holds encoded runs.
#[derive(Clone, Debug)]
pub(crate) struct CutSection {
    pub(crate) file: Arc<dyn VfsFile>,
    pub(crate) path: PathBuf,
    pub(crate) at: u64,
    pub(crate) bytes: u64,
    pub(crate) crc: u32,
}

impl CutRun {
    pub(crate) fn position(&self) -> WalPosition {
        WalPosition {
            segment: self.segment,
            at: u64::from(self.at),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.lane.0);
        put_varint(out, self.first.0);
        put_varint(out, u64::from(self.skip));
        put_varint(out, u64::from(self.count));
        put_varint(out, self.wall.0);
        put_varint(out, self.segment);
        put_varint(out, u64::from(self.at));
        put_varint(out, u64::from(self.bytes));
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, Malformed> {
        let run = Self {
            lane: LaneId(cursor.varint()?),
            first: Offset(cursor.varint()?),
            skip: cursor.varint_u32()?,
            count: cursor.varint_u32()?,
            wall: WallTime(cursor.varint()?),
            segment: cursor.varint()?,
            at: cursor.varint_u32()?,
            bytes: cursor.varint_u32()?,
        };
        let messages = u64::from(run.skip) + u64::from(run.count);
        let fits = run.first.0 <= OFFSET_MAX && messages <= u64::from(RUN_MESSAGES_MAX) && run.count > 0;
        if fits { Ok(run) } else { Err(Malformed) }
    }
}

impl PayloadCut {
    /// Calls `each` with chunks of runs. A cut of an open store skips the runs before `from`. Blocks.
    pub(crate) fn each<E: From<FileError>>(
        &self,
        from: WalPosition,
        each: &mut dyn FnMut(&[CutRun]) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.source {
            CutSource::Nothing => Ok(()),
            CutSource::Store(store) => store.each_in_log(from, each),
            CutSource::Files(sections) => sections.iter().try_for_each(|section| each(&section.read()?)),
        }
    }

    pub(crate) fn of_files(sections: Vec<CutSection>, end: WalPosition) -> Self {
        Self {
            source: CutSource::Files(sections),
            end,
        }
    }
}

impl CutSection {
    pub(crate) fn read(&self) -> Result<Vec<CutRun>, FileError> {
        let damaged = |what| FileError::damaged(&self.path, self.at, what);
        let length = self
            .file
            .len()
            .map_err(|error| FileError::io(&self.path, error))?;
        let body = sealed::read_within(&*self.file, &self.path, length, self.at, self.bytes)?;
        if crc32fast::hash(&body) != self.crc {
            return Err(damaged("its checksum does not match"));
        }
        let mut cursor = Cursor::new(&body);
        let mut runs = Vec::new();
        while cursor.left() > 0 {
            runs.push(CutRun::decode(&mut cursor).map_err(|_| damaged("a payload location is malformed"))?);
        }
        Ok(runs)
    }
}

impl PayloadStore {
    /// Returns the WAL locations for a checkpoint. This is cheap: they are read only when it is written.
    ///
    /// Call it when the state machine is captured or later, never earlier. Extra locations are harmless, but
    /// missing ones lose messages.
    pub fn cut(&self) -> PayloadCut {
        PayloadCut {
            end: self.index().log_end,
            source: CutSource::Store(self.clone()),
        }
    }

    /// Passes the runs and pins at or after `from` to `each`, in chunks, and unlocks the index in between.
    fn each_in_log<E>(
        &self,
        from: WalPosition,
        each: &mut dyn FnMut(&[CutRun]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = Some(ScanCursor::START);
        while let Some(at) = cursor {
            let mut found = Vec::new();
            let runs = {
                let index = self.index();
                cursor = index.scan(
                    at,
                    SCAN_RUNS,
                    |run| position(&index, run) >= Some(from),
                    &mut found,
                );
                found
                    .iter()
                    .filter_map(|found| cut_run(&index, found.lane, &found.run))
                    .collect::<Vec<_>>()
            };
            each(&runs)?;
        }
        let pins: Vec<CutRun> = {
            let index = self.index();
            let pins = index.pins_in(|run| position(&index, run) >= Some(from));
            pins.iter()
                .filter_map(|found| cut_run(&index, found.lane, &found.run))
                .collect()
        };
        each(&pins)
    }
}

/// Where in the WAL a run is; `None` if it is in a backlog file.
fn position(index: &Index, run: &Run) -> Option<WalPosition> {
    match index.file(run.file).id {
        FileId::Segment(segment) => Some(WalPosition {
            segment,
            at: u64::from(run.at),
        }),
        FileId::Backlog(_) => None,
    }
}

fn cut_run(index: &Index, lane: LaneId, run: &Run) -> Option<CutRun> {
    let FileId::Segment(segment) = index.file(run.file).id else {
        return None;
    };
    Some(CutRun {
        lane,
        first: run.first(),
        skip: run.skip(),
        count: run.count,
        wall: run.wall_last,
        segment,
        at: run.at,
        bytes: run.bytes,
    })
}
