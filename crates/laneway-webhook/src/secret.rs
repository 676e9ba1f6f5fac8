//! A subscription's secrets at rest: AES-256-GCM under a key derived from the cluster's master key.
//!
//! A signing secret alone is `digest (32) ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. The keyed digest lets the
//! node tell whether a request that repeats an idempotency key has the same secrets.
//!
//! With headers, the plaintext is [`Secrets`] as JSON, and `HEADERS_MARKER ‖ summary ‖ "\n"` follows the
//! digest. One stored value makes creation atomic: no delivery can lack its headers.

use std::collections::BTreeMap;

use bytes::Bytes;
use laneway_node::Node;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::SHA256_OUTPUT_LEN;
use ring::error::Unspecified;
use ring::hmac;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

/// Long enough that a random nonce and ciphertext never equal it.
const HEADERS_MARKER: &[u8] = b"laneway headers 1";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secrets {
    pub(crate) signing: Option<String>,
    pub(crate) headers: BTreeMap<String, String>,
}

/// What may be shown of a subscription's secrets. Reading it needs no key.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretSummary {
    pub signed: bool,
    pub header_names: Vec<String>,
}

impl SecretSummary {
    pub fn of(sealed: Option<&[u8]>) -> Self {
        match sealed.and_then(split_summary) {
            Some((summary, _)) => serde_json::from_slice(summary).unwrap_or_default(),
            None => Self {
                signed: sealed.is_some(),
                header_names: Vec::new(),
            },
        }
    }
}

/// The summary and what follows it, if the value has headers.
fn split_summary(sealed: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = sealed.get(SHA256_OUTPUT_LEN..)?.strip_prefix(HEADERS_MARKER)?;
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    Some((&rest[..end], &rest[end + 1..]))
}

/// Decrypted secrets, ready for requests.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) signing_key: Option<hmac::Key>,
    pub(crate) headers: HeaderMap,
}

impl Credentials {
    /// `None` if the node's master key does not decrypt them.
    pub(crate) fn open(node: &Node, sealed: Option<&[u8]>) -> Option<Self> {
        let Some(sealed) = sealed else {
            return Some(Self::default());
        };
        let secrets = SecretCipher::of(node)?.open_secrets(sealed)?;
        let mut headers = HeaderMap::new();
        for (name, value) in secrets.headers {
            let mut value = HeaderValue::try_from(value).ok()?;
            value.set_sensitive(true);
            headers.insert(HeaderName::try_from(name).ok()?, value);
        }
        let signing_key = secrets
            .signing
            .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
        Some(Self { signing_key, headers })
    }
}

#[derive(Debug)]
pub struct SecretCipher {
    encryption: LessSafeKey,
    /// One for each master key.
    decryption: Vec<LessSafeKey>,
    digest: hmac::Key,
}

impl SecretCipher {
    /// `None` if the node has no master key.
    pub fn of(node: &Node) -> Option<Self> {
        let (access, label) = (node.access(), "webhook secret encryption");
        let mut cipher = Self::new(
            access.derive_key(label)?,
            access.derive_key("webhook secret digest")?,
        );
        cipher.decryption = access.derive_keys(label).into_iter().map(aead_key).collect();
        Some(cipher)
    }

    fn new(encryption: [u8; 32], digest: [u8; 32]) -> Self {
        Self {
            encryption: aead_key(encryption),
            decryption: vec![aead_key(encryption)],
            digest: hmac::Key::new(hmac::HMAC_SHA256, &digest),
        }
    }

    pub(crate) fn seal_secrets(&self, secrets: &Secrets) -> Result<Bytes, Unspecified> {
        if let Some(signing) = &secrets.signing
            && secrets.headers.is_empty()
        {
            return self.seal(signing.as_bytes());
        }
        let summary = SecretSummary {
            signed: secrets.signing.is_some(),
            header_names: secrets.headers.keys().cloned().collect(),
        };
        let summary = serde_json::to_vec(&summary).map_err(|_| Unspecified)?;
        let sealed = self.seal(&serde_json::to_vec(secrets).map_err(|_| Unspecified)?)?;
        let (digest, rest) = sealed.split_at(SHA256_OUTPUT_LEN);
        Ok([digest, HEADERS_MARKER, &summary, b"\n", rest].concat().into())
    }

    fn open_secrets(&self, sealed: &[u8]) -> Option<Secrets> {
        match split_summary(sealed) {
            Some((_, rest)) => {
                serde_json::from_slice(&self.open(&[&sealed[..SHA256_OUTPUT_LEN], rest].concat())?).ok()
            }
            None => Some(Secrets {
                signing: Some(String::from_utf8(self.open(sealed)?).ok()?),
                headers: BTreeMap::new(),
            }),
        }
    }

    pub fn seal(&self, secret: &[u8]) -> Result<Bytes, Unspecified> {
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

    /// `None` if it is corrupt or was sealed under a master key that this node lacks.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (digest, rest) = sealed.split_at_checked(SHA256_OUTPUT_LEN)?;
        let (nonce, ciphertext) = rest.split_first_chunk()?;
        self.decryption.iter().find_map(|key| {
            let mut buffer = ciphertext.to_vec();
            let secret = key.open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(digest),
                &mut buffer,
            );
            Some(secret.ok()?.to_vec())
        })
    }
}

fn aead_key(bytes: [u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).expect("the key has 256 bits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_forms_stay_readable() {
        let cipher = SecretCipher::new([1; 32], [2; 32]);
        let mut secrets = Secrets {
            signing: Some("s".into()),
            headers: BTreeMap::new(),
        };
        assert_eq!(
            cipher.open(&cipher.seal_secrets(&secrets).unwrap()).unwrap(),
            b"s"
        );

        secrets.headers.insert("authorization".into(), "Bearer t".into());
        let golden: &[u8] = include_bytes!("../golden/sealed-headers.bin");
        for sealed in [golden, &*cipher.seal_secrets(&secrets).unwrap()] {
            assert_eq!(cipher.open_secrets(sealed).as_ref(), Some(&secrets));
            let summary = SecretSummary::of(Some(sealed));
            assert!(summary.signed && summary.header_names == ["authorization"]);
            assert!((0..sealed.len()).all(|end| cipher.open_secrets(&sealed[..end]).is_none()));
        }
    }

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
