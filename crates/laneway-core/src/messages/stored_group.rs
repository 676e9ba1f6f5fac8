//! Stores the later fields of a job or workflow inside structs that cannot gain one. One of their `bool`s
//! takes a third value, which carries the tenant and needs feature level 8, and a fourth, which also carries
//! a list of parts and needs level 9. Without those, the bytes and the digest are those of earlier releases.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::costs::JobCost;
use super::jobs::{Family, JobRetry, JobSpec, LogGap, SenderId, Wait, Waits};
use super::workflows::{Plan, StepPlan};
use crate::time::WallTime;

/// A later field of a [`JobSpec`] or [`Plan`]. Variants are only added at the end, each with a feature level.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum JobPart {
    LogGap(LogGap),
    /// Needs feature level 10.
    Owner(SenderId),
    /// Needs feature level 10.
    Family(Box<Family>),
    /// Needs feature level 10.
    Cost(JobCost),
    /// Needs feature level 10.
    Waits(Waits),
    /// Needs feature level 10.
    Replayed(WallTime),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extended(bool, Option<Box<str>>, Vec<JobPart>);

impl Extended {
    pub(super) fn of(spec: &JobSpec) -> Self {
        Self(spec.is_truncated, spec.group.clone(), spec.parts())
    }

    /// Adds to each time in it, and wraps around.
    pub(super) fn shifted(mut self, us: u64) -> Self {
        let shift = |time: WallTime| WallTime(time.0.wrapping_add(us));
        for part in &mut self.2 {
            if let JobPart::Waits(waits) = part {
                waits.map_deadlines(shift);
            } else if let JobPart::Replayed(time) = part {
                *time = shift(*time);
            }
        }
        self
    }

    pub(super) fn waits(&self) -> &[Wait] {
        for part in &self.2 {
            if let JobPart::Waits(waits) = part {
                return waits;
            }
        }
        &[]
    }

    pub(super) fn into_spec(self, name: Box<str>, chosen_id: Option<u128>, retry: JobRetry) -> JobSpec {
        let Self(is_truncated, group, parts) = self;
        let mut spec = JobSpec {
            name,
            chosen_id,
            retry,
            is_truncated,
            group,
            log_gap: None,
            owner: None,
            waits: Waits::default(),
            replayed: None,
            family: None,
            cost: JobCost::default(),
        };
        for part in parts {
            match part {
                JobPart::LogGap(gap) => spec.log_gap = Some(gap),
                JobPart::Owner(owner) => spec.owner = Some(owner),
                JobPart::Waits(waits) => spec.waits = waits,
                JobPart::Replayed(time) => spec.replayed = Some(time),
                JobPart::Family(family) => spec.family = Some(family),
                JobPart::Cost(cost) => spec.cost = cost,
            }
        }
        spec
    }
}

impl JobSpec {
    fn parts(&self) -> Vec<JobPart> {
        let parts = [
            self.log_gap.map(JobPart::LogGap),
            self.owner.map(JobPart::Owner),
            (!self.waits.is_empty()).then(|| JobPart::Waits(self.waits.clone())),
            self.replayed.map(JobPart::Replayed),
            self.family.clone().map(JobPart::Family),
            (self.cost != JobCost::default()).then_some(JobPart::Cost(self.cost)),
        ];
        parts.into_iter().flatten().collect()
    }
}

/// The first two variants are stored like a `bool`.
#[derive(Serialize, Deserialize)]
enum Binary {
    False,
    True,
    Grouped(bool, Box<str>),
    Parts(bool, Option<Box<str>>, Vec<JobPart>),
}

/// The form in a journal's JSON.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Text {
    Flag(bool),
    Grouped(bool, Box<str>),
    Parts(bool, Option<Box<str>>, Vec<JobPart>),
}

impl Serialize for Extended {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(flag, group, parts) = self.clone();
        match (group, parts.is_empty(), serializer.is_human_readable()) {
            (None, true, _) => serializer.serialize_bool(flag),
            (Some(group), true, true) => Text::Grouped(flag, group).serialize(serializer),
            (Some(group), true, false) => Binary::Grouped(flag, group).serialize(serializer),
            (group, false, true) => Text::Parts(flag, group, parts).serialize(serializer),
            (group, false, false) => Binary::Parts(flag, group, parts).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Extended {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Ok(match Text::deserialize(deserializer)? {
                Text::Flag(flag) => Self(flag, None, Vec::new()),
                Text::Grouped(flag, group) => Self(flag, Some(group), Vec::new()),
                Text::Parts(flag, group, parts) => Self(flag, group, parts),
            });
        }
        Ok(match Binary::deserialize(deserializer)? {
            Binary::False => Self(false, None, Vec::new()),
            Binary::True => Self(true, None, Vec::new()),
            Binary::Grouped(flag, group) => Self(flag, Some(group), Vec::new()),
            Binary::Parts(flag, group, parts) => Self(flag, group, parts),
        })
    }
}

impl Hash for Extended {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
        self.1.iter().for_each(|group| group.hash(state));
        self.2.iter().for_each(|part| part.hash(state));
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredSpec {
    name: Box<str>,
    chosen_id: Option<u128>,
    retry: JobRetry,
    is_truncated: Extended,
}

impl From<JobSpec> for StoredSpec {
    fn from(spec: JobSpec) -> Self {
        let parts = spec.parts();
        Self {
            name: spec.name,
            chosen_id: spec.chosen_id,
            retry: spec.retry,
            is_truncated: Extended(spec.is_truncated, spec.group, parts),
        }
    }
}

impl From<StoredSpec> for JobSpec {
    fn from(stored: StoredSpec) -> Self {
        stored
            .is_truncated
            .into_spec(stored.name, stored.chosen_id, stored.retry)
    }
}

impl Hash for JobSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, self.chosen_id, self.retry, self.is_truncated).hash(state);
        self.group.iter().for_each(|group| group.hash(state));
        self.parts().iter().for_each(|part| part.hash(state));
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredPlan {
    project: String,
    key: Option<String>,
    keep_seconds: u32,
    timeout_seconds: u32,
    parks: Extended,
    steps: Vec<StepPlan>,
}

impl From<Plan> for StoredPlan {
    fn from(plan: Plan) -> Self {
        Self {
            project: plan.project,
            key: plan.key,
            keep_seconds: plan.keep_seconds,
            timeout_seconds: plan.timeout_seconds,
            parks: Extended(
                plan.parks,
                plan.group,
                Vec::from_iter(plan.owner.map(JobPart::Owner)),
            ),
            steps: plan.steps,
        }
    }
}

impl From<StoredPlan> for Plan {
    fn from(stored: StoredPlan) -> Self {
        let Extended(parks, group, parts) = stored.parks;
        let owner = parts.into_iter().find_map(|part| match part {
            JobPart::Owner(owner) => Some(owner),
            JobPart::LogGap(_)
            | JobPart::Waits(_)
            | JobPart::Replayed(_)
            | JobPart::Cost(_)
            | JobPart::Family(_) => None,
        });
        Self {
            project: stored.project,
            key: stored.key,
            keep_seconds: stored.keep_seconds,
            timeout_seconds: stored.timeout_seconds,
            parks,
            steps: stored.steps,
            group,
            owner,
        }
    }
}

impl Hash for Plan {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.project, &self.key, self.keep_seconds, self.timeout_seconds).hash(state);
        (self.parks, &self.steps).hash(state);
        self.group.iter().for_each(|group| group.hash(state));
        self.owner.iter().for_each(|owner| owner.hash(state));
    }
}
