//! Ids and timestamps.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};

pub(crate) fn random_id() -> String {
    let bytes = generate::<[u8; 12]>(&SystemRandom::new()).expect("the system has a random source");
    hex::encode(bytes.expose())
}

/// Stored keys and queue names derive from this, so it must not change.
pub(crate) fn hash(parts: &[&str]) -> u128 {
    let text: String = parts
        .iter()
        .map(|part| format!("{}:{part}", part.len()))
        .collect();
    u128::from_be_bytes(
        *digest(&SHA256, text.as_bytes())
            .as_ref()
            .first_chunk()
            .expect("SHA-256 has 32 bytes"),
    )
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn iso_time(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}
