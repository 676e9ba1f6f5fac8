//! A job's output and memos, and the stored form of their entries.

pub(crate) mod append;
pub(crate) mod cursor;
pub(crate) mod follow;
pub(crate) mod memos;
pub(crate) mod packed;
pub(crate) mod read;

use bytes::Bytes;
use laneway_core::messages::jobs::Attempt;
use serde::{Deserialize, Serialize};

use crate::messages::WallTime;

/// The first place of some output, and the place after its last.
pub type Span = [u32; 2];

/// Variants are only added at the end, each with a feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    Value(Bytes),
    /// Earlier values of the output. The spans cover no other `Repeat`, or it is skipped.
    /// Without spans it is [`Entry::RESET`], which a node of release 0.9 skips.
    Repeat(Vec<Span>),
    Memo {
        key: String,
        value: Bytes,
        /// What its call has emitted.
        output: Vec<Span>,
    },
}

impl Entry {
    /// Takes back all output of its run.
    pub const RESET: Self = Self::Repeat(Vec::new());
}

/// An encoded and perhaps encrypted [`Entry`], with the time and the run that stored it.
type StoredEntry = (WallTime, Run, Bytes);

/// One delivery of a job. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Run {
    pub started: WallTime,
    pub attempt: u32,
}

impl Run {
    fn of(attempt: &Attempt) -> Self {
        Self {
            started: attempt.started,
            attempt: attempt.number,
        }
    }

    /// The leader stores it as the transaction id of each entry's frame, because the gateway has sealed the
    /// payload.
    fn to_frame_id(self) -> String {
        format!("{:x}.{:x}", self.attempt, self.started.0)
    }

    fn from_frame_id(text: &str) -> Option<Self> {
        let (attempt, started) = text.split_once('.')?;
        Some(Self {
            started: WallTime(u64::from_str_radix(started, 16).ok()?),
            attempt: u32::from_str_radix(attempt, 16).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use laneway_storage::codec;

    use super::*;

    #[test]
    fn stored_form_of_an_entry_never_changes() {
        let memo = Entry::Memo {
            key: "k".to_owned(),
            value: "7".into(),
            output: vec![[2, 3]],
        };
        assert_eq!(codec::encode(&Entry::Value("7".into())), b"\x01\0\x017");
        assert_eq!(codec::encode(&Entry::Repeat(vec![[2, 3]])), [1, 1, 1, 2, 3]);
        assert_eq!(codec::encode(&memo), b"\x01\x02\x01k\x017\x01\x02\x03");
        let run = Run {
            started: WallTime(255),
            attempt: 16,
        };
        assert_eq!(
            (run.to_frame_id(), Run::from_frame_id("10.ff")),
            ("10.ff".to_owned(), Some(run))
        );
    }
}
