//! A job's own retry settings, and their stored form.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::messages::{RetryPolicy, Settings};

/// A job's own retry settings, each of which replaces the queue's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobRetry {
    pub attempts_max: Option<u32>,
    pub backoff: Option<RetryPolicy>,
    /// `attempts_max` also holds in a queue without a dead-letter queue.
    pub is_binding: bool,
}

impl JobRetry {
    /// The attempts after which the job becomes a dead letter. `None` if it keeps retrying.
    pub fn limit(self, queue: &Settings) -> Option<u32> {
        match queue.dead_letter_policy() {
            Some(policy) => Some(self.attempts_max.unwrap_or(policy.receives_max)),
            None => self.attempts_max.filter(|_| self.is_binding),
        }
    }

    pub fn is_exhausted(self, queue: &Settings, receive_count: u32) -> bool {
        self.limit(queue).is_some_and(|limit| receive_count >= limit)
    }

    pub(crate) fn delay_after(self, queue: &Settings, receive_count: u32) -> u32 {
        let policy = self.backoff.or(queue.retry);
        policy.map_or(0, |policy| policy.delay_after(receive_count))
    }
}

/// The first two variants are stored like an `Option<u32>`.
#[derive(Serialize, Deserialize)]
enum StoredLimit {
    None,
    Some(u32),
    Binding(u32),
}

/// The form in a journal's JSON.
#[derive(Serialize, Deserialize)]
#[serde(remote = "JobRetry")]
struct Text {
    attempts_max: Option<u32>,
    backoff: Option<RetryPolicy>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_binding: bool,
}

impl Serialize for JobRetry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return Text::serialize(self, serializer);
        }
        let limit = match self.attempts_max {
            None => StoredLimit::None,
            Some(limit) if self.is_binding => StoredLimit::Binding(limit),
            Some(limit) => StoredLimit::Some(limit),
        };
        (limit, self.backoff).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JobRetry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Text::deserialize(deserializer);
        }
        let (limit, backoff) = Deserialize::deserialize(deserializer)?;
        let (attempts_max, is_binding) = match limit {
            StoredLimit::None => (None, false),
            StoredLimit::Some(limit) => (Some(limit), false),
            StoredLimit::Binding(limit) => (Some(limit), true),
        };
        Ok(Self {
            attempts_max,
            backoff,
            is_binding,
        })
    }
}

/// A limit that is not binding has the same digest in every release.
impl Hash for JobRetry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.attempts_max, self.backoff).hash(state);
        if self.is_binding {
            state.write_u8(1);
        }
    }
}
