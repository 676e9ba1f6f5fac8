//! The file `list.index` describes the index files, and names every backlog file, so that a start notices a
//! lost file without looking up each message. A list that is missing, corrupt, stale or of another version
//! costs only time.
//!
//! ```text
//! "LWix" ‖ u8 version ‖ the encoded `List` ‖ u32 CRC of all before
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use laneway_core::ids::LaneId;
use serde::{Deserialize, Serialize};

use super::index_file::{Description, IndexFile};
use super::{ColdState, INDEX_ENDING};
use crate::backlog::Fingerprint;
use crate::payload::index::FileId;
use crate::payload::{CutRun, PayloadCut, PayloadError, PayloadStore, WalPosition};
use crate::sealed::cursor::Malformed;
use crate::sealed::{self, FileError, SealedWriter, number_of};
use crate::{codec, failpoint};

const NAME: &str = "list.index";
const HEADER: &[u8] = b"LWix\x01";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct List {
    pub(super) indexes: Vec<Description>,
    /// Whether every live message was in `files`, or in a WAL segment from `segment_first` on.
    pub(super) is_complete: bool,
    files: Vec<Fingerprint>,
    segment_first: u64,
}

impl PayloadStore {
    /// Makes the store keep index files, and opens those that still match the backlog files. Call it before
    /// [`PayloadStore::restore`].
    pub fn keep_index_files(&self) {
        let maintenance = &mut *self.maintenance();
        let state = &mut maintenance.cold;
        state.is_enabled = true;
        state.is_outdated = true;
        state.saved = self.read_list().unwrap_or_default();
        let mut indexes = Vec::new();
        for description in &state.saved.indexes {
            state.next_index = state.next_index.max(description.number + 1);
            // An earlier release ignores index files, and may give a deleted file's number to a new one.
            let differs =
                |file: &Fingerprint| state.files.get(&file.number).is_some_and(|found| found != file);
            if description.files.iter().any(differs) {
                continue;
            }
            for file in &description.files {
                maintenance.next_file = maintenance.next_file.max(file.number + 1);
            }
            let opened = IndexFile::open(&*self.shared.vfs, &self.shared.dir, description.clone());
            indexes.extend(opened.map(Arc::new));
        }
        self.set_indexes(indexes);
    }

    /// The lanes that may lack messages after [`PayloadStore::restore`] with `cut`, or `None` if any may.
    /// Check them with [`PayloadStore::first_gap`], and then call [`PayloadStore::confirm_complete`].
    pub fn lanes_to_check(&self, cut: &PayloadCut) -> Result<Option<BTreeSet<LaneId>>, PayloadError> {
        let segment_first = {
            let state = &self.maintenance().cold;
            let is_kept = |file: &Fingerprint| {
                state.files.get(&file.number) == Some(file) || state.replaced.contains(&file.number)
            };
            let has_all_files = state.saved.is_complete && state.saved.files.iter().all(is_kept);
            if !has_all_files || self.index().cold.view.cold_files.is_empty() {
                return Ok(None);
            }
            state.saved.segment_first
        };
        let segments: BTreeSet<u64> = self
            .shared
            .wal
            .segments()
            .iter()
            .map(|segment| segment.id)
            .collect();
        let mut lanes = BTreeSet::new();
        cut.each::<PayloadError>(WalPosition::default(), &mut |runs| {
            let gone = runs
                .iter()
                .filter(|run| run.segment >= segment_first && !segments.contains(&run.segment));
            lanes.extend(gone.filter(|run| self.lacks_part_of(run)).map(|run| run.lane));
            Ok(())
        })?;
        Ok(Some(lanes))
    }

    /// Records that no live message is missing, so that the next start need not check every lane.
    pub fn confirm_complete(&self) {
        self.index().cold.is_complete = true;
    }

    fn lacks_part_of(&self, run: &CutRun) -> bool {
        let end = run.first.plus(u64::from(run.count));
        let live: Vec<_> = {
            let index = self.index();
            let Some(head) = index.cold.heads.get(run.lane) else {
                return false;
            };
            let pins = index
                .pins_within(run.lane, run.first, end)
                .map(|(pin, _)| pin..pin.plus(1));
            pins.chain(std::iter::once(run.first.max(head)..end)).collect()
        };
        live.iter()
            .any(|part| self.first_gap(run.lane, part.start, part.end).is_some())
    }

    fn read_list(&self) -> Option<List> {
        let path = self.shared.dir.join(NAME);
        let decode =
            |body: &[u8]| codec::decode(body.strip_prefix(HEADER).ok_or(Malformed)?).map_err(|_| Malformed);
        sealed::decode_checked(&self.shared.vfs.read(&path).ok()?, &path, decode).ok()
    }

    /// Saves the list if it has changed, and deletes the index files that it does not name.
    pub(super) fn save_list(&self, state: &mut ColdState) -> Result<(), FileError> {
        let list = self.current_list(state);
        let is_needed = !list.indexes.is_empty();
        let written = if is_needed && list != state.saved {
            self.write_list(&list)
        } else {
            Ok(())
        };
        // Also after a failure, because the disk may be full.
        let dir = &self.shared.dir;
        for name in self
            .shared
            .vfs
            .list(dir)
            .map_err(|error| FileError::io(dir, error))?
        {
            let is_unused = match number_of(&name, INDEX_ENDING) {
                Some(number) => list.indexes.iter().all(|index| index.number != number),
                None => name == NAME && !is_needed,
            };
            if is_unused {
                sealed::remove(&*self.shared.vfs, &dir.join(name))?;
                failpoint::hit("index-unlisted-removed");
            }
        }
        written?;
        state.saved = list;
        Ok(())
    }

    fn current_list(&self, state: &ColdState) -> List {
        let index = self.index();
        let segments = index.files().filter_map(|(_, file)| match file.id {
            FileId::Segment(segment) => Some(segment),
            FileId::Backlog(_) => None,
        });
        let intact = index.cold.view.indexes.iter().filter(|index| !index.is_damaged());
        List {
            indexes: intact.map(|index| index.description.clone()).collect(),
            is_complete: index.cold.is_complete,
            files: state.files.values().copied().collect(),
            segment_first: segments.min().unwrap_or(index.log_end.segment),
        }
    }

    fn write_list(&self, list: &List) -> Result<(), FileError> {
        let bytes = [HEADER, &codec::encode(list)].concat();
        let mut out = SealedWriter::create(&self.shared.vfs, &self.shared.dir, NAME, failpoint::INDEX)?;
        out.write(&bytes)?;
        out.write(&crc32fast::hash(&bytes).to_le_bytes())?;
        out.publish().map(drop)
    }
}
