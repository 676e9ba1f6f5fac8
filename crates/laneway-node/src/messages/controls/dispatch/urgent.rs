//! Tells dispatchers of a message that outranks what they know, so that their next receive surveys again.
//!
//! It is only a hint. A dispatcher that misses it finds the message once its survey has expired.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::QueueId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::SURVEY_AGE_MAX;
use super::survey::NODE_TIMEOUT;
use crate::messages::Messages;
use crate::routing::{AtNode, Connection, Done};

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

/// A message of this priority was stored. A survey asks for this notice.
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
        for peer in dispatcher.listeners.outranked_by(priority) {
            let (router, request) = (Arc::clone(&self.router), UrgentSent(queue, priority));
            tokio::spawn(async move { router.ask_node(peer, NODE_TIMEOUT, &request).await });
        }
    }
}

impl AtNode for UrgentSent {
    const CONNECTION: Connection = Connection::Control;
    type Host = Messages;
    type Answer = Done;

    async fn run(self, messages: &Messages, _: u16) -> Result<Done, String> {
        let Self(queue, priority) = self;
        if let Some(ledger) = messages.dispatcher(queue).ledger().as_mut() {
            ledger.notice_sent(priority);
        }
        Ok(Done)
    }
}
