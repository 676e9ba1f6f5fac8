//! Hashes of requests and names.

use ring::digest::{SHA256, digest};

/// A cryptographic hash, so that no project can aim at the keys of another. It is stored, so it never
/// changes.
pub(crate) fn name_hash(name: &str) -> u64 {
    let hash = digest(&SHA256, name.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Hash of one request's content, so that a request id used for something else is told apart.
pub(crate) fn content_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.digest()
}
