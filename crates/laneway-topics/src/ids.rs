//! Ids and hashes.

use laneway_core::messages::uuid_v7;
use laneway_node::messages::{ResourceId, WallTime};
use laneway_storage::codec;
use ring::digest::{SHA256, digest};
use serde::Serialize;

pub(crate) fn new_id(now: WallTime) -> ResourceId {
    ResourceId(uuid_v7(now, rand::random()))
}

/// A hash that is the same in every release, and for which no client can find a collision.
pub(crate) fn hash(value: &impl Serialize) -> u128 {
    let hash = digest(&SHA256, &codec::encode(value));
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

pub(crate) fn hash_hex(value: &impl Serialize) -> String {
    format!("{:032x}", hash(value))
}

pub(crate) fn sha256_hex(body: &[u8]) -> String {
    hex::encode(digest(&SHA256, body))
}
