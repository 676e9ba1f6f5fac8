//! Puts a partition's live payloads into another directory. A snapshot needs them all in backlog files,
//! because its receiver has another WAL. The child of a split shares this node's WAL, so it needs only
//! locations.

use std::path::Path;

use laneway_core::ids::LaneId;

use super::evacuate::{Copier, sort_disjoint};
use super::index::{Extent, FileId};
use super::runs::{FileSlot, Run};
use super::{Maintenance, PayloadError, PayloadStore};
use crate::backlog::{BACKLOG_ENDING, BacklogWriter};
use crate::checkpoint::{CheckpointError, CheckpointWriter};
use crate::sealed::{FileError, numbered_name};
use crate::snapshot;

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
        let extents = self.live_extents(|run: &Run| segments.contains(&run.file));
        let copied = self.export_extents(&mut maintenance, extents, into, &mut report);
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
        let files = self.index().backlog_files_in_use();
        for &number in &files {
            let name = numbered_name(number, BACKLOG_ENDING);
            snapshot::link(&*self.shared.vfs, &self.path_of(number), &into.join(name))?;
        }
        Ok(files.len() as u64)
    }

    /// Holds and returns the segments with live payloads, so that their slots are not reused meanwhile.
    fn hold_segments(&self) -> Vec<FileSlot> {
        let mut index = self.index();
        let segments = index
            .files()
            .filter(|(_, file)| matches!(file.id, FileId::Segment(_)));
        let slots: Vec<FileSlot> = segments.map(|(slot, _)| slot).collect();
        for slot in &slots {
            index.hold(*slot);
        }
        slots
    }

    fn release_holds(&self, segments: &[FileSlot]) {
        let mut index = self.index();
        for slot in segments {
            index.release_hold(*slot);
        }
    }

    /// Copies `extents` from the WAL to new backlog files of limited size in `into`.
    fn export_extents(
        &self,
        maintenance: &mut Maintenance,
        mut extents: Vec<(LaneId, Extent)>,
        into: &Path,
        report: &mut ExportReport,
    ) -> Result<(), PayloadError> {
        sort_disjoint(&mut extents);
        self.verify(&extents)?;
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
            report.copied_bytes += written.bytes;
        }
        Ok(())
    }
}
