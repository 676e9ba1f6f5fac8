//! Signing secrets at rest: AES-256-GCM under a key derived from the cluster's master key.
//!
//! Layout: `digest (32) ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. The keyed digest lets the node tell whether a request that repeats
//! an idempotency key has the same secret.

use bytes::Bytes;
use laneway_node::Node;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::SHA256_OUTPUT_LEN;
use ring::error::Unspecified;
use ring::hmac;
use ring::rand::SystemRandom;

pub(crate) struct SecretCipher {
    encryption: LessSafeKey,
    digest: hmac::Key,
}

impl SecretCipher {
    /// `None` if the node has no master key.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        let derive = |label| node.access().derive_key(label);
        Some(Self::new(
            derive("webhook secret encryption")?,
            derive("webhook secret digest")?,
        ))
    }

    fn new(encryption: [u8; 32], digest: [u8; 32]) -> Self {
        Self {
            encryption: LessSafeKey::new(
                UnboundKey::new(&AES_256_GCM, &encryption).expect("the key has 256 bits"),
            ),
            digest: hmac::Key::new(hmac::HMAC_SHA256, &digest),
        }
    }

    pub(crate) fn seal(&self, secret: &[u8]) -> Result<Bytes, Unspecified> {
        let digest = hmac::sign(&self.digest, secret);
        let nonce: [u8; NONCE_LEN] = ring::rand::generate(&SystemRandom::new())?.expose();
        let mut sealed = secret.to_vec();
        self.encryption.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(digest),
            &mut sealed,
        )?;
        Ok([digest.as_ref(), &nonce, &sealed].concat().into())
    }

    /// `None` if it is corrupt or was sealed under another master key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (digest, rest) = sealed.split_at_checked(SHA256_OUTPUT_LEN)?;
        let (nonce, ciphertext) = rest.split_first_chunk()?;
        let mut buffer = ciphertext.to_vec();
        let secret = self.encryption.open_in_place(
            Nonce::assume_unique_for_key(*nonce),
            Aad::from(digest),
            &mut buffer,
        );
        Some(secret.ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_opens_only_intact_and_under_its_key() {
        let cipher = SecretCipher::new([1; 32], [2; 32]);
        let sealed = cipher.seal(b"secret").unwrap();
        assert_eq!(cipher.open(&sealed).unwrap(), b"secret");
        assert_eq!(SecretCipher::new([3; 32], [2; 32]).open(&sealed), None);
        for at in 0..sealed.len() {
            let mut corrupt = sealed.to_vec();
            corrupt[at] ^= 1;
            assert_eq!(cipher.open(&corrupt), None);
            assert_eq!(cipher.open(&sealed[..at]), None);
        }
    }
}
