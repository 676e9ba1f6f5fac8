//! Gives all dedup rows to the child of a split. Keys are hashes that do not reveal their slot, so both
//! partitions keep every row until it expires.

use std::path::Path;

use super::file::{DedupFileWriter, Layout};
use super::{DedupFileName, DedupStore, memory};
use crate::sealed::FileError;
use crate::snapshot;

impl DedupStore {
    /// Links the files into `into` and writes the rows in memory there. Returns the list for a manifest.
    pub(crate) fn share(&self, into: &Path) -> Result<Vec<DedupFileName>, FileError> {
        let shared = &self.shared;
        let next_file = shared.next_file.lock().expect("nobody panicked while writing");
        let mut names: Vec<_> = self.read_state().files.iter().map(|file| file.name).collect();
        for name in names.iter().map(ToString::to_string) {
            snapshot::link(&*shared.vfs, &shared.dir.join(&name), &into.join(&name))?;
        }
        let tables = self.freeze().rows;
        if !tables.is_empty() {
            let layout = Layout::new(tables.iter().any(|rows| rows.has_tags));
            let rows = tables.iter().map(|rows| rows.len()).sum();
            let mut writer =
                DedupFileWriter::create(&shared.vfs, into, DedupFileName(*next_file), layout, rows)?;
            memory::each_sorted(&tables, &mut |row| writer.push(row))?;
            names.extend(writer.finish()?);
        }
        Ok(names)
    }
}
