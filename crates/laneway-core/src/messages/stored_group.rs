//! Stores the tenant of a job or workflow inside structs that cannot gain a field. One of their `bool`s takes
//! a third value, which carries the tenant and needs feature level 8. Without a tenant, the bytes and the
//! digest are those of earlier releases.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::jobs::{JobRetry, JobSpec};
use super::workflows::{Plan, StepPlan};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FlagAndGroup(pub(super) bool, pub(super) Option<Box<str>>);

/// The first two variants are stored like a `bool`.
#[derive(Serialize, Deserialize)]
enum Binary {
    False,
    True,
    Grouped(bool, Box<str>),
}

/// The form in a journal's JSON.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Text {
    Flag(bool),
    Grouped(bool, Box<str>),
}

impl Serialize for FlagAndGroup {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.1.clone() {
            None => serializer.serialize_bool(self.0),
            Some(group) if serializer.is_human_readable() => {
                Text::Grouped(self.0, group).serialize(serializer)
            }
            Some(group) => Binary::Grouped(self.0, group).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for FlagAndGroup {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Ok(match Text::deserialize(deserializer)? {
                Text::Flag(flag) => Self(flag, None),
                Text::Grouped(flag, group) => Self(flag, Some(group)),
            });
        }
        Ok(match Binary::deserialize(deserializer)? {
            Binary::False => Self(false, None),
            Binary::True => Self(true, None),
            Binary::Grouped(flag, group) => Self(flag, Some(group)),
        })
    }
}

impl Hash for FlagAndGroup {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
        self.1.iter().for_each(|group| group.hash(state));
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredSpec {
    name: Box<str>,
    chosen_id: Option<u128>,
    retry: JobRetry,
    is_truncated: FlagAndGroup,
}

impl From<JobSpec> for StoredSpec {
    fn from(spec: JobSpec) -> Self {
        Self {
            name: spec.name,
            chosen_id: spec.chosen_id,
            retry: spec.retry,
            is_truncated: FlagAndGroup(spec.is_truncated, spec.group),
        }
    }
}

impl From<StoredSpec> for JobSpec {
    fn from(stored: StoredSpec) -> Self {
        let FlagAndGroup(is_truncated, group) = stored.is_truncated;
        Self {
            name: stored.name,
            chosen_id: stored.chosen_id,
            retry: stored.retry,
            is_truncated,
            group,
        }
    }
}

impl Hash for JobSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, self.chosen_id, self.retry, self.is_truncated).hash(state);
        self.group.iter().for_each(|group| group.hash(state));
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredPlan {
    project: String,
    key: Option<String>,
    keep_seconds: u32,
    timeout_seconds: u32,
    parks: FlagAndGroup,
    steps: Vec<StepPlan>,
}

impl From<Plan> for StoredPlan {
    fn from(plan: Plan) -> Self {
        Self {
            project: plan.project,
            key: plan.key,
            keep_seconds: plan.keep_seconds,
            timeout_seconds: plan.timeout_seconds,
            parks: FlagAndGroup(plan.parks, plan.group),
            steps: plan.steps,
        }
    }
}

impl From<StoredPlan> for Plan {
    fn from(stored: StoredPlan) -> Self {
        let FlagAndGroup(parks, group) = stored.parks;
        Self {
            project: stored.project,
            key: stored.key,
            keep_seconds: stored.keep_seconds,
            timeout_seconds: stored.timeout_seconds,
            parks,
            steps: stored.steps,
            group,
        }
    }
}

impl Hash for Plan {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.project, &self.key, self.keep_seconds, self.timeout_seconds).hash(state);
        (self.parks, &self.steps).hash(state);
        self.group.iter().for_each(|group| group.hash(state));
    }
}
