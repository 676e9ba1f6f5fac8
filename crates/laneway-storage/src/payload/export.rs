//! Puts a partition's live payloads into another directory, for a snapshot or for the child of a split.

use std::path::Path;

use laneway_core::ids::LaneId;

use super::evacuate::{Copier, sort_disjoint};
use super::index::{Extent, FileId, ScanCursor};
use super::runs::{FileSlot, Run};
use super::{Maintenance, PayloadError, PayloadStore};
use crate::backlog::{BACKLOG_ENDING, BacklogWriter};
use crate::checkpoint::{CheckpointError, CheckpointWriter};
use crate::sealed::{FileError, numbered_name};
use crate::snapshot;

/// Runs scanned each time the index is locked.
const SCAN_RUNS: usize = 4096;

/// What an export did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExportReport {
    /// Backlog files that were hard-linked.
    pub linked: u64,
    /// Bytes of payloads copied out of the log.
    pub copied_bytes: u64,
}

impl PayloadStore {
    /// Puts all live payloads into the directory `into`, where a replica can open a store. Backlog files are
    /// hard-linked, and payloads in the WAL are copied to new backlog files. This store does not change.
    ///
    /// Call it after the matching checkpoint was taken. Messages deleted in between are missing, which is
    /// safe because the log after the checkpoint deletes them on the receiver too. The files are durable, but
    /// the caller must sync the directory for the links. After an error the directory is useless;
    /// [`PayloadError::Damaged`] and [`PayloadError::Wal`] name a corrupt segment.
    pub fn export(&self, into: &Path) -> Result<ExportReport, PayloadError> {
        // Held throughout, so that no file is deleted and no payload moves.
        let mut maintenance = self.maintenance();
        if !maintenance.restored {
            return Err(PayloadError::NotRestored);
        }
        let mut report = ExportReport::default();
        let segments = self.hold_segments();
        let copied = self
            .extents_in_log(&segments)
            .and_then(|extents| self.export_extents(&mut maintenance, extents, into, &mut report));
        self.release_holds(&segments);
        copied.map_err(|error| self.note_damage(error))?;
        report.linked = self.link_files(into)?;
        Ok(report)
    }

    /// Shares all payloads with a store of the same node, without copying: links the backlog files into
    /// `into`, and adds the locations in the WAL to its checkpoint. No segment may be recycled until that
    /// store is open.
    pub(crate) fn share(
        &self,
        into: &Path,
        checkpoint: &mut CheckpointWriter,
    ) -> Result<(), CheckpointError> {
        // A payload that moved between the two steps would be missed by both.
        let _no_moves = self.maintenance();
        self.link_files(into)?;
        checkpoint.payload_cut(&self.cut())
    }

    fn link_files(&self, into: &Path) -> Result<u64, FileError> {
        let files: Vec<u64> = {
            let index = self.index();
            let live = index.files().filter(|(_, file)| file.refs > 0 || file.spilled);
            live.filter_map(|(_, file)| file.id.backlog_number()).collect()
        };
        for &number in &files {
            let name = numbered_name(number, BACKLOG_ENDING);
            snapshot::link(&*self.shared.vfs, &self.path_of(number), &into.join(name))?;
        }
        Ok(files.len() as u64)
    }

    /// Holds and returns the segments with live payloads, so that their slots are not reused meanwhile.
    fn hold_segments(&self) -> Vec<(u64, FileSlot)> {
        let mut index = self.index();
        let segments: Vec<(u64, FileSlot)> = index
            .files()
            .filter_map(|(slot, file)| match file.id {
                FileId::Segment(segment) => Some((segment, slot)),
                FileId::Backlog(_) => None,
            })
            .collect();
        for (_, slot) in &segments {
            index.hold(*slot);
        }
        segments
    }

    fn release_holds(&self, segments: &[(u64, FileSlot)]) {
        let mut index = self.index();
        for (_, slot) in segments {
            index.release_hold(*slot);
        }
    }

    /// The live extents in `segments`. Verifies the segments first, because a copy would hide corruption.
    fn extents_in_log(&self, segments: &[(u64, FileSlot)]) -> Result<Vec<(LaneId, Extent)>, PayloadError> {
        for (segment, slot) in segments {
            self.verify(*segment, *slot)?;
        }
        let within = |run: &Run| segments.iter().any(|(_, slot)| *slot == run.file);
        let mut extents = Vec::new();
        let mut found = Vec::new();
        let mut cursor = Some(ScanCursor::START);
        while let Some(at) = cursor {
            let index = self.index();
            cursor = index.scan(at, SCAN_RUNS, within, &mut found);
            extents.extend(found.drain(..).map(|found| (found.lane, index.extent(found.run))));
        }
        extents.extend(self.pinned_extents(within));
        sort_disjoint(&mut extents);
        Ok(extents)
    }

    fn export_extents(
        &self,
        maintenance: &mut Maintenance,
        extents: Vec<(LaneId, Extent)>,
        into: &Path,
        report: &mut ExportReport,
    ) -> Result<(), PayloadError> {
        let shared = &self.shared;
        let mut extents = extents.into_iter().peekable();
        while extents.peek().is_some() {
            let number = maintenance.next_file;
            maintenance.next_file += 1;
            let block_bytes_max = shared.options.block_bytes_max;
            let mut writer =
                BacklogWriter::create(&shared.vfs, into, shared.partition, number, &[], block_bytes_max)?;
            let mut copier = Copier::new(self);
            let mut bytes = 0;
            while bytes < shared.options.backlog_file_bytes_max
                && let Some((lane, extent)) = extents.next()
            {
                bytes += u64::from(extent.run.bytes);
                copier.copy(lane, &extent, &mut writer)?;
            }
            let (_, _, written) = writer.finish()?;
            report.copied_bytes += written;
        }
        Ok(())
    }
}
