//! Lets the HTTP API list, replay and discard the dead letters of realms.

use bytes::Bytes;
use laneway_node::Node;
use laneway_node::messages::{Queue, RealmFormat};
use serde::Deserialize;

use crate::dead_letters::DeadLetter;
use crate::fields::Json;
use crate::store::{PROJECT, Record, TTL_MS_DEFAULT, decode, encode, holds_dead_letters, realm_of};

/// Call it on every node, whether or not that node serves the protocol: any node may lead a realm's partition.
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
}
