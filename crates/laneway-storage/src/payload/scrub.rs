//! Scrubbing reads every backlog file in small steps, to find corruption before a reader needs the data. This
//! file also records the corrupt files that reads and copies run into.

mod salvage;

use bytes::Bytes;

use super::index::FileId;
use super::{PayloadError, PayloadStore};
use crate::backlog::BacklogFile;
use crate::damage::{DamagedFile, ScrubCursor};
use crate::sealed::FileError;
use crate::wal::WalError;

impl PayloadStore {
    /// Starts a scrub of the backlog files that are in use now. Files written later are not included.
    pub fn begin_scrub(&self) -> ScrubCursor {
        let mut files = self.index().backlog_files_in_use();
        files.sort_unstable();
        ScrubCursor::new(files)
    }

    /// Verifies about `bytes_max` more bytes, at least one block or index section. Returns the bytes read.
    ///
    /// A corrupt file is reported by [`PayloadStore::damaged`], and the scrub continues with the next file.
    /// This blocks on the disk, but holds no lock meanwhile.
    pub fn scrub(&self, cursor: &mut ScrubCursor, bytes_max: u64) -> u64 {
        let mut read = 0;
        while let Some(&number) = cursor.files.last()
            && read < bytes_max
        {
            match self.scrub_file(number, cursor, bytes_max - read) {
                Ok(bytes) => read += bytes,
                Err(error) => {
                    // Compaction may have removed the file. A transient error, such as running out of file
                    // descriptors, is left to the next scrub.
                    if error.is_lasting() && self.in_use(number) {
                        self.shared.damage.record(&self.path_of(number), &error);
                    }
                    cursor.next_file();
                    // Count an error as progress, so that failing files also use up the budget.
                    read += 1;
                }
            }
        }
        read
    }

    fn scrub_file(&self, number: u64, cursor: &mut ScrubCursor, bytes_max: u64) -> Result<u64, FileError> {
        let shared = &self.shared;
        // Bypass the cache of open files, so as not to evict those that readers use.
        let file = BacklogFile::open(&*shared.vfs, &self.path_of(number), &shared.lineage, number)?;
        let mut read = 0;
        while read < bytes_max {
            match file.check_section(cursor.at)? {
                Some(next) => {
                    read += next - cursor.at;
                    cursor.at = next;
                }
                None => {
                    cursor.next_file();
                    break;
                }
            }
        }
        Ok(read)
    }

    /// Passes every payload in the backlog files in use to `visit`, also those of deleted messages. Blocking.
    pub fn visit_backlog(&self, visit: &mut dyn FnMut(&Bytes)) -> Result<(), FileError> {
        for number in self.begin_scrub().files {
            match self.visit_file(number, visit) {
                // Compaction may have removed it in the meantime.
                Err(error) if self.in_use(number) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn visit_file(&self, number: u64, visit: &mut dyn FnMut(&Bytes)) -> Result<(), FileError> {
        let shared = &self.shared;
        let file = BacklogFile::open(&*shared.vfs, &self.path_of(number), &shared.lineage, number)?;
        let mut index = file.index();
        while let Some(entries) = index.next_section()? {
            for entry in entries {
                let block = file.block(entry.at, entry.bytes)?;
                for (_, _, frame) in block.messages().map_while(Result::ok) {
                    visit(&frame.payload);
                }
            }
        }
        Ok(())
    }

    fn in_use(&self, number: u64) -> bool {
        let index = self.index();
        index.slot(FileId::Backlog(number)).is_some()
    }

    /// The backlog files and WAL segments that are corrupt and still needed. Other files stay readable.
    pub fn damaged(&self) -> Vec<DamagedFile> {
        self.shared.damage.list()
    }

    /// If `error` reports corruption, records its file as damaged. Returns the error unchanged.
    pub(super) fn note_damage(&self, error: PayloadError) -> PayloadError {
        match &error {
            PayloadError::File(file) => self.shared.damage.record_error(file),
            PayloadError::Damaged { segment, at, .. }
            | PayloadError::Wal(WalError::Corrupt { segment, at }) => {
                let path = self.shared.wal.segment_path(*segment);
                let what = format!("{} is corrupt at byte {at}", path.display());
                self.shared.damage.record(&path, &what);
            }
            PayloadError::Wal(_)
            | PayloadError::Rows(_)
            | PayloadError::RowsMissing { .. }
            | PayloadError::NotRestored => {}
        }
        error
    }
}
