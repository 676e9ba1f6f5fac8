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

impl Keyring {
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
            self.0.update(|state| drop(state.inventory.peers.remove(&self.1)));
        }
    }
}
