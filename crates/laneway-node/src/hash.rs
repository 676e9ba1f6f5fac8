//! Content hashes of requests.

/// Hash of one request's content, so that a request id used for something else is told apart.
pub(crate) fn content_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.digest()
}
