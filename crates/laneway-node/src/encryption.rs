//! Payloads that are stored encrypted: AES-256-GCM under keys that the operator gives.
//!
//! A sealed payload is `0 ‖ 1 ‖ key id (4 bytes) ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. JSON never begins with a zero byte, so it is
//! told from plain text by that alone. Gateways seal and open: what goes to leaders, logs and disks is sealed.

use std::fmt;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

use crate::api::{ErrorClass, ErrorCode, PoppedMessage, RequestError};
use crate::options::EncryptionKey;

/// How a sealed payload begins: what no JSON begins with, and the version of its form.
const HEAD: [u8; 2] = [0, 1];

const ID_BYTES: usize = 4;

/// The keys of this node. The first one seals, each opens what it has sealed.
pub(crate) struct Keyring(Vec<Key>);

struct Key {
    id: [u8; ID_BYTES],
    key: LessSafeKey,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|key| key.name()))
            .finish()
    }
}

impl Key {
    /// What it is called in messages; says nothing of the key.
    fn name(&self) -> String {
        name(self.id)
    }
}

fn name(id: [u8; ID_BYTES]) -> String {
    format!("{:08x}", u32::from_be_bytes(id))
}

impl Keyring {
    pub(crate) fn new(keys: &[EncryptionKey]) -> Self {
        let keys = keys.iter().map(|EncryptionKey(bytes)| {
            let hash = digest(&SHA256, bytes);
            let mut id = [0; ID_BYTES];
            id.copy_from_slice(&hash.as_ref()[..ID_BYTES]);
            let key = UnboundKey::new(&AES_256_GCM, bytes).expect("a key has the right length");
            Key {
                id,
                key: LessSafeKey::new(key),
            }
        });
        Self(keys.collect())
    }

    /// Encrypts a payload of `queue`. Errors: `Conflict` when there is no key.
    pub(crate) fn seal(&self, queue: &str, payload: &[u8]) -> Result<Bytes, RequestError> {
        let Some(key) = self.0.first() else {
            let message = format!(
                "queue {queue:?} stores its messages encrypted, and this node has no key; nothing was stored: give every node the same encryption_key_file, or configure the queue with encryptionEnabled false"
            );
            return Err(RequestError::of(
                ErrorClass::Conflict,
                ErrorCode::Conflict,
                message,
            ));
        };
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| {
            internal("the operating system gives no random numbers, so nothing can be encrypted")
        })?;
        let mut sealed = Vec::with_capacity(HEAD.len() + ID_BYTES + NONCE_LEN + payload.len() + 16);
        sealed.extend(HEAD);
        sealed.extend(key.id);
        sealed.extend(nonce);
        let from = sealed.len();
        sealed.extend_from_slice(payload);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = key
            .key
            .seal_in_place_separate_tag(nonce, Aad::empty(), &mut sealed[from..])
            .map_err(|_| internal("the payload is too long to be encrypted"))?;
        sealed.extend_from_slice(tag.as_ref());
        Ok(sealed.into())
    }

    /// Decrypts the payloads that are sealed. One that cannot be ends the messages: what comes before it is kept.
    ///
    /// Errors: `Internal` when that is the first one, for want of its key or because it is damaged.
    pub(crate) fn open_in_order(&self, messages: &mut Vec<PoppedMessage>) -> Result<(), RequestError> {
        for at in 0..messages.len() {
            match self.open_one(&mut messages[at]) {
                Ok(()) => {}
                Err(error) if at == 0 => {
                    messages.clear();
                    return Err(error);
                }
                Err(_) => {
                    messages.truncate(at);
                    break;
                }
            }
        }
        Ok(())
    }

    /// The same for one message of a listing, which is shown without its payload when that cannot be decrypted.
    pub(crate) fn show(&self, message: &mut PoppedMessage) {
        if self.open_one(message).is_err() {
            message.payload = Bytes::new();
        }
    }

    /// Decrypts the payload if it is sealed.
    pub(crate) fn open_one(&self, message: &mut PoppedMessage) -> Result<(), RequestError> {
        if message.payload.first() == Some(&HEAD[0]) {
            message.payload = self.open(&message.payload)?;
        }
        Ok(())
    }

    fn open(&self, sealed: &[u8]) -> Result<Bytes, RequestError> {
        let damaged = || internal("an encrypted payload is damaged, or was not written by this key");
        let rest = sealed.strip_prefix(&HEAD).ok_or_else(damaged)?;
        let (id, rest) = rest.split_first_chunk::<ID_BYTES>().ok_or_else(damaged)?;
        let (nonce, rest) = rest.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
        let Some(key) = self.0.iter().find(|key| key.id == *id) else {
            return Err(internal(&format!(
                "a message is encrypted under the key {}, which this node does not have: add it to its encryption_key_file and start the node again; the message stays where it is",
                name(*id)
            )));
        };
        let mut payload = rest.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plain = key.key.open_in_place(nonce, Aad::empty(), &mut payload);
        let bytes = plain.map_err(|_| damaged())?.len();
        payload.truncate(bytes);
        Ok(payload.into())
    }
}

fn internal(message: &str) -> RequestError {
    tracing::error!(message);
    RequestError::of(ErrorClass::Internal, ErrorCode::Internal, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_opens_what_it_sealed() {
        let (old, new) = (EncryptionKey([1; 32]), EncryptionKey([2; 32]));
        let sealed = Keyring::new(std::slice::from_ref(&old))
            .seal("q", b"{\"a\":1}")
            .unwrap();
        assert_eq!(sealed.len(), 7 + 34);
        let both = Keyring::new(&[new.clone(), old]);
        assert_eq!(both.open(&sealed).unwrap(), "{\"a\":1}");
        assert_ne!(both.seal("q", b"1").unwrap(), both.seal("q", b"1").unwrap());
        let refused = Keyring::new(&[new]).open(&sealed).unwrap_err();
        assert!(
            refused.message.contains("add it to its encryption_key_file"),
            "{refused}"
        );
        let refused = Keyring::new(&[]).seal("q", b"1").unwrap_err();
        assert_eq!((refused.class, refused.code), (ErrorClass::Conflict, "conflict"));
    }

    #[test]
    fn damage_is_told() {
        let keys = Keyring::new(&[EncryptionKey([1; 32])]);
        let sealed = keys.seal("q", b"\"secret\"").unwrap();
        for at in 0..sealed.len() {
            let mut damaged = sealed.to_vec();
            damaged[at] ^= 1;
            assert!(keys.open(&damaged).is_err(), "byte {at}");
            assert!(keys.open(&sealed[..at]).is_err(), "{at} bytes");
        }
    }
}
