//! Merges a checkpoint's deltas into one, so that a base that has hardly changed is not written again.
//!
//! The files are sorted by key, so the merge holds one section of each in memory. It reads the base too,
//! which shows how much of it is outdated, and which removals are still needed.

use std::collections::VecDeque;

use super::file::{FileKind, FileReader, FileWriter};
use super::{CheckpointError, CheckpointStore, CheckpointWriter};
use crate::failpoint;
use crate::payload::{CutRun, CutSection, PayloadCut, WalPosition};
use crate::sealed::FileError;

impl CheckpointStore {
    /// Replaces the deltas with one ordinary delta. Returns false, and changes nothing, if a new base is
    /// better: the merged delta and the outdated part of the base would exceed half of the base.
    ///
    /// The rows of every file must ascend by `sort_key`. `cut` is the one that the last checkpoint was
    /// written with. After an error or a crash, the manifest lists either the old deltas or the new one.
    pub fn merge_deltas<K: Ord + Clone>(
        &self,
        sort_key: fn(&[u8]) -> Option<K>,
        cut: &PayloadCut,
    ) -> Result<bool, CheckpointError> {
        let (name, Some(parent)) = self.next_file() else {
            return Ok(false);
        };
        let open = |name| {
            self.open_file(name)
                .and_then(|reader| Input::new(reader, sort_key))
        };
        let base = open(parent.base)?;
        let deltas = parent
            .deltas
            .iter()
            .copied()
            .map(open)
            .collect::<Result<_, _>>()?;
        let (shared, kind) = (&self.shared, FileKind::Delta { of: parent.base });
        let out = FileWriter::create(
            &shared.vfs,
            &shared.dir,
            shared.partition,
            name,
            kind,
            failpoint::MERGE,
        )?;
        let mut merge = Merge {
            base,
            deltas,
            out,
            outdated_bytes: 0,
        };
        if !(merge.write_rows()? && merge.write_runs(cut)?) {
            return Ok(false);
        }
        let writer = CheckpointWriter {
            store: self.clone(),
            parent: Some(parent.clone()),
            name,
            out: merge.out,
            cut_end: None,
        };
        writer.finish(parent.applied, parent.membership, parent.dedup)?;
        Ok(true)
    }
}

struct Merge<K> {
    base: Input<K>,
    /// Oldest first.
    deltas: Vec<Input<K>>,
    out: FileWriter,
    /// Bytes of the base that were replaced or removed.
    outdated_bytes: u64,
}

impl<K: Ord + Clone> Merge<K> {
    fn is_worthwhile(&self) -> bool {
        self.out.bytes() + self.outdated_bytes <= self.base.reader.bytes / 2
    }

    /// Writes the newest version of each changed row. Returns false as soon as the merge is not worthwhile.
    fn write_rows(&mut self) -> Result<bool, CheckpointError> {
        while let Some(key) = self.deltas.iter().filter_map(Input::next_key).min().cloned() {
            let mut newest = None;
            for delta in &mut self.deltas {
                newest = delta.take_if(|next| *next == key)?.or(newest);
            }
            let newest = newest.expect("a delta has the key");
            while self.base.take_if(|next| *next < key)?.is_some() {}
            let in_base = self.base.take_if(|next| *next == key)?;
            if newest.value.is_some() || in_base.is_some() {
                self.out.row(&newest.key, newest.value.as_deref())?;
            }
            self.outdated_bytes += in_base.as_ref().map_or(0, Row::bytes);
            if !self.is_worthwhile() {
                return Ok(false);
            }
        }
        // Leaving out a removal is safe only if the rest of the base is sorted too.
        while self.base.take_if(|_| true)?.is_some() {}
        Ok(true)
    }

    /// Writes the live runs from the deltas' first position on. Copying the deltas' own runs would keep those
    /// of deleted messages. Returns whether the merge is still worthwhile.
    fn write_runs(&mut self, cut: &PayloadCut) -> Result<bool, FileError> {
        let mut from = cut.end;
        for section in self.deltas.iter().flat_map(|delta| &delta.sections) {
            from = section.read()?.iter().map(CutRun::position).fold(from, Ord::min);
        }
        let mut outdated_runs = self.base.reader.runs;
        cut.each::<FileError>(WalPosition::default(), &mut |runs| {
            for run in runs {
                if run.position() >= from {
                    self.out.run(run)?;
                } else {
                    outdated_runs = outdated_runs.saturating_sub(1);
                }
            }
            Ok(())
        })?;
        let bytes: u64 = self.base.sections.iter().map(|section| section.bytes).sum();
        self.outdated_bytes += bytes / self.base.reader.runs.max(1) * outdated_runs;
        Ok(self.is_worthwhile())
    }
}

struct Row {
    key: Vec<u8>,
    /// `None` for a removal.
    value: Option<Vec<u8>>,
}

impl Row {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, Vec::len)) as u64
    }
}

/// The rows of one file, in order.
struct Input<K> {
    reader: FileReader,
    sort_key: fn(&[u8]) -> Option<K>,
    /// The rest of the current section. It is empty only once the whole file is verified.
    rows: VecDeque<(K, Row)>,
    sections: Vec<CutSection>,
}

impl<K: Ord> Input<K> {
    fn new(reader: FileReader, sort_key: fn(&[u8]) -> Option<K>) -> Result<Self, CheckpointError> {
        let mut input = Self {
            reader,
            sort_key,
            rows: VecDeque::new(),
            sections: Vec::new(),
        };
        input.fill(None)?;
        Ok(input)
    }

    fn next_key(&self) -> Option<&K> {
        self.rows.front().map(|(key, _)| key)
    }

    fn take_if(&mut self, is_wanted: impl FnOnce(&K) -> bool) -> Result<Option<Row>, CheckpointError> {
        if !self.next_key().is_some_and(is_wanted) {
            return Ok(None);
        }
        let (key, row) = self.rows.pop_front().expect("there is a next key");
        self.fill(Some(&key))?;
        Ok(Some(row))
    }

    /// Reads on until there is a row, whose key must follow `last`.
    fn fill(&mut self, last: Option<&K>) -> Result<(), CheckpointError> {
        let mut has_more = true;
        while has_more && self.rows.is_empty() {
            has_more = self.reader.read_section(
                &mut |key, value| {
                    let sort_key = (self.sort_key)(key).ok_or("its key is malformed")?;
                    if self.rows.back().map(|(key, _)| key).or(last) >= Some(&sort_key) {
                        return Err("its key is out of order".into());
                    }
                    let row = Row {
                        key: key.to_vec(),
                        value: value.map(<[u8]>::to_vec),
                    };
                    self.rows.push_back((sort_key, row));
                    Ok(())
                },
                &mut self.sections,
            )?;
        }
        Ok(())
    }
}
