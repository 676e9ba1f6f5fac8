//! Keeps the [`super::inventory`] current by exchanging key ids with every peer.

use std::time::Duration;

use laneway_raft::Peers;
use tokio::time::timeout;

use super::{KeyId, KeyIds, Keyring};
use crate::routing::{AtNode, Connection, Router, unit_body};

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a node for the ids of all its master keys.
#[derive(Debug)]
pub(crate) struct ListMasterKeys;
unit_body!(ListMasterKeys);

impl Keyring {
    pub(crate) async fn exchange_with(&self, router: &Router, peers: Peers, peer: u16) {
        let _forget = ForgetPeer(self, peer);
        let Some(mut connection) = peers.view(peer) else {
            return;
        };
        loop {
            if self.master_keys.len() > 1 {
                self.fetch_master_key_ids(router, peer).await;
            }
            let (own, in_use) = {
                let inventory = &self.read().inventory;
                (
                    inventory.own.clone(),
                    inventory.count(|ids| *ids != KeyIds::default()) > 0,
                )
            };
            let mut delay = EXCHANGE_INTERVAL;
            // A cluster without keys needs no such traffic.
            if in_use {
                match router.ask_node(peer, CALL_TIMEOUT, &own).await {
                    Ok(ids) => self.record_peer(peer, ids),
                    Err(_) => delay = RETRY_DELAY,
                }
            }
            if let Ok(Err(_closed)) = timeout(delay, connection.changed()).await {
                return;
            }
        }
    }

    async fn fetch_master_key_ids(&self, router: &Router, peer: u16) {
        if let Ok(ids) = router.ask_node(peer, CALL_TIMEOUT, &ListMasterKeys).await {
            self.update(|state| drop(state.inventory.peer_masters.insert(peer, ids)));
        }
    }

    fn record_peer(&self, peer: u16, ids: KeyIds) {
        self.update(|state| drop(state.inventory.peers.insert(peer, ids)));
    }
}

/// Takes a removed node out of the inventory, where it would block key rotation.
struct ForgetPeer<'a>(&'a Keyring, u16);

impl Drop for ForgetPeer<'_> {
    fn drop(&mut self) {
        // After a panic the peer is still a member, and must go on blocking a key that it lacks.
        if !std::thread::panicking() {
            self.0.update(|state| {
                state.inventory.peers.remove(&self.1);
                state.inventory.peer_masters.remove(&self.1);
            });
        }
    }
}

impl AtNode for ListMasterKeys {
    const CONNECTION: Connection = Connection::Control;
    type Host = Keyring;
    type Answer = Vec<KeyId>;

    async fn run(self, keyring: &Keyring, _: u16) -> Result<Vec<KeyId>, String> {
        Ok(keyring.read().inventory.own_masters.clone())
    }
}

impl AtNode for KeyIds {
    const CONNECTION: Connection = Connection::Control;
    type Host = Keyring;
    type Answer = KeyIds;

    /// Takes a peer's key ids and responds with this node's.
    async fn run(self, keyring: &Keyring, from: u16) -> Result<KeyIds, String> {
        keyring.record_peer(from, self);
        Ok(keyring.read().inventory.own.clone())
    }
}
