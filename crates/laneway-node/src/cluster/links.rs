//! Detects a broken link: a peer that is silent here while a third node hears it.
//!
//! Leaders call each other directly. So both ends of such a link report [`Health::CutOff`] and give their
//! groups to nodes that reach everyone.
//!
//! [`Health::CutOff`]: crate::routing::liveness::Health::CutOff

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::ping::PING_INTERVAL;
use crate::routing::liveness::SILENT_AFTER;
use crate::routing::{AtNode, Connection};

/// A link counts as broken for this long after a witness confirmed it, so that one missed response does not
/// bring the leaders back.
const CONFIRMED_FOR: Duration = Duration::from_secs(5);

/// A witness vouches only for a peer that has responded within this time. It is well below [`SILENT_AFTER`],
/// so no witness still hears a dead node once another node finds it silent.
const HEARD_WITHIN: Duration = PING_INTERVAL.saturating_mul(3);

/// When a witness last heard each peer that is silent here.
#[derive(Debug, Default)]
pub(super) struct BrokenLinks(Mutex<BTreeMap<u16, Instant>>);

impl Cluster {
    pub(super) fn has_broken_link(&self) -> bool {
        let mut links = self.broken_links.0.lock();
        links.retain(|peer, at| at.elapsed() < CONFIRMED_FOR && !self.router.liveness.answers(*peer));
        !links.is_empty()
    }

    /// Runs until the task is aborted. It makes one call in each round, and none while all peers respond.
    pub(super) async fn watch_links(&self) {
        let router = &self.router;
        let mut last_witness = None;
        loop {
            sleep(PING_INTERVAL).await;
            let mut silent = router.silent_members();
            silent.retain(|peer| !router.liveness.answers(*peer));
            if silent.is_empty() {
                continue;
            }
            let any_peer = || router.responding_peers().choose(&mut rand::rng()).copied();
            let Some(witness) = last_witness.take().or_else(any_peer) else {
                continue;
            };
            let heard = router.ask_node(witness, SILENT_AFTER, &FindHeard(silent)).await;
            for peer in heard.unwrap_or_default() {
                last_witness = Some(witness);
                if self.broken_links.0.lock().insert(peer, Instant::now()).is_none() {
                    tracing::warn!(
                        node = peer,
                        witness,
                        "the link to a running node is broken, so this node gives up its leaders"
                    );
                }
            }
        }
    }
}

/// Asks a witness which of these nodes it hears.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindHeard(Vec<u16>);

impl AtNode for FindHeard {
    const CONNECTION: Connection = Connection::Control;
    type Host = Cluster;
    type Answer = Vec<u16>;

    async fn run(self, cluster: &Cluster, from: u16) -> Result<Vec<u16>, String> {
        // A node that has just started or returned may not have reached all its peers yet.
        let is_heard = |node| cluster.router.liveness.is_steady(node, HEARD_WITHIN);
        let Self(mut nodes) = self;
        nodes.retain(|node| is_heard(from) && is_heard(*node));
        Ok(nodes)
    }
}
