//! The job controls of one message: what a sender asks for, and what is stored with the message.

use laneway_core::ids::QueueId;
use laneway_core::internal::jobs::{Due, Flag, JobOperation, Once, PRIORITY_MAX};
use laneway_core::messages::{AdminAction, Operation, QueueAction};
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

use crate::api::{ErrorClass, RequestError};
use crate::messages::idempotency::hash64;
use crate::messages::leader::Apply;
use crate::messages::{Attribute, Error, Messages, NewMessage, Queue, QueuePatch, WallTime, validate};

/// How far ahead a message can be due.
const DELAY_SECONDS_MAX: u32 = 366 * 86_400;

/// The name of the attribute that holds a message's [`Header`]. No client can send it, and none is shown it.
pub(in crate::messages) const HEADER_NAME: &str = "\0";

/// The job controls of a message to send. All need feature level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Job {
    pub due: Option<Due>,
    pub priority: u8,
    pub unique: Option<Unique>,
    /// Counted from when the message is due.
    pub ttl_ms: Option<u64>,
    /// Encrypts the body even if the queue does not.
    pub encrypts: bool,
    pub once: Option<Once>,
    /// Attributes of the broker's own, which may have the reserved prefix and do not count towards the limit.
    pub reserved: Vec<Attribute>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unique {
    pub key: String,
    pub replaces: bool,
}

/// An entry of the stored header. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Tag {
    Priority(u8),
    UniqueKey(String),
    Replaces,
    Keyed,
}

/// What a move or a peek needs to know of a stored message's job controls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(in crate::messages) priority: u8,
    /// Its hash is the seed of the message's id.
    pub(in crate::messages) unique_key: Option<String>,
    /// It may have replaced a message, whose id it then has.
    pub(in crate::messages) replaces: bool,
    /// Its tenant is a key of per-key limits.
    pub(in crate::messages) is_keyed: bool,
}

impl Header {
    /// `None` for a message without job controls.
    pub(in crate::messages) fn to_attribute(&self) -> Option<Attribute> {
        let tags = [
            (self.priority > 0).then_some(Tag::Priority(self.priority)),
            self.unique_key.clone().map(Tag::UniqueKey),
            self.replaces.then_some(Tag::Replaces),
            self.is_keyed.then_some(Tag::Keyed),
        ];
        let tags: Vec<_> = tags.into_iter().flatten().collect();
        (!tags.is_empty()).then(|| Attribute {
            name: HEADER_NAME.to_owned(),
            data_type: None,
            value: codec::encode(&tags).into(),
        })
    }

    pub(in crate::messages) fn read(attributes: &[Attribute]) -> Self {
        let stored = attributes.last().filter(|last| last.name == HEADER_NAME);
        let tags: Option<Vec<Tag>> = stored.and_then(|stored| codec::decode(&stored.value).ok());
        let mut header = Self::default();
        for tag in tags.into_iter().flatten() {
            match tag {
                Tag::Priority(priority) => header.priority = priority.min(PRIORITY_MAX),
                Tag::UniqueKey(key) => header.unique_key = Some(key),
                Tag::Replaces => header.replaces = true,
                Tag::Keyed => header.is_keyed = true,
            }
        }
        header
    }

    /// Reads the header and removes it, before a client sees the attributes.
    pub(in crate::messages) fn take(attributes: &mut Vec<Attribute>) -> Self {
        let header = Self::read(attributes);
        attributes.pop_if(|last| last.name == HEADER_NAME);
        header
    }
}

/// Selects the one standard lane of a tenant. Per-key limits rely on there being only one.
pub(in crate::messages) fn tenant_hash(tenant: &str) -> u64 {
    hash64(&(tenant, 0_u64))
}

impl Messages {
    /// Whether a send would accept the message.
    #[doc(hidden)]
    pub fn check_job(&self, queue: &Queue, message: &NewMessage, job: &Job) -> Result<(), Error> {
        self.check_controls(queue, message, job)?;
        validate::message(queue, message, self.attribute_prefix())
    }

    pub(in crate::messages) fn check_controls(
        &self,
        queue: &Queue,
        message: &NewMessage,
        job: &Job,
    ) -> Result<(), Error> {
        validate::range("priority", u32::from(job.priority), 0..=PRIORITY_MAX.into())?;
        let ttl_seconds = job
            .ttl_ms
            .map(|ms| u32::try_from(ms.div_ceil(1000)).unwrap_or(u32::MAX));
        validate::range("ttl", ttl_seconds, 1..=DELAY_SECONDS_MAX)?;
        job.due.map_or(Ok(()), |due| self.check_due(due))?;
        if queue.is_fifo() && job.priority > 0 {
            return Err(Error::invalid("priority applies only to standard queues"));
        }
        let Some(unique) = &job.unique else { return Ok(()) };
        if queue.is_fifo() {
            return Err(Error::invalid("uniqueKey applies only to standard queues"));
        }
        if message.dedup_id.is_some() {
            return Err(Error::invalid("uniqueKey and dedupId cannot be combined"));
        }
        validate::text("uniqueKey", Some(&unique.key), validate::ID_CHARS_MAX)
    }

    pub(in crate::messages) fn check_due(&self, due: Due) -> Result<(), Error> {
        match due {
            Due::AfterSeconds(seconds) => validate::range("delay", seconds, 0..=DELAY_SECONDS_MAX),
            Due::At(time) if time > self.now().plus_seconds(DELAY_SECONDS_MAX.into()) => {
                Err(Error::invalid("deliverAt must be at most 366 days ahead"))
            }
            Due::At(_) => Ok(()),
        }
    }

    #[doc(hidden)]
    pub fn now(&self) -> WallTime {
        WallTime(self.replicas.clock.wall_us())
    }

    /// Whether the cluster's feature level allows job controls.
    #[doc(hidden)]
    pub fn has_jobs(&self) -> bool {
        self.router.feature_level() >= FeatureLevel::RELEASE_0_3
    }

    /// Rejects job controls below feature level 3.
    #[doc(hidden)]
    pub async fn require_jobs(&self, feature: &str) -> Result<(), RequestError> {
        Box::pin(self.router.require_level(FeatureLevel::RELEASE_0_3, feature)).await
    }

    /// [`Self::require_jobs`] for the errors of message queues, which have no code for a conflict.
    pub(in crate::messages) async fn check_level(&self, feature: &str) -> Result<(), Error> {
        self.require_jobs(feature)
            .await
            .map_err(|error| match error.class {
                ErrorClass::Conflict => Error::invalid(error.message),
                _ => error.into(),
            })
    }

    /// Makes receives compare the priorities of all partitions. If this fails, the partitions' upkeep repeats it.
    pub(in crate::messages) async fn enable_priorities(&self, queue: QueueId) {
        // Each change of the queue makes the sends that are under way start again.
        let dispatcher = self.dispatcher(queue);
        let turn = timeout_at(self.router.leader_deadline(), dispatcher.enabling.lock()).await;
        if turn.is_err()
            || self.catalog(|catalog| catalog.queue(queue).is_none_or(|row| row.has(Flag::Priorities)))
        {
            return;
        }
        let mut patch = QueuePatch::default();
        patch.set_flag(Flag::Priorities, true);
        let change = AdminAction::Change(queue, QueueAction::Update(patch));
        if let Err(error) = Box::pin(self.administer(None, change)).await {
            tracing::debug!(%queue, %error, "priorities are not enabled yet");
        }
    }

    /// Removes the sequence numbers of a source that has ended. An error only leaves a small row behind.
    #[doc(hidden)]
    pub async fn forget_source(&self, queue: &Queue, source: u128) {
        let forget = Apply::new(queue, None, Operation::Job(JobOperation::ForgetSource(source)));
        Box::pin(
            self.router
                .on_each_partition(|route| self.apply(route, forget.clone())),
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_golden() {
        let header = Header {
            priority: 7,
            unique_key: Some("k".to_owned()),
            replaces: true,
            is_keyed: true,
        };
        let mut attributes = vec![Attribute::text("a", "b")];
        attributes.extend(header.to_attribute());
        assert_eq!(attributes[1].value[..], [1, 4, 0, 7, 1, 1, b'k', 2, 3]);
        assert_eq!((Header::take(&mut attributes), attributes.len()), (header, 1));
        assert_eq!(Header::default().to_attribute(), None);
    }
}
