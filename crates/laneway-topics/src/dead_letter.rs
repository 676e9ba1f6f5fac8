//! Reads a dead letter that a replay or redrive has returned to its subscription's backlog.
//!
//! It arrives as it was in the dead-letter queue, perhaps edited: the raw message or its envelope, not a
//! [`Record`]. Its dedup id, a [`Mark`], tells it from a record and holds what the body does not.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use laneway_node::messages::{Attribute, Message, MessageId, ResourceId, WallTime};
use serde::Deserialize;

use crate::envelope::NO_SIGNATURE;
use crate::record::{Delivery, Notification, Record, Stamp, Target};
use crate::types::{Publish, Subscription};

/// The dedup id of a dead letter. It is stored, so its text never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The id that the publish returned.
    id: MessageId,
    /// Subscriptions may share a dead-letter queue.
    subscription: ResourceId,
    /// Without it, a copy that fails again after a replay would pass for a repeat, and be lost.
    replays: u32,
    is_encrypted: bool,
}

/// The fields of an envelope that came from the publish.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Envelope {
    message_id: String,
    message: String,
    subject: Option<String>,
    sequence_number: Option<String>,
    #[serde(default)]
    message_attributes: BTreeMap<String, TypedValue>,
    signature: Option<String>,
    #[serde(rename = "UnsubscribeURL")]
    unsubscribe_url: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TypedValue {
    r#type: String,
    value: String,
}

impl Mark {
    pub(crate) fn for_copy(Delivery { notification, target }: Delivery<'_>) -> Self {
        Self {
            id: notification.stamp.id,
            subscription: target.subscription,
            replays: notification.replays,
            is_encrypted: notification.record.is_encrypted,
        }
    }

    /// `None` for a record.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        Self::parse(message.dedup_id.as_deref()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':');
        Some(Self {
            id: parts.next()?.parse().ok()?,
            subscription: parts.next()?.parse().ok()?,
            replays: parts.next()?.parse().ok()?,
            is_encrypted: parts.next() == Some("encrypted"),
        })
    }

    /// The copy to deliver, in the form that the subscription asks for now.
    pub(crate) fn replay(self, subscription: &Subscription, letter: &Message) -> Notification {
        let mut stamp = Stamp {
            id: self.id,
            published: published(self.id),
            seq: 0,
        };
        let mut record = Record {
            topic: subscription.topic.name.clone(),
            message: Publish {
                body: String::from_utf8_lossy(&letter.body).into_owned(),
                attributes: letter.attributes.clone(),
                group_id: letter.group_id.clone(),
                // A FIFO queue may remember the publisher's id from another message by now.
                dedup_id: Some(self.to_string()),
                sender: letter.sender.clone(),
                trace_header: letter.trace_header.clone(),
                ..Publish::default()
            },
            targets: vec![Target::of(subscription)],
            is_encrypted: self.is_encrypted,
            ..Record::default()
        };
        // A raw message may be an envelope too, but it cannot contain its own id.
        let envelope = serde_json::from_slice::<Envelope>(&letter.body).ok();
        if let Some(envelope) = envelope.filter(|envelope| envelope.message_id == self.id.to_string()) {
            stamp.seq = envelope
                .sequence_number
                .as_ref()
                .and_then(|seq| seq.parse().ok())
                .unwrap_or(0);
            record.origin = envelope.signed_origin().unwrap_or_default().to_owned();
            (record.message.body, record.message.subject) = (envelope.message, envelope.subject);
            record.message.attributes = envelope.message_attributes.into_iter().map(attribute).collect();
        }
        record.stamp = Some(stamp);
        Notification::new(record, letter, self.replays.saturating_add(1))
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_encrypted { ":encrypted" } else { "" };
        write!(f, "{}:{}:{}{suffix}", self.id, self.subscription, self.replays)
    }
}

impl Envelope {
    /// An origin makes the next envelope signed too.
    fn signed_origin(&self) -> Option<&str> {
        let (origin, _) = self.unsubscribe_url.as_ref()?.split_once("/?")?;
        (self.signature.as_ref()? != NO_SIGNATURE).then_some(origin)
    }
}

/// The first 48 bits of a message's id are the millisecond of its publish.
fn published(id: MessageId) -> WallTime {
    WallTime(u64::try_from(id.0 >> 80).expect("48 bits fit") * 1000)
}

fn attribute((name, TypedValue { r#type, value }): (String, TypedValue)) -> Attribute {
    let binary = r#type.starts_with("Binary").then(|| STANDARD.decode(&value).ok());
    Attribute {
        name,
        data_type: Some(r#type),
        value: binary.flatten().unwrap_or_else(|| value.into_bytes()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_is_golden() {
        let mark = Mark {
            id: MessageId(1),
            subscription: ResourceId(2),
            replays: 3,
            is_encrypted: true,
        };
        let stored = "00000000-0000-0000-0000-000000000001:00000000-0000-0000-0000-000000000002:3:encrypted";
        assert_eq!(
            (mark.to_string().as_str(), Mark::parse(stored)),
            (stored, Some(mark))
        );
        // The dedup id of a record in a FIFO backlog.
        assert_eq!(Mark::parse(&MessageId(1).to_string()), None);
    }
}
