//! Lets the HTTP API list the subscriptions of realms, and list, edit, replay and discard their dead letters.

use bytes::Bytes;
use laneway_node::Node;
use laneway_node::messages::{Queue, RealmFormat, RealmSubscription};
use laneway_node::registry::Registry;
use serde::Deserialize;

use crate::dead_letters::DeadLetter;
use crate::fields::{Fields, Json, to_json};
use crate::session::produce::MESSAGE_BYTES_MAX;
use crate::store::{
    PROJECT, Record, TTL_MS_DEFAULT, decode, encode, holds_dead_letters, realm_of, subscription_of,
};

/// Call it on every node, whether or not that node serves the protocol: any node may lead a realm's
/// partition.
pub fn register_realms(node: &Node) {
    node.message_queues().set_realm_format(&Format);
}

#[derive(Debug)]
struct Format;

#[derive(Deserialize)]
struct Envelope {
    message: Json,
}

impl RealmFormat for Format {
    fn realm<'a>(&self, queue: &'a Queue) -> Option<&'a str> {
        (queue.project == PROJECT).then(|| realm_of(queue))
    }

    fn holds_dead_letters(&self, queue: &Queue) -> bool {
        holds_dead_letters(queue)
    }

    fn subscription(&self, registry: &Registry, queue: &Queue) -> Option<RealmSubscription> {
        let stored = subscription_of(registry, queue)?;
        Some(RealmSubscription {
            consumer: stored.consumer,
            consumer_id: stored.consumer_id,
            producer: stored.producer,
            event: stored.event,
            is_topic: stored.topic,
            group: stored.group,
            attempts_max: stored.ack.map(|policy| policy.attempts_max),
        })
    }

    fn open(&self, body: &[u8]) -> Option<(String, Bytes)> {
        let entry = decode::<DeadLetter>(body).ok()?.entry;
        let payload = decode::<Envelope>(entry.message.get().as_bytes())
            .map_or(entry.message, |envelope| envelope.message);
        Some((entry.id, encode(&payload)))
    }

    fn replay(&self, body: &[u8]) -> Option<(Bytes, Option<u64>)> {
        let record = Record::new(
            decode::<DeadLetter>(body).ok()?.entry.message,
            Some(TTL_MS_DEFAULT),
        );
        Some((encode(&record), record.ttl_ms))
    }

    fn edit(&self, body: &[u8], payload: &[u8]) -> Result<Bytes, String> {
        let unreadable = |_| "the dead letter cannot be read".to_owned();
        let mut letter: DeadLetter = decode(body).map_err(unreadable)?;
        let mut envelope = Fields::parse_stored(letter.entry.message.get()).map_err(unreadable)?;
        if envelope.raw(&["enc"]).is_some() {
            return Err("the producer encrypted this message, so its payload cannot be edited".to_owned());
        }
        let message = laneway_node::bounded_json::parse_payload(payload)
            .map(ToOwned::to_owned)
            .map_err(|error| format!("payload must be JSON: {error}"))?;
        envelope.0.insert("message".to_owned(), message);
        letter.entry.message = to_json(&envelope.0);
        if letter.entry.message.get().len() > MESSAGE_BYTES_MAX {
            return Err(format!("the edited message exceeds {MESSAGE_BYTES_MAX} bytes"));
        }
        Ok(encode(&letter))
    }
}
