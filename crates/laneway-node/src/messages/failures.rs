//! The failures of a message queue's dead letter. They leave memory with the move, and are stored in its
//! envelope.

use laneway_core::history::{Failure, HistoryKey};
use laneway_core::messages::Position;
use laneway_storage::codec::{self, Attribute, Envelope};

use super::leader::Leader;
use crate::api::RequestError;

/// The first attribute of a dead letter has this name if it has failures. No client can send it, and none is
/// shown it.
const ATTRIBUTE_NAME: &str = "\0failures";

/// Encoded, because most reads of a dead letter do not need them.
#[derive(Debug, Default)]
pub(crate) struct StoredFailures(Option<Attribute>);

impl StoredFailures {
    pub(super) fn take_from(envelope: &mut Envelope) -> Self {
        let attributes = &mut envelope.attributes;
        let has_any = envelope.dead_letter.is_some()
            && attributes
                .first()
                .is_some_and(|first| first.name == ATTRIBUTE_NAME);
        Self(has_any.then(|| attributes.remove(0)))
    }

    /// The envelope to store, if that differs from the given one. A message that is replayed starts afresh.
    pub(super) fn added_to(&self, envelope: &Envelope) -> Option<Envelope> {
        let attribute = self.0.as_ref().filter(|_| envelope.dead_letter.is_some())?;
        let mut envelope = envelope.clone();
        envelope.attributes.insert(0, attribute.clone());
        Some(envelope)
    }

    /// Oldest first.
    pub(crate) fn decode(&self) -> Vec<Failure> {
        let decoded = self
            .0
            .as_ref()
            .and_then(|stored| codec::decode(&stored.value).ok());
        decoded.unwrap_or_default()
    }

    pub(super) fn extend(&mut self, recent: Vec<Failure>) {
        if recent.is_empty() {
            return;
        }
        let mut all = self.decode();
        for failure in recent {
            failure.append_to(&mut all);
        }
        self.0 = Some(Attribute {
            name: ATTRIBUTE_NAME.to_owned(),
            data_type: None,
            value: codec::encode(&all).into(),
        });
    }
}

impl Leader<'_> {
    /// For each message, its failures in the queue that it is in.
    pub(super) async fn recent_failures(
        &self,
        positions: Vec<Position>,
    ) -> Result<Vec<Vec<Failure>>, RequestError> {
        let failures = self.partition.look(move |running| {
            let of = |at| running.machine.history(HistoryKey::of_message(at)).to_vec();
            positions.into_iter().map(of).collect()
        });
        failures.await
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::history::Cause;
    use laneway_core::time::WallTime;

    use super::*;

    #[test]
    fn the_attribute_is_golden() {
        let failures = vec![Failure {
            at: WallTime(11),
            attempt: 2,
            cause: Cause::Expired,
        }];
        let mut stored = StoredFailures::default();
        stored.extend(failures.clone());
        assert_eq!(stored.decode(), failures);
        let attribute = stored.0.unwrap();
        assert_eq!(attribute.name, "\0failures");
        assert_eq!(attribute.value[..], [1, 1, 11, 2, 0]);
    }
}
