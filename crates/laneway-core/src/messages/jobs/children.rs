//! Jobs that a running job sends and waits for. All of it needs feature level 10.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{JobId, JobOptions, JobRecord, JobRef, JobView};
use crate::ids::QueueId;
use crate::messages::Receipt;
use crate::messages::workflows::NewJobs;

/// The children that one job holds, over all its keys.
pub const CHILDREN_MAX: u32 = 100_000;

/// The generations below a job that is no child.
pub const CHILD_DEPTH_MAX: u8 = 10;

/// What the record of a parent or a child has beside that of other jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Family {
    pub parent: Option<Parent>,
    /// The children that it has ever sent, which are numbered from 0.
    pub sent: u32,
    /// The children below this number no longer count for it.
    pub forgotten: u32,
}

/// A child's place in its parent, which is in the same slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Parent {
    pub id: JobId,
    pub chosen_id: Option<u128>,
    pub key: Box<str>,
    /// Among the `count` children of that key.
    pub index: u32,
    pub count: u32,
    /// Among all children of the parent.
    pub number: u32,
    /// 1 if the parent is no child.
    pub depth: u8,
    pub bond: Bond,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Bond {
    /// The parent may read the record, so it neither expires nor leaves its row.
    Held,
    /// The same after a replay of the child, which the parent's dead letter must not undo.
    Replayed,
    /// The record only names its parent.
    Released,
}

/// The hash of a key, and an index among its children.
pub type ChildPlace = (u128, u32);

pub(crate) fn child_key_hash(key: &str) -> u128 {
    xxh3_128(key.as_bytes())
}

impl Parent {
    pub fn reference(&self) -> JobRef {
        JobRef::new(self.id, self.chosen_id)
    }

    pub fn place(&self) -> ChildPlace {
        (child_key_hash(&self.key), self.index)
    }
}

/// Sends those of these children whose place is free.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewChildren {
    /// The queue and the delivery of the parent.
    pub queue: QueueId,
    pub receipt: Receipt,
    pub key: Box<str>,
    /// All children of the key, over all commands.
    pub count: u32,
    /// The index of the first job.
    pub at: u32,
    /// Their steps and keys are unused.
    pub jobs: NewJobs,
    /// One for each job, like `lifetimes`.
    pub options: Vec<JobOptions>,
    pub lifetimes: Vec<Lifetime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifetime {
    /// `None` uses that of the parent.
    pub keep_seconds: Option<u32>,
    pub ttl_ms: Option<u64>,
}

/// A page of what a parent's keys have come to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChildOutcomes {
    /// The children of the keys that have only ended ones, by place.
    pub ended: Vec<JobView>,
    /// The other keys whose children are all sent, each with its hash.
    pub pending: Vec<(u128, Box<str>)>,
    pub next: Option<ChildPlace>,
}

/// A key whose children have not all ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildWait {
    pub key: Box<str>,
    pub count: u32,
    pub ended: u32,
}

impl JobRecord {
    pub fn family(&self) -> Option<&Family> {
        self.spec()?.family.as_deref()
    }

    pub fn parent(&self) -> Option<&Parent> {
        self.family()?.parent.as_ref()
    }

    /// Its parent, while that may read the record.
    pub fn holder(&self) -> Option<&Parent> {
        self.parent().filter(|parent| parent.bond != Bond::Released)
    }

    pub fn children_sent(&self) -> u32 {
        self.family().map_or(0, |family| family.sent)
    }

    /// It follows from the parent, so a finished job finds its children without a list of them. The time of
    /// the send tells apart the jobs that had one chosen id. Golden-tested: it never changes.
    pub fn child_id(&self, own_id: JobId, number: u32) -> JobId {
        let parts = [
            &own_id.0.to_le_bytes()[..],
            &self.sent.0.to_le_bytes(),
            &number.to_le_bytes(),
        ];
        JobId(xxh3_128(&parts.concat())).in_slot(own_id.slot())
    }

    pub(crate) fn family_mut(&mut self) -> Option<&mut Family> {
        self.details.as_mut()?.spec.family.as_deref_mut()
    }

    /// A child that is released stays so.
    pub(crate) fn set_bond(&mut self, bond: Bond) {
        let parent = self.family_mut().and_then(|family| family.parent.as_mut());
        if let Some(parent) = parent.filter(|parent| parent.bond != Bond::Released) {
            parent.bond = bond;
        }
    }
}
