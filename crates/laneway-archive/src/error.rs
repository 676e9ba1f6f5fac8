//! What can go wrong with an archive.

use laneway_core::time::WallTime;

use crate::time::format_time;

/// No variant holds a secret, or text from the store that was not escaped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store is unreachable or rejected a request. A write may still take effect.
    #[error("{0}")]
    Store(String),
    #[error("{0}")]
    Settings(String),
    #[error("the store does not support conditional writes (If-None-Match), which the archive needs")]
    Unsupported,
    #[error("the archive belongs to cluster {owner:016x}: give this cluster its own archive.url")]
    Foreign { owner: u64 },
    /// A record or its data does not fit the chain.
    #[error("{0}")]
    Invalid(String),
    #[error("the object {name} is missing from the archive")]
    Missing { name: String },
    #[error("the object {name} is damaged: {what}")]
    Damaged { name: String, what: String },
    #[error("wrong key: the object {name} was encrypted with another key than that in archive.key_file")]
    WrongKey { name: String },
    #[error("a key is needed: the object {name} is encrypted, and archive.key_file is not set")]
    KeyNeeded { name: String },
    #[error("the object {name} is not encrypted: unset archive.key_file, or use a new archive.url")]
    NotEncrypted { name: String },
    #[error("the object {name} is too new: a newer release of Laneway wrote it, so upgrade this one")]
    TooNew { name: String },
    #[error("the archive has no restorable point: check archive.url, or wait for the first base")]
    Empty,
    #[error("{} cannot be restored: {}", format_time(*.at), nearest(*.before, *.after))]
    NotRestorable {
        at: WallTime,
        before: Option<WallTime>,
        after: Option<WallTime>,
    },
    #[error("the chain of points has a gap before record {number}")]
    Gap { number: u64 },
    #[error("{cause}; {}", last_good_point(*.last_good))]
    Incomplete {
        cause: Box<Error>,
        last_good: Option<WallTime>,
    },
}

impl Error {
    /// Adds the newest point that can be restored in spite of this error.
    #[must_use]
    pub fn after(self, last_good: Option<WallTime>) -> Self {
        match self {
            // These say nothing about the archive's content.
            Self::Store(_) | Self::Settings(_) | Self::Incomplete { .. } => self,
            cause => Self::Incomplete {
                cause: Box::new(cause),
                last_good,
            },
        }
    }

    /// Whether an object is damaged or missing.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. })
    }

    pub(crate) fn damaged(name: &str, what: impl Into<String>) -> Self {
        Self::Damaged {
            name: name.to_owned(),
            what: what.into(),
        }
    }
}

fn nearest(before: Option<WallTime>, after: Option<WallTime>) -> String {
    match (before.map(format_time), after.map(format_time)) {
        (Some(before), Some(after)) => {
            format!("it is in a gap of the archive; the nearest points are {before} and {after}")
        }
        (Some(before), None) => format!("it is after the newest point, {before}"),
        (None, Some(after)) => format!("it is before the oldest point, {after}"),
        (None, None) => "the archive has no point".to_owned(),
    }
}

fn last_good_point(time: Option<WallTime>) -> String {
    match time {
        Some(time) => format!("the last good point is {}", format_time(time)),
        None => "there is no good point before it".to_owned(),
    }
}
