//! What a schedule consists of. All types here are stored forms.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use laneway_core::messages::jobs::JobRetry;
use laneway_core::registry::Entry;
use laneway_core::time::WallTime;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::invalid;
use crate::api::RequestError;
use crate::hash::name_hash;
use crate::routing::unreadable;

const NAME_BYTES_MAX: usize = 80;

/// When a schedule sends, where to, and with which options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub times: Times,
    pub time_zone: String,
    /// A name, so that a queue which is created again gets the runs again.
    pub queue: String,
    /// Present if the queue is a lane queue.
    pub lane: Option<String>,
    pub group_id: Option<String>,
    pub priority: Option<u8>,
    pub ttl_seconds: Option<u32>,
    pub unique_key: Option<String>,
    pub missed: Missed,
    pub paused: bool,
    /// Makes each run a job, with its `keep` in seconds. It is stored after the rest.
    #[serde(skip)]
    pub job: Option<(u32, JobRetry)>,
    /// The cost of those jobs. It is stored after `job`, and needs feature level 10.
    #[serde(skip)]
    pub cost: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Times {
    Cron(String),
    EverySeconds(u32),
}

/// Which of the runs that an outage has missed are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missed {
    Latest,
    All,
    None,
}

/// The part of a schedule's message that is encrypted if its queue is.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub body: String,
    pub attributes: BTreeMap<String, String>,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").finish_non_exhaustive()
    }
}

impl Definition {
    /// Whether the runs that `old` still owes are sent under this definition. Otherwise the schedule starts
    /// from now.
    pub(super) fn continues(&self, old: &Self) -> bool {
        (&self.times, &self.time_zone, self.paused) == (&old.times, &old.time_zone, old.paused)
            && self.has_destination_of(old)
    }

    /// The group and the unique key choose the partition, and only the old partition knows which runs it has
    /// stored.
    pub(super) fn has_destination_of(&self, old: &Self) -> bool {
        (&self.queue, &self.lane) == (&old.queue, &old.lane)
            && (&self.group_id, &self.unique_key) == (&old.group_id, &old.unique_key)
    }
}

/// An entry of the catalog's table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// Random, so that a later schedule of the same name shares no progress with this one.
    pub(super) id: u128,
    pub(super) project: String,
    pub(super) name: String,
    pub(super) definition: Definition,
    /// An encoded [`Content`], which may be sealed.
    pub(super) content: Bytes,
    pub(super) created: WallTime,
    pub(super) updated: WallTime,
    /// Only runs after this second are sent. An interval counts from it.
    pub(super) since: u64,
}

impl Stored {
    pub(super) fn of(entry: &Entry) -> Result<Self, RequestError> {
        let with_job = |_| {
            let (mut stored, job): (Self, _) = codec::decode(&entry.value)?;
            stored.definition.job = Some(job);
            Ok::<_, codec::DecodeError>(stored)
        };
        let with_cost = |_| {
            let (mut stored, job, cost): (Self, _, _) = codec::decode(&entry.value)?;
            (stored.definition.job, stored.definition.cost) = (Some(job), Some(cost));
            Ok::<_, codec::DecodeError>(stored)
        };
        codec::decode(&entry.value)
            .or_else(with_job)
            .or_else(with_cost)
            .map_err(|error| unreadable(&error))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match (self.definition.job, self.definition.cost) {
            (Some(job), Some(cost)) => codec::encode(&(self, job, cost)),
            (Some(job), None) => codec::encode(&(self, job)),
            (None, _) => codec::encode(self),
        }
    }

    /// Whether it waits for its start. Otherwise `since` is at most a second after `updated`.
    pub(super) fn is_held(&self) -> bool {
        self.since > self.updated.0 / 1_000_000 + 1
    }
}

/// The key of a schedule's entry. Quotas find a project's entries by its upper half.
pub(super) fn key_of(project: &str, name: &str) -> u128 {
    u128::from(name_hash(project)) << 64 | u128::from(name_hash(name))
}

/// The part of a key that all schedules of a project share.
pub(super) fn project_of(key: u128) -> u128 {
    key >> 64
}

pub(super) fn check_name(name: &str) -> Result<(), RequestError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    // HTTP clients remove a path segment of dots.
    if name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed) && !matches!(name, "" | "." | "..") {
        return Ok(());
    }
    Err(invalid(format_args!(
        "name must have 1 to {NAME_BYTES_MAX} of the characters A-Z, a-z, 0-9, '_', '-' and '.'"
    )))
}
