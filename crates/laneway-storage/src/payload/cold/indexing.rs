//! Keeps the index files up to date, like a small LSM tree. New backlog files are indexed in batches, and
//! each batch is merged with the index files of similar size. A merge drops the entries of deleted files.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ColdState;
use super::index_file::{ENTRY_BYTES, Entry, IndexFile};
use crate::backlog::{BacklogFile, Fingerprint};
use crate::payload::{PayloadError, PayloadStore};
use crate::sealed::FileError;

/// A batch is sorted in memory, so it takes no further file once it has this many blocks.
const BATCH_BLOCKS: u64 = 1 << 17;

/// Limits how long one merge holds up maintenance.
const MERGED_ENTRIES_MAX: u64 = 1 << 22;

type Entries<'a> = Box<dyn Iterator<Item = Result<Entry, PayloadError>> + 'a>;

impl PayloadStore {
    /// Updates the index files and their list. A failure loses nothing, and the next call retries.
    pub(in crate::payload) fn maintain_index_files(&self, state: &mut ColdState) {
        let is_due = {
            let cold = &self.index().cold;
            state.is_outdated
                || cold.is_complete != state.saved.is_complete
                || cold.view.indexes.iter().any(|index| index.is_damaged())
        };
        if !state.is_enabled || !is_due {
            return;
        }
        let result = self.refresh_fingerprints(state).and_then(|()| {
            let indexed = self.index_new_files(state, 0);
            self.save_list(state)?;
            indexed
        });
        state.is_outdated = result.is_err();
        self.report_indexing(state, result);
    }

    /// Indexes what an earlier release, a snapshot, a split or a crash left without an index. Existing index
    /// files are not merged, because that would delay the start.
    pub(in crate::payload) fn index_at_start(&self, state: &mut ColdState) {
        if state.is_enabled {
            let result = self.index_new_files(state, state.next_index);
            self.report_indexing(state, result);
        }
    }

    /// The backlog files that an intact index file covers.
    pub(in crate::payload) fn indexed_files(&self) -> BTreeSet<u64> {
        let view = Arc::clone(&self.index().cold.view);
        let intact = view.indexes.iter().filter(|index| !index.is_damaged());
        intact
            .flat_map(|index| &index.description.files)
            .map(|file| file.number)
            .collect()
    }

    pub(super) fn set_indexes(&self, indexes: Vec<Arc<IndexFile>>) {
        Arc::make_mut(&mut self.index().cold.view).indexes = indexes;
    }

    /// Opens a backlog file without evicting one that readers use.
    pub(super) fn open_uncached(&self, number: u64) -> Result<BacklogFile, FileError> {
        BacklogFile::open(
            &*self.shared.vfs,
            &self.path_of(number),
            &self.shared.lineage,
            number,
        )
    }

    fn report_indexing(&self, state: &mut ColdState, result: Result<(), PayloadError>) {
        let failed_before = std::mem::replace(&mut state.has_failed, result.is_err());
        if let Err(error) = result.map_err(|error| self.note_damage(error))
            && !failed_before
        {
            tracing::warn!(partition = %self.shared.partition, %error, "index files not updated, will retry");
        }
    }

    fn refresh_fingerprints(&self, state: &mut ColdState) -> Result<(), PayloadError> {
        let numbers: BTreeSet<u64> = self
            .index()
            .files()
            .filter_map(|(_, file)| file.id.backlog_number())
            .collect();
        state.files.retain(|number, _| numbers.contains(number));
        for number in numbers {
            if let std::collections::btree_map::Entry::Vacant(entry) = state.files.entry(number) {
                entry.insert(self.open_uncached(number)?.fingerprint()?);
            }
        }
        Ok(())
    }

    /// Only index files from the number `merge_from` on may be merged.
    fn index_new_files(&self, state: &mut ColdState, merge_from: u64) -> Result<(), PayloadError> {
        loop {
            let view = Arc::clone(&self.index().cold.view);
            // Before `indexed`, because a reader can find damage at any moment.
            let damaged = view.indexes.iter().filter(|index| index.is_damaged());
            let damaged: Vec<u64> = damaged.map(|index| index.description.number).collect();
            let indexed = self.indexed_files();
            let lacks_index = |file: &Fingerprint| {
                view.cold_files.contains(&file.number) && !indexed.contains(&file.number)
            };
            // A damaged file's other pages serve readers until it is replaced.
            let mut indexes = view.indexes.clone();
            indexes.retain(|index| {
                let is_intact = !damaged.contains(&index.description.number);
                remaining_files(index, state).any(|file| is_intact || lacks_index(file))
            });
            self.set_indexes(indexes.clone());

            let mut batch: Vec<Fingerprint> = state.files.values().copied().collect();
            batch.retain(|file| {
                !indexed.contains(&file.number) && !self.shared.damage.contains(&self.path_of(file.number))
            });
            if blocks_of(&batch) <= self.runs_at_start_max() && !batch.iter().any(lacks_index) {
                batch.clear();
            }
            let mut blocks = 0;
            batch.retain(|file| {
                blocks += file.blocks;
                blocks - file.blocks < BATCH_BLOCKS
            });

            let inputs = take_inputs(&mut indexes, state, blocks_of(&batch), merge_from);
            if batch.is_empty() && inputs.is_empty() {
                return Ok(());
            }
            indexes.push(Arc::new(self.write_index(state, batch, &inputs)?));
            self.set_indexes(indexes);
        }
    }

    fn write_index(
        &self,
        state: &mut ColdState,
        batch: Vec<Fingerprint>,
        inputs: &[Arc<IndexFile>],
    ) -> Result<IndexFile, PayloadError> {
        let shared = &self.shared;
        let mut files = batch.clone();
        files.extend(inputs.iter().flat_map(|index| remaining_files(index, state)));
        // The WAL needs the last free space more.
        let bytes = blocks_of(&files) * ENTRY_BYTES as u64;
        if shared
            .vfs
            .free_bytes(&shared.dir)
            .is_ok_and(|free| free < 2 * bytes)
        {
            return Err(FileError::io(&shared.dir, std::io::ErrorKind::StorageFull.into()).into());
        }
        let mut new = Vec::new();
        for Fingerprint { number, .. } in batch {
            let file = self.open_uncached(number)?;
            let mut sections = file.index();
            while let Some(blocks) = sections.next_section()? {
                new.extend(blocks.into_iter().map(|block| Entry { block, file: number }));
            }
        }
        new.sort_unstable_by_key(Entry::key);
        let number = state.next_index;
        state.next_index += 1;
        let mut entries: Entries<'_> = Box::new(new.into_iter().map(Ok));
        for index in inputs {
            let kept = index
                .entries_from(0)
                .filter(|entry| !matches!(entry, Ok(entry) if !state.files.contains_key(&entry.file)));
            entries = merge(entries, Box::new(kept));
        }
        IndexFile::write(&shared.vfs, &shared.dir, number, files, entries)
    }
}

/// Takes the index files to merge with a batch of `entries`, smallest first: those up to twice the
/// result so far, and those that mostly list deleted files.
fn take_inputs(
    indexes: &mut Vec<Arc<IndexFile>>,
    state: &ColdState,
    mut entries: u64,
    merge_from: u64,
) -> Vec<Arc<IndexFile>> {
    indexes.sort_by_key(|index| index.description.entries);
    let inputs = indexes.extract_if(.., |index| {
        let remaining = blocks_of(remaining_files(index, state));
        let is_due = remaining <= 2 * entries || 2 * remaining < index.description.entries as u64;
        let fits = entries + remaining <= MERGED_ENTRIES_MAX;
        let is_taken = is_due && fits && index.description.number >= merge_from && !index.is_damaged();
        if is_taken {
            entries += remaining;
        }
        is_taken
    });
    inputs.collect()
}

/// The backlog files of an index file that still exist.
fn remaining_files<'a>(index: &'a IndexFile, state: &'a ColdState) -> impl Iterator<Item = &'a Fingerprint> {
    index
        .description
        .files
        .iter()
        .filter(|file| state.files.contains_key(&file.number))
}

fn blocks_of<'a>(files: impl IntoIterator<Item = &'a Fingerprint>) -> u64 {
    files.into_iter().map(|file| file.blocks).sum()
}

fn merge<'a>(left: Entries<'a>, right: Entries<'a>) -> Entries<'a> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    Box::new(std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some(Ok(one)), Some(Ok(other))) if other.key() < one.key() => right.next(),
        (None, _) | (_, Some(Err(_))) => right.next(),
        _ => left.next(),
    }))
}
