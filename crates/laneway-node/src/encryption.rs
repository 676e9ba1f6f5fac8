//! Encryption at rest. The node that takes a request encrypts and decrypts; leaders, logs and disks see only
//! ciphertext.

mod cipher;
mod exchange;
mod inventory;

use bytes::Bytes;
use laneway_replica::options::{MasterKey, NodeSettings};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::api::{ErrorClass, ErrorCode, PoppedMessage, RequestError};
use crate::options::EncryptionKey;
pub(crate) use cipher::is_sealed;
use cipher::{Cipher, KeyId};
pub(crate) use exchange::ListMasterKeys;
use inventory::Inventory;
pub(crate) use inventory::KeyIds;

/// The id by which payloads name `key`.
pub(crate) fn key_id(key: &EncryptionKey) -> u32 {
    u32::from_be_bytes(KeyId::of_key(&key.0).0)
}

/// The id of the key that `payload` is encrypted with, if it is.
pub(crate) fn key_id_of(payload: &[u8]) -> Option<u32> {
    let id = KeyId::of_sealed(payload).filter(|_| is_sealed(payload))?;
    Some(u32::from_be_bytes(id.0))
}

/// This node's encryption keys and master keys. One of each kind is used for new data, and all for reading.
#[derive(Debug, Default)]
pub(crate) struct Keyring {
    state: RwLock<State>,
    master_keys: Vec<MasterKey>,
}

#[derive(Debug, Default)]
struct State {
    ciphers: Vec<Cipher>,
    inventory: Inventory,
    /// Derived from `inventory`.
    active: Option<KeyId>,
    /// Derived from `inventory`.
    missing: Vec<String>,
}

impl State {
    fn cipher(&self, id: KeyId) -> Option<&Cipher> {
        self.ciphers.iter().find(|cipher| cipher.id == id)
    }
}

impl Keyring {
    pub(crate) fn new(keys: &[EncryptionKey]) -> Self {
        let keyring = Self::default();
        keyring.replace(keys);
        keyring
    }

    /// Has the nodes compare their master keys too.
    pub(crate) fn with_master_keys(mut self, settings: &NodeSettings) -> Self {
        let keys = settings.master_key.iter().chain(&settings.old_master_keys);
        self.master_keys = keys.cloned().collect();
        let ids = self.master_keys.iter().map(|key| KeyId::of_key(key.expose()));
        self.update(|state| state.inventory.own_masters = ids.collect());
        self
    }

    /// The master keys that tokens and stored secrets may derive from.
    pub(crate) fn master_keys(&self) -> &[MasterKey] {
        &self.master_keys
    }

    /// The master key for new tokens and secrets.
    pub(crate) fn active_master_key(&self) -> Option<&MasterKey> {
        let active = self.read().inventory.own.master?;
        self.master_keys
            .iter()
            .find(|key| KeyId::of_key(key.expose()) == active)
    }

    pub(crate) fn replace(&self, keys: &[EncryptionKey]) {
        self.update(|state| {
            state.ciphers = keys.iter().map(Cipher::new).collect();
            state.inventory.own.encryption = state.ciphers.iter().map(|cipher| cipher.id).collect();
            state.inventory.needed.clear();
        });
    }

    /// Why this node's keys make it unready. Having no key is fine while no queue is encrypted, so that a
    /// first key can be rolled out one node at a time.
    pub(crate) fn problems(&self, any_queue_is_encrypted: impl FnOnce() -> bool) -> Vec<String> {
        let state = self.read();
        let mut problems = state.missing.clone();
        let unused = state.ciphers.is_empty() && state.inventory.needed.is_empty();
        let master_key_differs = state.inventory.master_key_differs();
        drop(state);
        if !problems.is_empty() && unused && !any_queue_is_encrypted() {
            problems.clear();
        }
        if master_key_differs {
            problems.push(
                "the master key differs from that of other nodes: correct master_key_file and restart"
                    .to_owned(),
            );
        }
        problems
    }

    /// Whether another node can decrypt messages that this one cannot.
    pub(crate) fn lacks_key_of_peer(&self) -> bool {
        !self.read().missing.is_empty()
    }

    /// Encrypts a payload of `queue`. Errors: `Conflict` when there is no usable key.
    pub(crate) fn seal(&self, queue: &str, payload: &[u8]) -> Result<Bytes, RequestError> {
        let state = self.read();
        let Some(cipher) = state.active.and_then(|id| state.cipher(id)) else {
            let message = format!(
                "queue {queue:?} is encrypted, and this node has no key or not the cluster's; nothing was stored: give every node the same encryption_key_file, or set encryptionEnabled to false"
            );
            return Err(RequestError::of(
                ErrorClass::Conflict,
                ErrorCode::Conflict,
                message,
            ));
        };
        cipher
            .seal(payload)
            .map(Bytes::from)
            .ok_or_else(|| internal("cannot encrypt: the system provides no random numbers"))
    }

    /// Whether there is a key to encrypt with, and `payload` is not encrypted with it.
    pub(crate) fn would_seal_anew(&self, payload: &[u8]) -> bool {
        let used = KeyId::of_sealed(payload).filter(|_| is_sealed(payload));
        self.read().active.is_some_and(|active| Some(active) != used)
    }

    /// Decrypts the payloads that are sealed. One that cannot be ends the messages: what comes before it is
    /// kept.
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

    /// The same for one message of a listing, which is shown without its payload when that cannot be
    /// decrypted.
    pub(crate) fn show(&self, message: &mut PoppedMessage) {
        if self.open_one(message).is_err() {
            message.payload = Bytes::new();
        }
    }

    /// Decrypts the payload if it is sealed.
    pub(crate) fn open_one(&self, message: &mut PoppedMessage) -> Result<(), RequestError> {
        self.open_payload(&mut message.payload)
    }

    pub(crate) fn open_payload(&self, payload: &mut Bytes) -> Result<(), RequestError> {
        if is_sealed(payload) {
            *payload = self.open(payload)?;
        }
        Ok(())
    }

    fn open(&self, sealed: &[u8]) -> Result<Bytes, RequestError> {
        let corrupt = || internal("an encrypted payload is corrupt");
        let id = KeyId::of_sealed(sealed).ok_or_else(corrupt)?;
        if let Some(cipher) = self.read().cipher(id) {
            return cipher.open(sealed).map(Bytes::from).ok_or_else(corrupt);
        }
        // Becoming unready helps only if another node can serve the message.
        self.update(|State { inventory, .. }| {
            if inventory.count(|ids| ids.encryption.contains(&id)) > 0 {
                inventory.needed.insert(id);
            }
        });
        Err(internal(&format!(
            "a message is encrypted with key {id}, which this node does not have: add it to its encryption_key_file and send SIGHUP; the message is kept"
        )))
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.write();
        change(&mut state);
        let master = state.inventory.active_master_key();
        let masters = &state.inventory.own_masters;
        // A single key leaves nothing to choose.
        if let Some(key) = master.filter(|_| master != state.inventory.own.master && masters.len() > 1) {
            let is_newest = masters[0] == key;
            tracing::info!(%key, is_newest, "master key selected");
        }
        state.inventory.own.master = master;
        let active = state.inventory.active_key(&state.inventory.own);
        if let Some(key) = active.filter(|_| active != state.active) {
            tracing::info!(%key, "encryption key selected");
        }
        let describe = |(key, peer)| {
            format!(
                "encryption key {key} is missing: copy it from node {peer} to encryption_key_file and send SIGHUP"
            )
        };
        let missing: Vec<String> = state.inventory.missing_keys().into_iter().map(describe).collect();
        for problem in missing.iter().filter(|problem| !state.missing.contains(problem)) {
            tracing::warn!(problem, "encryption keys differ between nodes");
        }
        (state.active, state.missing) = (active, missing);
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
    fn key_removed_too_early_is_missing_once_a_read_needs_it() {
        let both = [EncryptionKey([2; 32]), EncryptionKey([1; 32])];
        let sealed = Keyring::new(&both[1..]).seal("q", b"1").unwrap();
        let keyring = Keyring::new(&both[..1]);
        let peer = Keyring::new(&both).read().inventory.own.clone();
        keyring.update(|state| drop(state.inventory.peers.insert(2, peer)));
        assert!(keyring.problems(|| true).is_empty());
        assert!(keyring.open(&sealed).is_err());
        assert!(keyring.problems(|| true)[0].contains("copy it from node 2"));
        keyring.replace(&[]);
        assert_eq!(
            [false, true].map(|encrypted| keyring.problems(|| encrypted).len()),
            [0, 1]
        );
        keyring.replace(&both);
        assert!(keyring.problems(|| true).is_empty());
    }
}
