//! The job controls that are stored with a message, as a hidden attribute.

use laneway_core::messages::controls::PRIORITY_MAX;
use laneway_core::messages::jobs::{JobId, JobRetry, SenderId};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::{Attribute, WallTime};

/// The name of the attribute that holds a message's [`Header`]. No client can send it, and none is shown it.
pub(super) const HEADER_NAME: &str = "\0";

/// An entry of the stored header. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Tag {
    Priority(u8),
    UniqueKey(String),
    Replaces,
    Keyed,
    Job,
    DeadJob(Box<DeadJob>),
    /// Needs feature level 10.
    Owner(SenderId),
    /// Needs feature level 10.
    DeliverAt(WallTime),
}

/// What a record knows beyond its message. It is stored in the dead letter's [`Header`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadJob {
    pub(super) id: JobId,
    pub(super) keep_seconds: u32,
    pub(super) chosen_id: Option<u128>,
    pub(super) retry: JobRetry,
}

/// What a move or a peek needs to know of a stored message's job controls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(super) priority: u8,
    /// Its hash is the seed of the message's id.
    pub(super) unique_key: Option<String>,
    /// It may have replaced a message, whose id it then has.
    pub(super) replaces: bool,
    /// Its tenant is a key of per-key limits.
    pub(super) is_keyed: bool,
    /// It was sent as a job. Only the machine knows whether it still is one.
    pub(super) is_job: bool,
    pub(super) dead_job: Option<Box<DeadJob>>,
    /// That of its record, for a replay that has to make the record again.
    pub(super) owner: Option<SenderId>,
    /// The time by the cluster clock for which it is scheduled. A message with a delay has none.
    pub(super) deliver_at: Option<WallTime>,
}

impl Header {
    /// `None` for a message without job controls.
    pub(super) fn to_attribute(&self) -> Option<Attribute> {
        let tags = [
            (self.priority > 0).then_some(Tag::Priority(self.priority)),
            self.unique_key.clone().map(Tag::UniqueKey),
            self.replaces.then_some(Tag::Replaces),
            self.is_keyed.then_some(Tag::Keyed),
            self.is_job.then_some(Tag::Job),
            self.dead_job.clone().map(Tag::DeadJob),
            self.owner.map(Tag::Owner),
            self.deliver_at.map(Tag::DeliverAt),
        ];
        let tags: Vec<_> = tags.into_iter().flatten().collect();
        (!tags.is_empty()).then(|| Attribute {
            name: HEADER_NAME.to_owned(),
            data_type: None,
            value: codec::encode(&tags).into(),
        })
    }

    pub(super) fn read(attributes: &[Attribute]) -> Self {
        let stored = attributes.last().filter(|last| last.name == HEADER_NAME);
        let tags: Option<Vec<Tag>> = stored.and_then(|stored| codec::decode(&stored.value).ok());
        let mut header = Self::default();
        for tag in tags.into_iter().flatten() {
            match tag {
                Tag::Priority(priority) => header.priority = priority.min(PRIORITY_MAX),
                Tag::UniqueKey(key) => header.unique_key = Some(key),
                Tag::Replaces => header.replaces = true,
                Tag::Keyed => header.is_keyed = true,
                Tag::Job => header.is_job = true,
                Tag::DeadJob(job) => header.dead_job = Some(job),
                Tag::Owner(owner) => header.owner = Some(owner),
                Tag::DeliverAt(time) => header.deliver_at = Some(time),
            }
        }
        header
    }

    pub(super) fn set_deliver_at(attributes: &mut Vec<Attribute>, deliver_at: Option<WallTime>) {
        let header = Self {
            deliver_at,
            ..Self::take(attributes)
        };
        attributes.extend(header.to_attribute());
    }

    /// Reads the header and removes it, before a client sees the attributes.
    pub(super) fn take(attributes: &mut Vec<Attribute>) -> Self {
        let header = Self::read(attributes);
        attributes.pop_if(|last| last.name == HEADER_NAME);
        header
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
            is_job: false,
            dead_job: None,
            owner: None,
            deliver_at: None,
        };
        let mut attributes = vec![Attribute::text("a", "b")];
        attributes.extend(header.to_attribute());
        assert_eq!(attributes[1].value[..], [1, 4, 0, 7, 1, 1, b'k', 2, 3]);
        assert_eq!((Header::take(&mut attributes), attributes.len()), (header, 1));
        assert_eq!(Header::default().to_attribute(), None);
        let job = Header {
            is_job: true,
            ..Header::default()
        };
        let stored = job.to_attribute().unwrap();
        assert_eq!(stored.value[..], [1, 1, 4]);
        assert_eq!(Header::read(&[stored]), job);
        let owned = Header {
            owner: Some(SenderId::default()),
            ..Header::default()
        };
        let stored = owned.to_attribute().unwrap();
        assert_eq!(stored.value[..], [1, 1, 6, 1]);
        assert_eq!(Header::read(&[stored]), owned);
        let mut attributes = Vec::new();
        Header::set_deliver_at(&mut attributes, Some(WallTime(9)));
        assert_eq!(attributes[0].value[..], [1, 1, 7, 9]);
        assert_eq!(Header::read(&attributes).deliver_at, Some(WallTime(9)));
    }
}
