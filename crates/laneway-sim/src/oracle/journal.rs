//! What the replicas say that they applied: journals, one JSON record of [`laneway_core::journal`] a line.
//!
//! A run's journals come from several nodes, and from each node again after every restart. What several of
//! them hold of one index must be the same; together they must have no hole.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead};

use laneway_core::journal::Record;
use serde::Deserialize;

/// Disagreements kept word for word of one partition; more are only counted.
const DISAGREEMENTS_KEPT_MAX: usize = 10;

/// Two sources that say different things of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// The partition.
    pub partition: u16,
    /// What differs.
    pub what: String,
}

/// All journals of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journals {
    /// By partition.
    partitions: BTreeMap<u16, Journal>,
    sources: Vec<String>,
    /// Sources that say of themselves that they stopped before the end.
    stopped: Vec<String>,
    disagreements: Vec<Disagreement>,
    /// Records read, repeated ones too.
    records: u64,
}

/// The log of one partition, as all sources together have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    known: BTreeMap<u64, Known>,
    disagreements: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    record: Record,
    source: usize,
    /// Of the line, so that the same line from another source need not be read.
    line_hash: u64,
}

/// Why a journal could not be read.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The file.
    #[error("cannot read the journal {source_name}: {error}")]
    Io {
        /// What it is called.
        source_name: String,
        /// Why.
        error: io::Error,
    },
    /// A line that is no record, a cut last one too: a dump must be whole.
    #[error("line {line} of the journal {source_name} is no record: {error}")]
    Line {
        /// What the journal is called.
        source_name: String,
        /// Counted from 1.
        line: usize,
        /// What serde said.
        error: serde_json::Error,
    },
}

/// What the first line of a dump may tell of the whole.
#[derive(Debug, Deserialize)]
struct Head {
    /// No more is written: the journal is as large as it may be, or its disk failed.
    stopped: bool,
}

/// Lines that differ only in the order of their keys have different hashes and are compared as records.
fn hash_of(line: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    line.hash(&mut hasher);
    hasher.finish()
}

impl Journals {
    /// Nothing was read.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Partition and log, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (u16, &Journal)> {
        self.partitions
            .iter()
            .map(|(partition, journal)| (*partition, journal))
    }

    /// The record of an entry.
    pub fn record(&self, partition: u16, index: u64) -> Option<&Record> {
        self.partitions.get(&partition)?.record(index)
    }

    /// What sources say differently of one entry.
    pub fn disagreements(&self) -> &[Disagreement] {
        &self.disagreements
    }

    /// Journals that were full, or whose disk failed, before the end.
    pub fn stopped(&self) -> &[String] {
        &self.stopped
    }

    /// Records read, repeated ones too.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Adds a dump: any number of partitions, in any order; its first line may be a summary. `source_name`
    /// stands in errors.
    pub fn read(&mut self, source_name: &str, mut input: impl BufRead) -> Result<(), JournalError> {
        let mut text = String::new();
        for line in 1.. {
            text.clear();
            let read = input.read_line(&mut text).map_err(|error| JournalError::Io {
                source_name: source_name.to_owned(),
                error,
            })?;
            if read == 0 {
                break;
            }
            let hash = hash_of(text.trim_end());
            if self.is_known(&text, hash) {
                self.records += 1;
                continue;
            }
            if line == 1
                && let Ok(head) = serde_json::from_str::<Head>(&text)
            {
                if head.stopped {
                    self.stopped.push(source_name.to_owned());
                }
                continue;
            }
            let record = serde_json::from_str(&text).map_err(|error| JournalError::Line {
                source_name: source_name.to_owned(),
                line,
                error,
            })?;
            self.add_line(source_name, record, hash);
        }
        Ok(())
    }

    /// Adds one record.
    pub fn add(&mut self, source_name: &str, record: Record) {
        self.add_line(source_name, record, 0);
    }

    /// Whether the same line was read before. Only its head is read.
    fn is_known(&self, line: &str, hash: u64) -> bool {
        let (Some(partition), Some(index)) = (field(line, "\"partition\":"), field(line, "\"index\":"))
        else {
            return false;
        };
        let journal = u16::try_from(partition)
            .ok()
            .and_then(|partition| self.partitions.get(&partition));
        let known = journal.and_then(|journal| journal.known.get(&index));
        known.is_some_and(|known| known.line_hash == hash)
    }

    fn add_line(&mut self, source_name: &str, record: Record, line_hash: u64) {
        self.records += 1;
        let source = match self.sources.iter().position(|name| name == source_name) {
            Some(at) => at,
            None => {
                self.sources.push(source_name.to_owned());
                self.sources.len() - 1
            }
        };
        let partition = record.partition;
        let journal = self.partitions.entry(partition).or_default();
        let Some(known) = journal.known.get(&record.index) else {
            let known = Known {
                source,
                line_hash,
                record,
            };
            journal.known.insert(known.record.index, known);
            return;
        };
        if known.record == record {
            return;
        }
        journal.disagreements += 1;
        if journal.disagreements <= DISAGREEMENTS_KEPT_MAX {
            let what = format!(
                "index {} of partition {partition}: {} has {}, {source_name} has {}",
                record.index,
                self.sources[known.source],
                brief(&known.record),
                brief(&record)
            );
            self.disagreements.push(Disagreement { partition, what });
        }
    }
}

/// The number behind a key of the line's outermost object, where the broker writes it: before any command.
fn field(line: &str, key: &str) -> Option<u64> {
    let head = line.split_once("\"commands\"").map_or(line, |(head, _)| head);
    let (_, rest) = head.split_once(key)?;
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..digits].parse().ok()
}

/// Enough of a record to tell it from another.
fn brief(record: &Record) -> String {
    const SHOWN_CHARS: usize = 600;
    let text = format!("{record:?}");
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

impl Journal {
    /// The record of an entry.
    pub fn record(&self, index: u64) -> Option<&Record> {
        self.known.get(&index).map(|known| &known.record)
    }

    /// In log order.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.known.values().map(|known| &known.record)
    }

    /// How many entries it holds.
    pub fn len(&self) -> usize {
        self.known.len()
    }

    /// It holds none.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// The first and the last index.
    pub fn span(&self) -> Option<(u64, u64)> {
        let (first, _) = self.known.first_key_value()?;
        let (last, _) = self.known.last_key_value()?;
        Some((*first, *last))
    }

    /// Indexes that are missing between the first one and `last`: half-open spans.
    pub fn holes(&self, last: u64) -> Vec<(u64, u64)> {
        let mut holes = Vec::new();
        let Some((mut next, _)) = self.span() else {
            return holes;
        };
        for index in self.known.keys().copied().chain([last + 1]) {
            if index > next {
                holes.push((next, index));
            }
            next = next.max(index + 1);
        }
        holes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(index: u64, term: u64) -> Record {
        Record {
            partition: 3,
            term,
            index,
            lease_us: 0,
            wall_us: 0,
            commands: Vec::new(),
        }
    }

    fn lines(records: &[Record]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for record in records {
            serde_json::to_writer(&mut bytes, record).unwrap();
            bytes.push(b'\n');
        }
        bytes
    }

    #[test]
    fn dumps_of_several_nodes_make_one_log() {
        let mut journals = Journals::default();
        journals
            .read("one", lines(&[record(1, 1), record(2, 1)]).as_slice())
            .unwrap();
        journals
            .read("two", lines(&[record(2, 1), record(3, 2)]).as_slice())
            .unwrap();
        let (partition, journal) = journals.partitions().next().unwrap();
        assert_eq!((partition, journal.len(), journal.span()), (3, 3, Some((1, 3))));
        assert_eq!(journal.holes(3), []);
        assert_eq!(journals.disagreements(), []);
        assert_eq!(journals.records(), 4);
    }

    #[test]
    fn two_records_of_one_index_that_differ_are_told() {
        let mut journals = Journals::default();
        journals
            .read("one", lines(&[record(1, 1), record(2, 1)]).as_slice())
            .unwrap();
        journals.read("two", lines(&[record(2, 2)]).as_slice()).unwrap();
        let [disagreement] = journals.disagreements() else {
            panic!("{:?}", journals.disagreements())
        };
        assert!(disagreement.what.contains("index 2"), "{}", disagreement.what);
        assert!(disagreement.what.contains("two"), "{}", disagreement.what);
    }

    #[test]
    fn holes_are_found_in_the_middle_and_at_the_end() {
        let mut journals = Journals::default();
        for index in [1, 2, 5, 6] {
            journals.add("one", record(index, 1));
        }
        let (_, journal) = journals.partitions().next().unwrap();
        assert_eq!(journal.holes(6), [(3, 5)]);
        assert_eq!(journal.holes(8), [(3, 5), (7, 9)]);
    }

    #[test]
    fn first_line_may_tell_of_the_whole() {
        let mut bytes = b"{\"partition\":3,\"node\":2,\"records\":1,\"stopped\":true}\n".to_vec();
        bytes.extend(lines(&[record(1, 1)]));
        let mut journals = Journals::default();
        journals.read("two", bytes.as_slice()).unwrap();
        assert_eq!(
            (journals.records(), journals.stopped()),
            (1, &["two".to_owned()][..])
        );
    }

    #[test]
    fn line_that_is_no_record_is_named_with_its_file() {
        for tail in ["{}\n", "{\"partition\":3,\"term\":1,\"ind"] {
            let mut bytes = lines(&[record(1, 1)]);
            bytes.extend_from_slice(tail.as_bytes());
            let error = Journals::default()
                .read("node-2.jsonl", bytes.as_slice())
                .unwrap_err();
            let text = error.to_string();
            assert!(text.contains("line 2") && text.contains("node-2.jsonl"), "{text}");
        }
    }
}
