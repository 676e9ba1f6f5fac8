//! Copies cells between nodes: each sends its changes every few seconds and when it stops, and everything to
//! a peer that has restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use laneway_storage::codec;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::store::{Cell, Coverage, Gap, Key, Process, Store};
use crate::messages::Messages;
use crate::routing::join::join_all;
use crate::routing::{Router, Verb};

const INTERVAL: Duration = Duration::from_secs(5);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_BYTES: u64 = 1 << 20;

/// By then a new process has caught up with the catalog, and a change has reached every node.
const CATCH_UP_SECONDS: u64 = 60;

#[derive(Debug)]
pub(crate) struct Rollups {
    pub(crate) store: Mutex<Store>,
    cursors: Mutex<BTreeMap<u16, Cursor>>,
    /// Each running peer, and when it last sent its changes.
    senders: Mutex<BTreeMap<u16, (Process, WallTime)>>,
}

/// What a peer has received.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    process: Process,
    sequence: u64,
    /// Up to this sequence number, it also gets the cells of other nodes.
    all_until: u64,
}

/// The response is the receiver's [`Process`]. Needs feature level 8.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShareCells {
    from: Process,
    to: Process,
    sent: WallTime,
    cells: Vec<(Key, Cell)>,
    /// Set on the last page.
    coverage: Option<Coverage>,
    is_stopping: bool,
}

/// Asks a node for the cells of these queues that have changed since a time. Needs feature level 8.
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
            cursors: Mutex::default(),
            senders: Mutex::default(),
        }
    }

    /// Also moves the cursor past the page.
    fn next_page(&self, cursor: &mut Cursor, sent: WallTime, is_stopping: bool) -> ShareCells {
        let store = self.store.lock();
        let mut unsent = Vec::from_iter(store.cells.iter().filter(|(key, (sequence, _))| {
            let is_wanted = key.process.node == store.process.node || *sequence <= cursor.all_until;
            is_wanted && *sequence > cursor.sequence
        }));
        unsent.sort_by_key(|(_, (sequence, _))| *sequence);
        let (mut cells, mut bytes) = (Vec::new(), 0);
        for (key, (sequence, cell)) in &unsent {
            if bytes < PAGE_BYTES {
                bytes += cell.bytes();
                cursor.sequence = *sequence;
                cells.push((**key, cell.clone()));
            }
        }
        ShareCells {
            from: store.process,
            to: cursor.process,
            sent,
            coverage: (cells.len() == unsent.len()).then(|| store.coverage.clone()),
            cells,
            is_stopping,
        }
    }

    fn receive(&self, page: ShareCells) -> Process {
        let mut store = self.store.lock();
        for (key, cell) in page.cells {
            store.insert(key, cell);
        }
        let mut senders = self.senders.lock();
        if let Some((old, from)) = senders.insert(page.from.node, (page.from, page.sent))
            && old != page.from
        {
            let to = page.from.started;
            store.coverage.gaps.insert(Gap { from, to });
        }
        if let Some(coverage) = page.coverage.filter(|_| page.to == store.process) {
            store.coverage.since = store.coverage.since.min(coverage.since);
            store.coverage.gaps.extend(coverage.gaps);
            if page.is_stopping {
                senders.remove(&page.from.node);
            }
        }
        store.process
    }
}

impl Messages {
    pub(crate) fn shares_rollups(&self) -> bool {
        self.router.feature_level() >= FeatureLevel::RELEASE_0_8
    }

    pub(crate) async fn keep_rollups(self) {
        loop {
            sleep(INTERVAL).await;
            self.share_rollups(false).await;
            let (now, mut store) = (self.now(), self.rollups.store.lock());
            let is_new = now < store.process.started.plus_seconds(CATCH_UP_SECONDS);
            self.catalog(|catalog| store.expire(now, |queue| is_new || catalog.queue(queue).is_some()));
            if !self.shares_rollups() && self.router.peers.iter().any(|it| it.nodes().next().is_some()) {
                // Until then, a peer that restarts takes its counts with it.
                store.coverage.since = now;
            }
        }
    }

    pub(crate) fn share_rollups(&self, is_stopping: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.flush_counts();
            if self.shares_rollups() {
                // A node that stops no longer pings, so it cannot tell which peers respond.
                let peers = self.router.peers.iter().flat_map(|peers| peers.nodes());
                let peers = peers.filter(|peer| self.router.raft_id_of(*peer).is_some());
                let calls = Vec::from_iter(peers.map(|peer| self.share_with(peer, is_stopping)));
                // The next round sends the rest.
                drop(timeout(ROUND_TIMEOUT, join_all(calls)).await);
            }
        })
    }

    /// Fetches what the peers have not sent yet. Returns those that did not respond.
    pub(crate) async fn refresh_rollups(&self, queues: &[QueueId]) -> Vec<u16> {
        self.flush_counts();
        let recently = WallTime(self.now().0.saturating_sub(CATCH_UP_SECONDS * 1_000_000));
        let is_new = recently < self.rollups.store.lock().process.started;
        let request = ReadCells(queues.to_vec(), if is_new { WallTime(0) } else { recently });
        let (responses, missing) = self.ask_each_peer::<Vec<(Key, Cell)>>(request.to_call()).await;
        let mut store = self.rollups.store.lock();
        for (key, cell) in responses.into_iter().flatten() {
            store.insert(key, cell);
        }
        missing
    }

    /// The responses, and the peers that gave none.
    pub(crate) async fn ask_each_peer<T: DeserializeOwned>(&self, call: Vec<Bytes>) -> (Vec<T>, Vec<u16>) {
        let (responding, mut calls) = (self.router.responding_peers(), Vec::new());
        for peer in &responding {
            calls.push(self.call_peer(*peer, call.clone()));
        }
        let responses = join_all(calls).await;
        let mut missing = Vec::from_iter(self.router.peers.iter().flat_map(|peers| peers.nodes()));
        let mut decoded = Vec::new();
        for (response, peer) in responses.into_iter().zip(responding) {
            if let Some(response) = response.and_then(|bytes| codec::decode(&bytes).ok()) {
                missing.retain(|node| *node != peer);
                decoded.push(response);
            }
        }
        (decoded, missing)
    }

    pub(crate) async fn receive_cells(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let page = codec::decode(body).map_err(|error| error.to_string())?;
        Ok(vec![codec::encode(&self.rollups.receive(page)).into()])
    }

    pub(crate) async fn send_cells(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let ReadCells(queues, since) = codec::decode(body).map_err(|error| error.to_string())?;
        self.flush_counts();
        let store = self.rollups.store.lock();
        let cells = queues.iter().flat_map(|queue| store.of(*queue));
        let cells = Vec::from_iter(cells.filter(|(_, cell)| cell.changed >= since));
        Ok(vec![codec::encode(&cells).into()])
    }

    async fn share_with(&self, peer: u16, is_stopping: bool) -> Option<()> {
        let rollups = &self.rollups;
        loop {
            let mut cursor = rollups.cursors.lock().get(&peer).copied().unwrap_or_default();
            let page = rollups.next_page(&mut cursor, self.now(), is_stopping);
            let process = codec::decode(&self.call_peer(peer, page.to_call()).await?).ok()?;
            if process != page.to {
                cursor = Cursor {
                    process,
                    sequence: 0,
                    all_until: rollups.store.lock().sequence,
                };
            }
            rollups.cursors.lock().insert(peer, cursor);
            if process == page.to && page.coverage.is_some() {
                return Some(());
            }
        }
    }

    async fn call_peer(&self, peer: u16, call: Vec<Bytes>) -> Option<Bytes> {
        let peers = self.router.peers.as_ref()?;
        peers.call(peer, PEER_TIMEOUT, call).await.ok()
    }
}
