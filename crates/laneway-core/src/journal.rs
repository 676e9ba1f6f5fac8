//! What a replica applied, told for judges: positions in the log, and records of entries with the answers
//! that they got.
//!
//! Plain data of a debugging aid; no machine reads it. The JSON form of a [`Record`] is what a dump consists
//! of.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::command::Command;
use crate::ids::PartitionId;
use crate::reply::Reply;

/// An entry of a group's log, written `partition/term/index`; the catalog's partition is the word `catalog`.
///
/// Within a partition positions are ordered as the log is: an index never goes back while the term grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The group.
    pub partition: PartitionId,
    /// Term of the leader that appended it.
    pub term: u64,
    /// Its index; the first entry has 0.
    pub index: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.partition, self.term, self.index)
    }
}

/// A text that is no [`Position`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no log position: it must be partition/term/index, such as 2/7/1041 or catalog/3/12")]
pub struct ParsePositionError {
    /// What was given.
    pub text: String,
}

impl FromStr for Position {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<Self, ParsePositionError> {
        parse_position(text).ok_or_else(|| ParsePositionError {
            text: text.to_owned(),
        })
    }
}

fn parse_position(text: &str) -> Option<Position> {
    let mut parts = text.split('/');
    let (partition, term, index) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    let partition = if partition == PartitionId::CATALOG.to_string() {
        PartitionId::CATALOG
    } else {
        PartitionId(number(partition)?)
    };
    Some(Position {
        partition,
        term: number(term)?,
        index: number(index)?,
    })
}

/// Digits only: `parse` alone would take a sign.
fn number<T: FromStr>(text: &str) -> Option<T> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

/// One entry that a replica applied. One without commands was the first of a term, or a change of members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The partition.
    pub partition: u16,
    /// Term of the leader that appended the entry.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// Lease time at which it was applied, in µs: the leader's stamp, never before that of the entry before.
    pub lease_us: u64,
    /// Wall time at which it was applied, in µs since 1970 UTC.
    pub wall_us: u64,
    /// In order.
    pub commands: Vec<Applied>,
}

impl Record {
    /// Where the entry stands.
    pub fn position(&self) -> Position {
        Position {
            partition: PartitionId(self.partition),
            term: self.term,
            index: self.index,
        }
    }
}

/// One command with what it came to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// What was asked.
    pub command: Command,
    /// What the machine answered.
    pub reply: Reply,
    /// The messages that it appended, in offset order.
    pub stored: Vec<Stored>,
}

/// A message that a push or a replay appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// The given transaction id; empty when none was.
    pub transaction_id: String,
    /// [`payload_hash`] of the payload.
    pub payload_hash: u64,
}

/// What a journal holds: the first line of a dump.
///
/// Records come in the order in which they were written. After a restart the entries behind the checkpoint
/// are applied and written again, so an index may come twice; it then must be the same record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The partition.
    pub partition: u16,
    /// The node whose replica applied them.
    pub node: u16,
    /// Every entry from the first one of the log to `last_index` is there.
    pub complete: bool,
    /// Lowest index; `None` when there is no record.
    pub first_index: Option<u64>,
    /// Highest index.
    pub last_index: Option<u64>,
    /// Records, those that come twice counted twice.
    pub records: u64,
    /// How often the replica was opened: starts of the process, of the replica after a fault, and after a
    /// snapshot.
    pub opened: u64,
    /// How often the last bytes before the next opening were torn and are left out.
    pub torn: u64,
    /// No more is written: the journal is as large as it may be, or its disk failed.
    pub stopped: bool,
    /// Indexes that are missing, `[first, last]` each, the first [`GAPS_MAX`] of them: what a snapshot stood
    /// for, or what was torn.
    pub gaps: Vec<(u64, u64)>,
}

/// Most gaps told by a [`Summary`].
pub const GAPS_MAX: usize = 64;

impl Summary {
    /// Takes the next record into account; [`Self::complete`] is right from then on.
    pub fn count(&mut self, index: u64) {
        self.records += 1;
        let expected = self.last_index.map_or(0, |last| last + 1);
        if index > expected && self.gaps.len() < GAPS_MAX {
            self.gaps.push((expected, index - 1));
        }
        self.first_index = Some(self.first_index.map_or(index, |first| first.min(index)));
        self.last_index = Some(self.last_index.map_or(index, |last| last.max(index)));
        self.complete = self.gaps.is_empty() && self.first_index == Some(0);
    }
}

/// xxh3-64 of a payload's JSON text, byte for byte as it was pushed.
pub fn payload_hash(payload: &[u8]) -> u64 {
    xxh3_64(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_read_as_they_are_written() {
        let check = |text: &str, partition, term, index| {
            let position = Position {
                partition,
                term,
                index,
            };
            assert_eq!(position.to_string(), text);
            assert_eq!(text.parse(), Ok(position));
        };
        check("0/1/0", PartitionId(0), 1, 0);
        check("3/17/18446744073709551615", PartitionId(3), 17, u64::MAX);
        check("catalog/2/9", PartitionId::CATALOG, 2, 9);
    }

    #[test]
    fn other_texts_are_no_positions() {
        for text in [
            "",
            "1",
            "1/2",
            "1/2/3/4",
            "/1/2",
            "1//2",
            "a/1/2",
            "70000/1/2",
            "1/+2/3",
            "1/2/-3",
            " 1/2/3",
            "1/2/18446744073709551616",
        ] {
            let error = text.parse::<Position>().unwrap_err();
            assert!(error.to_string().contains("partition/term/index"), "{error}");
        }
    }
}
