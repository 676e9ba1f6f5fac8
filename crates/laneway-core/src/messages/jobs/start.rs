//! Giving back the attempts of jobs that did not start.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{JobRetry, NAME_BYTES_MAX, clipped};
use crate::messages::Settings;

/// How often one attempt is given back. The bound ends a job that kills its worker before it starts.
pub const START_RETURNS_MAX: u8 = 5;

/// The error of an attempt that expired unconfirmed after its last return.
pub const NEVER_STARTED: &str = "lease expired before the job started";

/// How the libraries of every release begin the error for a job that they have no function for.
pub const UNKNOWN_JOB: &str = "unknown job \"";

/// A job that no worker knows is delivered this often, even if it allows fewer attempts.
const UNKNOWN_DELIVERIES: u32 = 10;

/// One unit of the upper half of [`JobStart::returns`].
const UNKNOWN_RETURN: u8 = 16;

/// Which nacks of a settle use no attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GiveBack {
    /// Each is a release with a delay.
    All,
    /// Those whose error begins with [`UNKNOWN_JOB`], a bounded number of times for each job.
    UnknownJobs,
}

/// The attempts that a worker runs only after it has confirmed their start. The first two variants are stored
/// like a `bool`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Confirms {
    #[default]
    Nothing,
    Last,
    /// Also the last by the worker's own limits, for a job that was sent without one.
    Declared(Vec<DeclaredLimit>),
}

impl Confirms {
    pub fn includes(&self, queue: &Settings, name: &str, retry: JobRetry, receive_count: u32) -> bool {
        let limits: &[_] = match self {
            Self::Nothing => return false,
            Self::Declared(limits) if retry.attempts_max.is_none() => limits,
            Self::Last | Self::Declared(_) => &[],
        };
        let is_reached = |limit: &DeclaredLimit| {
            limit.attempts_max <= receive_count && *limit == DeclaredLimit::new(name, limit.attempts_max)
        };
        retry.is_last_attempt(queue, receive_count) || limits.iter().any(is_reached)
    }
}

/// The attempts that a worker allows the jobs of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredLimit {
    /// Short, because every receive logs it. A collision only costs a confirmation.
    name_hash: [u8; 3],
    pub attempts_max: u32,
}

impl DeclaredLimit {
    pub fn new(name: &str, attempts_max: u32) -> Self {
        let [a, b, c, ..] = xxh3_64(clipped(name, NAME_BYTES_MAX).as_bytes()).to_le_bytes();
        Self {
            name_hash: [a, b, c],
            attempts_max,
        }
    }
}

/// The worker that a receive is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub name: Option<Box<str>>,
    pub confirms: Confirms,
}

impl Recipient {
    /// A worker that confirms nothing.
    pub fn named(name: Box<str>) -> Self {
        Self {
            name: Some(name),
            confirms: Confirms::Nothing,
        }
    }
}

/// The start of a job's current attempt. It is reset when the job ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobStart {
    /// The worker with the lease has yet to confirm.
    pub is_pending: bool,
    /// The lower four bits count how often this attempt was given back after a lost delivery. From feature
    /// level 8, the upper four count how often any attempt was given back as an unknown job.
    pub returns: u8,
}

impl JobStart {
    pub(crate) fn lost_returns(self) -> u8 {
        self.returns % UNKNOWN_RETURN
    }

    pub(crate) fn unknown_returns(self) -> u32 {
        (self.returns / UNKNOWN_RETURN).into()
    }

    pub(crate) fn count_unknown_return(&mut self) {
        self.returns += UNKNOWN_RETURN;
    }

    pub(crate) fn for_next_attempt(self) -> Self {
        Self {
            is_pending: false,
            returns: self.returns - self.lost_returns(),
        }
    }
}

impl JobRetry {
    /// How often an unknown job gets its attempt back. A queue's limit stands if it allows any retry.
    pub(crate) fn unknown_returns_max(self, queue: &Settings) -> u32 {
        let limit = self.limit(queue);
        let limit = limit.filter(|limit| self.attempts_max.is_some() || *limit == 1);
        limit.map_or(0, |limit| UNKNOWN_DELIVERIES.saturating_sub(limit))
    }

    /// A job's own limit counts even without a dead-letter queue, so that a worker can enforce it there.
    fn is_last_attempt(self, queue: &Settings, receive_count: u32) -> bool {
        self.attempts_max.or_else(|| self.limit(queue)) == Some(receive_count)
    }
}
