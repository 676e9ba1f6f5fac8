//! Keeps the [`super::inventory`] current by exchanging key ids with every peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_raft::Peers;
use laneway_storage::codec;
use tokio::time::timeout;

use super::{KeyIds, Keyring};
use crate::routing::Verb;

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a node for the ids of all its master keys. A node before 0.7 has only one, and rejects the call.
pub(crate) struct ListMasterKeys;

impl Keyring {
    pub(crate) async fn send_master_key_ids(&self, _peer: u16, _body: &[u8]) -> Result<Vec<Bytes>, String> {
        Ok(vec![codec::encode(&self.read().inventory.own_masters).into()])
    }

    /// Takes a peer's key ids and responds with this node's.
    pub(crate) async fn exchange(&self, peer: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        self.record_peer(peer, codec::decode(body).map_err(|error| error.to_string())?);
        Ok(vec![codec::encode(&self.read().inventory.own).into()])
    }

    pub(crate) async fn exchange_with(self: Arc<Self>, peers: Peers, peer: u16) {
        let _forget = ForgetPeer(&self, peer);
        let Some(mut connection) = peers.view(peer) else {
            return;
        };
        loop {
            if self.master_keys.len() > 1 {
                self.fetch_master_key_ids(&peers, peer).await;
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
                let request = vec![Bytes::from_static(&[KeyIds::NUMBER]), codec::encode(&own).into()];
                let response = peers.call_small(peer, CALL_TIMEOUT, request).await;
                match response.ok().and_then(|body| codec::decode(&body).ok()) {
                    Some(ids) => self.record_peer(peer, ids),
                    None => delay = RETRY_DELAY,
                }
            }
            if let Ok(Err(_closed)) = timeout(delay, connection.changed()).await {
                return;
            }
        }
    }

    async fn fetch_master_key_ids(&self, peers: &Peers, peer: u16) {
        let request = vec![Bytes::from_static(&[ListMasterKeys::NUMBER])];
        let response = peers.call_small(peer, CALL_TIMEOUT, request).await;
        if let Some(ids) = response.ok().and_then(|body| codec::decode(&body).ok()) {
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
