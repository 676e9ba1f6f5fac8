//! Idempotency keys.
//!
//! One partition, chosen by the key, binds it to a hash of its request. Each partition that the request
//! reaches records its own result under the key.
//!
//! A send's key can be *sticky*: `laneway-slot-17.abc` selects the queue's slot with index 17, so every retry
//! reaches the same slot. See `docs/adr/2026-12-31-sticky-sends.md`.

use laneway_core::ids::Slot;
use laneway_core::messages::{Idempotency, MessageReply, Operation, SendBatch};
use laneway_storage::codec;
use serde::Serialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::leader::Apply;
use super::{Error, Messages, Queue, validate};

const KEY_CHARS_MAX: usize = 128;

const STICKY_MARK: &str = "laneway-slot-";

/// A hash that is the same on every node and in every release.
pub(crate) fn hash128(value: &impl Serialize) -> u128 {
    xxh3_128(&codec::encode(value))
}

pub(crate) fn hash64(value: &impl Serialize) -> u64 {
    xxh3_64(&codec::encode(value))
}

/// Hashes a client's key, which is unique within `scope`, and its request.
pub(crate) fn idempotency(
    key: Option<&str>,
    scope: impl Serialize,
    request: &impl Serialize,
) -> Result<Option<Idempotency>, Error> {
    validate::text("Idempotency-Key", key, KEY_CHARS_MAX)?;
    Ok(key.map(|key| Idempotency {
        key: hash128(&(scope, key)),
        content: hash64(request),
    }))
}

pub(super) fn slot_of_key(queue: &Queue, idempotency: Idempotency) -> Slot {
    queue.hashed_slot(hash64(&idempotency.key))
}

pub(super) fn sticky_prefix(index: u8) -> String {
    format!("{STICKY_MARK}{index}.")
}

/// The slot index in a sticky key. `Queue::hashed_slot` reduces it modulo the queue's slot count, so any `u8`
/// is valid. Retries can span an upgrade, so the parsing must never change.
pub(super) fn index_in_key(key: &str) -> Option<u8> {
    key.strip_prefix(STICKY_MARK)?.split_once('.')?.0.parse().ok()
}

impl Messages {
    /// Binds the key to its request, and returns the key under which partitions record their replies.
    pub(crate) async fn bind_key(
        &self,
        queue: &Queue,
        idempotency: Option<Idempotency>,
    ) -> Result<Option<u128>, Error> {
        let Some(given) = idempotency else { return Ok(None) };
        // A send without messages only binds the key.
        let bind = Operation::Send(SendBatch {
            version: queue.version,
            idempotency,
            lanes: Vec::new(),
        });
        match self
            .apply_at(slot_of_key(queue, given), Apply::new(queue, None, bind))
            .await?
        {
            MessageReply::Sent(_) => Ok(Some(hash128(&given))),
            other => Err(Error::of_reply(&other)),
        }
    }
}
