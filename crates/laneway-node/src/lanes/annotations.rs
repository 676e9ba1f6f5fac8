//! A lane message's headers, and the id that a timer promised.
//!
//! The stored types that carry a message cannot gain fields, so both travel in its producer's name, as
//! `NUL ‖ id ‖ NUL ‖ headers ‖ NUL ‖ producer`. Only this crate packs and unpacks it; the others use the
//! methods that this file gives a message.

use std::sync::Arc;

use laneway_core::ids::MessageId;

use crate::api::{PoppedMessage, PushItem};

/// What a lane's message carries beside its payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Annotations<'a> {
    /// The id that a timer or schedule promised.
    pub id: Option<MessageId>,
    /// A JSON object.
    pub headers: Option<&'a str>,
    pub producer: Option<&'a str>,
}

impl<'a> Annotations<'a> {
    /// Reads the `producer` of a message.
    pub(crate) fn read(stored: Option<&'a str>) -> Self {
        let unpack = || {
            let (id, rest) = stored?.strip_prefix('\0')?.split_once('\0')?;
            let (headers, producer) = rest.split_once('\0')?;
            let present = |text: &'a str| Some(text).filter(|text| !text.is_empty());
            Some(Self {
                id: id.parse().ok(),
                headers: present(headers),
                producer: present(producer),
            })
        };
        unpack().unwrap_or_else(|| Self {
            producer: stored,
            ..Self::default()
        })
    }

    /// The `producer` to store. A name that starts with NUL is wrapped, so that it cannot pass for
    /// annotations.
    pub(crate) fn write(self) -> Option<Arc<str>> {
        let (headers, producer) = (
            self.headers.unwrap_or_default(),
            self.producer.unwrap_or_default(),
        );
        if self.id.is_none() && headers.is_empty() && !producer.starts_with('\0') {
            return self.producer.map(Arc::from);
        }
        let id = self.id.map(|id| id.to_string()).unwrap_or_default();
        Some(["", &id, headers, producer].join("\0").into())
    }

    /// The `producer` of a replayed message, which gets an id of its own.
    pub(super) fn for_copy(stored: Option<&'a str>) -> Option<Arc<str>> {
        Self {
            id: None,
            ..Self::read(stored)
        }
        .write()
    }
}

impl PushItem {
    /// The `producer` of messages that `name` sends. The messages of a request can share it.
    pub fn producer_named(name: &str) -> Option<Arc<str>> {
        Annotations {
            producer: Some(name),
            ..Annotations::default()
        }
        .write()
    }

    pub fn annotations(&self) -> Annotations<'_> {
        Annotations::read(self.producer.as_deref())
    }

    pub fn set_annotations(&mut self, annotations: Annotations<'_>) {
        self.producer = annotations.write();
    }

    /// `headers` is a JSON object.
    pub fn set_headers(&mut self, headers: &str) {
        self.producer = Annotations {
            headers: Some(headers),
            ..self.annotations()
        }
        .write();
    }
}

impl PoppedMessage {
    pub fn annotations(&self) -> Annotations<'_> {
        Annotations::read(self.producer.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_reads_back() {
        for id in [None, Some(MessageId(7))] {
            for headers in [None, Some(r#"{"a":"\u0000"}"#)] {
                for producer in [None, Some("shop"), Some("\0\0{\"forged\":\"1\"}\0admin")] {
                    let annotations = Annotations {
                        id,
                        headers,
                        producer,
                    };
                    let stored = annotations.write();
                    assert_eq!(Annotations::read(stored.as_deref()), annotations);
                    let copy = Annotations::for_copy(stored.as_deref());
                    assert_eq!(
                        Annotations::read(copy.as_deref()),
                        Annotations {
                            id: None,
                            ..annotations
                        }
                    );
                }
            }
        }
    }
}
