//! Tells dispatchers of a message that outranks what they know, so that their next receive surveys again.
//!
//! It is only a hint. A dispatcher that misses it finds the message once its survey has expired.

use std::collections::BTreeMap;

use bytes::Bytes;
use laneway_core::ids::QueueId;
use laneway_storage::codec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::SURVEY_AGE_MAX;
use super::survey::NODE_TIMEOUT;
use crate::messages::Messages;
use crate::routing::Verb;

/// The peers that have surveyed this node for one queue: when, and the highest priority that each knows of.
#[derive(Debug, Default)]
pub(super) struct Listeners(Mutex<BTreeMap<u16, (Instant, u8)>>);

impl Listeners {
    pub(super) fn add(&self, peer: u16, priority: u8) {
        self.0.lock().insert(peer, (Instant::now(), priority));
    }

    /// The peers to tell of `priority`. Each is told once for each survey.
    fn outranked_by(&self, priority: u8) -> Vec<u16> {
        let mut peers = Vec::new();
        for (peer, (surveyed, known)) in self.0.lock().iter_mut() {
            if *known < priority && surveyed.elapsed() <= SURVEY_AGE_MAX {
                *known = priority;
                peers.push(*peer);
            }
        }
        peers
    }
}

/// A message of this priority was stored. Only a survey at feature level 6 asks for this.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UrgentSent(QueueId, u8);

impl Messages {
    /// Lets the next receive at any node find a message of `priority` that this node has just stored.
    pub(in crate::messages) fn notice_sent(&self, queue: QueueId, priority: u8) {
        let Some(dispatcher) = self.dispatchers.0.lock().get(&queue).cloned() else {
            return;
        };
        if let Some(ledger) = dispatcher.ledger().as_mut() {
            ledger.notice_sent(priority);
        }
        let Some(peers) = &self.router.peers else { return };
        for peer in dispatcher.listeners.outranked_by(priority) {
            let body = UrgentSent(queue, priority).to_call();
            let peers = peers.clone();
            tokio::spawn(async move { peers.call_small(peer, NODE_TIMEOUT, body).await });
        }
    }

    pub(crate) async fn serve_urgent_sent(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let UrgentSent(queue, priority) = codec::decode(body).map_err(|error| error.to_string())?;
        if let Some(ledger) = self.dispatcher(queue).ledger().as_mut() {
            ledger.notice_sent(priority);
        }
        Ok(Vec::new())
    }
}
