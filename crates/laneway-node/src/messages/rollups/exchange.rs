//! Copies cells between nodes: each sends its changes within a few seconds and when it stops, and everything
//! to a peer that has restarted. Idle nodes make no calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use laneway_replica::clock::Clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::store::{Cell, Coverage, Gap, Key, Process, Store};
use crate::messages::Messages;
use crate::routing::join::join_all;
use crate::routing::{AtNode, Router};

const INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_BYTES: u64 = 1 << 20;

/// By then a new process has all cells, and a change has reached every node.
const CATCH_UP_SECONDS: u64 = 60;

/// A crash loses one interval's counts, and may go unnoticed for another.
const LOST_US: u64 = 2 * INTERVAL.as_secs() * 1_000_000;

#[derive(Debug)]
pub(crate) struct Rollups {
    pub(crate) store: Mutex<Store>,
    /// Locked after `store`.
    peers: Mutex<BTreeMap<u16, Peer>>,
}

#[derive(Debug, Default)]
struct Peer {
    process: Option<Process>,
    /// When that process was last known to run. `None` once it has sent its last counts.
    seen: Option<WallTime>,
    unsent: BTreeSet<Key>,
    /// It has received everything, and has been connected since.
    is_current: bool,
}

/// The response is the receiver's [`Process`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShareCells {
    from: Process,
    to: Option<Process>,
    cells: Vec<(Key, Cell)>,
    /// Set on the last page.
    coverage: Option<Coverage>,
    is_stopping: bool,
}

/// Asks a node for the cells of these queues that have changed since a time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadCells(Vec<QueueId>, WallTime);

impl Rollups {
    pub(crate) fn new(router: &Router) -> Self {
        let process = Process {
            node: router.local.identity().node,
            started: WallTime(router.replicas.clock.wall_us()),
        };
        Self {
            store: Mutex::new(Store::new(process, router.replicas.memory())),
            peers: Mutex::default(),
        }
    }

    /// Queues this node's changes for every peer. Returns the connected ones that need a call.
    fn due_peers(&self, router: &Router, now: WallTime, is_stopping: bool) -> Vec<u16> {
        let changed = std::mem::take(&mut self.store.lock().changed);
        let (mut peers, mut due) = (self.peers.lock(), Vec::new());
        let nodes = Vec::from_iter(router.peers.iter().flat_map(|peers| peers.nodes()));
        peers.retain(|node, _| nodes.contains(node));
        for node in nodes {
            // A node that stops no longer pings, so it cannot tell which peers respond.
            let is_connected = router.raft_id_of(node).is_some();
            let peer = peers.entry(node).or_default();
            peer.unsent.extend(&changed);
            peer.is_current &= is_connected && changed.is_empty() && !is_stopping;
            if peer.is_current {
                peer.seen = peer.seen.and(Some(now));
            } else if is_connected {
                due.push(node);
            }
        }
        due
    }

    fn next_page(&self, node: u16, is_stopping: bool) -> Option<ShareCells> {
        let (store, peers) = (self.store.lock(), self.peers.lock());
        let peer = peers.get(&node)?;
        let (mut cells, mut bytes) = (Vec::new(), 0);
        let mut unsent = peer
            .unsent
            .iter()
            .filter_map(|key| store.cells.get_key_value(key));
        while bytes < PAGE_BYTES
            && let Some((key, cell)) = unsent.next()
        {
            bytes += cell.bytes();
            cells.push((*key, cell.clone()));
        }
        Some(ShareCells {
            from: store.process,
            to: peer.process,
            cells,
            coverage: unsent.next().is_none().then(|| store.coverage.clone()),
            is_stopping,
        })
    }

    /// Notes that `process` has received the page. Returns whether it now has everything.
    fn delivered(&self, page: &ShareCells, process: Process, now: WallTime) -> bool {
        let (mut store, mut peers) = (self.store.lock(), self.peers.lock());
        let peer = peers.entry(process.node).or_default();
        peer.meet(process, &mut store, now);
        for (key, _) in &page.cells {
            peer.unsent.remove(key);
        }
        peer.is_current = page.to == Some(process) && page.coverage.is_some();
        peer.is_current
    }

    fn receive(&self, page: ShareCells, now: WallTime) -> Process {
        let (mut store, mut peers) = (self.store.lock(), self.peers.lock());
        let peer = peers.entry(page.from.node).or_default();
        peer.meet(page.from, &mut store, now);
        for (key, cell) in page.cells {
            store.insert(key, cell);
        }
        if let Some(coverage) = page.coverage.filter(|_| page.to == Some(store.process)) {
            store.coverage.since = store.coverage.since.min(coverage.since);
            store.coverage.gaps.extend(coverage.gaps);
            peer.seen.take_if(|_| page.is_stopping);
        }
        store.process
    }
}

impl Peer {
    /// A new process needs every cell, and leaves a gap if the one before it did not send its last counts.
    fn meet(&mut self, process: Process, store: &mut Store, now: WallTime) {
        if self.process == Some(process) {
            self.seen = self.seen.and(Some(now));
            return;
        }
        if let Some(seen) = self.seen {
            let to = process.started;
            let from = WallTime(seen.min(to).0.saturating_sub(LOST_US));
            store.coverage.gaps.insert(Gap { from, to });
        }
        *self = Self {
            process: Some(process),
            seen: Some(now),
            unsent: store.cells.keys().copied().collect(),
            is_current: false,
        };
    }
}

impl Messages {
    pub(crate) async fn keep_rollups(self) {
        let mut expired = Instant::now();
        loop {
            sleep(INTERVAL).await;
            self.share_rollups(false).await;
            if expired.elapsed() >= EXPIRY_INTERVAL {
                expired = Instant::now();
                self.expire_rollups();
            }
        }
    }

    pub(crate) fn share_rollups(&self, is_stopping: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.flush_counts();
            let due = self.rollups.due_peers(&self.router, self.now(), is_stopping);
            let calls = Vec::from_iter(due.into_iter().map(|peer| self.share_with(peer, is_stopping)));
            // The next round sends the rest.
            drop(timeout(ROUND_TIMEOUT, join_all(calls)).await);
        })
    }

    /// It first runs after [`EXPIRY_INTERVAL`], when the catalog knows the queues of the peers' cells.
    fn expire_rollups(&self) {
        let (now, mut store) = (self.now(), self.rollups.store.lock());
        self.catalog(|catalog| store.expire(now, |queue| catalog.queue(queue).is_some()));
        for peer in self.rollups.peers.lock().values_mut() {
            peer.unsent.retain(|key| store.cells.contains_key(key));
        }
    }

    /// Fetches what the peers have not sent yet. Returns those that did not respond.
    pub(crate) async fn refresh_rollups(&self, queues: &[QueueId]) -> Vec<u16> {
        self.flush_counts();
        let recently = WallTime(self.now().0.saturating_sub(CATCH_UP_SECONDS * 1_000_000));
        let is_new = recently < self.rollups.store.lock().process.started;
        let request = ReadCells(queues.to_vec(), if is_new { WallTime(0) } else { recently });
        let peers = self.router.responding_peers();
        let responses = self.router.ask_nodes(peers, PEER_TIMEOUT, &request).await;
        let missing = responses.missing(self.router.all_peers());
        let mut store = self.rollups.store.lock();
        for (key, cell) in responses.received().flatten() {
            store.insert(key, cell);
        }
        missing
    }

    async fn share_with(&self, peer: u16, is_stopping: bool) -> Option<()> {
        loop {
            let page = self.rollups.next_page(peer, is_stopping)?;
            let process = self.router.ask_node(peer, PEER_TIMEOUT, &page).await.ok()?;
            if self.rollups.delivered(&page, process, self.now()) {
                return Some(());
            }
        }
    }
}

impl AtNode for ShareCells {
    type Host = Messages;
    type Answer = Process;

    async fn run(self, messages: &Messages, _: u16) -> Result<Process, String> {
        Ok(messages.rollups.receive(self, messages.now()))
    }
}

impl AtNode for ReadCells {
    type Host = Messages;
    type Answer = Vec<(Key, Cell)>;

    async fn run(self, messages: &Messages, _: u16) -> Result<Self::Answer, String> {
        let Self(queues, since) = self;
        messages.flush_counts();
        let store = messages.rollups.store.lock();
        let cells = queues.iter().flat_map(|queue| store.of(*queue));
        let changed = cells.filter(|(_, cell)| cell.changed >= since);
        Ok(changed.map(|(key, cell)| (*key, cell.clone())).collect())
    }
}
