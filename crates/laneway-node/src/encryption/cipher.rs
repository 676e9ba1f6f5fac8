//! The stored form of an encrypted payload: AES-256-GCM.
//!
//! | Version | Layout |
//! | --- | --- |
//! | 1, read only | `0 ‖ 1 ‖ key id (4 bytes) ‖ nonce (12) ‖ ciphertext ‖ tag (16)` |
//! | 2 | `0 ‖ 2 ‖ key id (4) ‖ salt (24) ‖ ciphertext ‖ tag (16)` |
//!
//! Random 12-byte nonces are safe for only 2^32 messages per key. Version 2 therefore derives a subkey for
//! each message with HKDF-SHA256 from the random salt. A subkey is used once, so its nonce is zero.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::options::EncryptionKey;

const SALT_BYTES: usize = 24;
const HEADER_BYTES: usize = 6 + SALT_BYTES;

/// Whether a lane queue's payload is encrypted. JSON never begins with a zero byte.
pub(crate) fn is_sealed(payload: &[u8]) -> bool {
    payload.first() == Some(&0)
}

/// Identifies a key without revealing it: the start of its SHA-256 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyId(pub(super) [u8; 4]);

impl KeyId {
    pub(super) fn of_key(key: &[u8; 32]) -> Self {
        Self(digest(&SHA256, key).as_ref().as_chunks().0[0])
    }

    pub(super) fn of_sealed(sealed: &[u8]) -> Option<Self> {
        sealed.get(2..)?.first_chunk().copied().map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

/// One encryption key. Its `Debug` output contains no key material.
#[derive(Debug)]
pub(super) struct Cipher {
    pub(super) id: KeyId,
    version_1: LessSafeKey,
    subkeys: Prk,
}

impl Cipher {
    pub(super) fn new(EncryptionKey(key): &EncryptionKey) -> Self {
        Self {
            id: KeyId::of_key(key),
            version_1: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 32 bytes")),
            subkeys: Salt::new(HKDF_SHA256, b"laneway payload 2").extract(key),
        }
    }

    /// Returns `None` if the system provides no random numbers.
    pub(super) fn seal(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).ok()?;
        let mut sealed = Vec::with_capacity(HEADER_BYTES + payload.len() + MAX_TAG_LEN);
        for part in [&[0, 2][..], &self.id.0, &salt, payload] {
            sealed.extend_from_slice(part);
        }
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let tag = self
            .subkey(&salt)
            .seal_in_place_separate_tag(nonce, Aad::empty(), &mut sealed[HEADER_BYTES..])
            .ok()?;
        sealed.extend_from_slice(tag.as_ref());
        Some(sealed)
    }

    /// Returns `None` if the payload is corrupt or was encrypted with another key.
    pub(super) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (version, rest) = sealed.split_first_chunk()?;
        let rest = rest.strip_prefix(&self.id.0)?;
        match version {
            [0, 1] => {
                let (nonce, ciphertext) = rest.split_first_chunk()?;
                decrypt(&self.version_1, *nonce, ciphertext)
            }
            [0, 2] => {
                let (salt, ciphertext) = rest.split_first_chunk()?;
                decrypt(&self.subkey(salt), [0; NONCE_LEN], ciphertext)
            }
            _ => None,
        }
    }

    fn subkey(&self, salt: &[u8; SALT_BYTES]) -> LessSafeKey {
        LessSafeKey::new(
            self.subkeys
                .expand(&[salt], &AES_256_GCM)
                .expect("HKDF can produce 32 bytes")
                .into(),
        )
    }
}

fn decrypt(key: &LessSafeKey, nonce: [u8; NONCE_LEN], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let mut payload = ciphertext.to_vec();
    let length = key
        .open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut payload)
        .ok()?
        .len();
    payload.truncate(length);
    Some(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `[1]` in versions 1 and 2, encrypted with Node's `crypto` module.
    const GOLDEN: [&str; 2] = [
        "000172cd6e840909090909090909090909099f3e7a9540a3a127914608a116314891858636",
        "000272cd6e84090909090909090909090909090909090909090909090909e8de1c4e158d7e66f45d636956f34b57c1458a",
    ];

    #[test]
    fn both_versions_open_and_detect_corruption() {
        let cipher = Cipher::new(&EncryptionKey([1; 32]));
        for hex in GOLDEN {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let sealed: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            assert_eq!(cipher.open(&sealed).unwrap(), b"[1]");
            for at in 0..sealed.len() {
                let mut corrupt = sealed.clone();
                corrupt[at] ^= 3;
                assert_eq!(
                    (cipher.open(&corrupt), cipher.open(&sealed[..at])),
                    (None, None),
                    "byte {at}"
                );
            }
        }
    }

    #[test]
    fn every_message_gets_its_own_subkey() {
        let cipher = Cipher::new(&EncryptionKey([1; 32]));
        let [first, second] = [(); 2].map(|()| cipher.seal(b"[1]").unwrap());
        assert_eq!((&first[..2], first.len()), (&[0, 2][..], 3 + 46));
        assert_ne!(first[HEADER_BYTES..], second[HEADER_BYTES..]);
        assert_eq!(cipher.open(&first).unwrap(), b"[1]");
    }
}
