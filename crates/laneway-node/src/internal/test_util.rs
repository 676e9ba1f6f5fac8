//! Nodes and clusters inside a test's process, for the tests of this crate and of the crates above it.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use crate::{Node, NodeOptions, PeerNetOptions};

/// Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(90);

/// A cluster's test mostly waits, so two run at a time. Many would starve each other, and elections would
/// time out.
static TURNS: Semaphore = Semaphore::const_new(2);

/// Options for a node that needs little disk space.
pub fn options(dir: &Path) -> NodeOptions {
    let mut options = NodeOptions::new(dir.to_owned());
    options.storage.wal_segment_bytes = 1 << 20;
    options.limits.disk_free_bytes_min = 0;
    options
}

/// [`options`] with one partition.
pub fn one_partition(dir: &Path) -> NodeOptions {
    NodeOptions {
        partitions: 1,
        ..options(dir)
    }
}

/// [`options`] with frequent checkpoints and a short log, so that a few megabytes reach the backlog files.
pub fn small(dir: &Path) -> NodeOptions {
    let mut options = options(dir);
    options.storage.checkpoint_ms_max = 200;
    options.storage.wal_segments_max = 3;
    options
}

/// Polls until `check` returns a value.
pub async fn eventually<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "the condition never held");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Splits partitions until there are `target` of them.
pub async fn grow(node: &Node, target: u16) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        match node.growth().grow(target, false).await {
            Ok(status) if status.partitions == target => return,
            status => assert!(Instant::now() < deadline, "{status:?}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Loopback ports that are free now, and that this process has not used before. They are below the ephemeral
/// range, so that no other socket takes one while its node is down.
pub fn free_ports(count: usize) -> Vec<u16> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Keeps concurrent processes apart.
    let start = std::process::id() % 20_000 * 499;
    let next = || 10_000 + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000;
    std::iter::repeat_with(|| u16::try_from(next()).expect("below 30,000"))
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .take(count)
        .collect()
}

/// Nodes that talk over loopback. Methods take a node's index, which is its number minus one.
#[derive(Debug)]
pub struct Cluster {
    _turn: SemaphorePermit<'static>,
    /// `None` for a node that is stopped.
    pub nodes: Vec<Option<Node>>,
    pub dirs: Vec<TempDir>,
    pub addresses: BTreeMap<u16, String>,
    tune: fn(&mut NodeOptions),
}

impl Cluster {
    /// Starts the nodes and waits until they are ready. `tune` edits each node's options.
    pub async fn start_of(nodes: usize, tune: fn(&mut NodeOptions)) -> Self {
        let mut cluster = Self::unstarted(nodes, tune).await;
        for at in 0..nodes {
            cluster.start_node(at).await;
        }
        cluster.ready().await;
        cluster
    }

    /// Only creates the directories and picks the addresses.
    pub async fn unstarted(nodes: usize, tune: fn(&mut NodeOptions)) -> Self {
        let address = |port| format!("127.0.0.1:{port}");
        Self {
            _turn: TURNS.acquire().await.expect("it is never closed"),
            nodes: vec![None; nodes],
            dirs: (0..nodes).map(|_| TempDir::new().expect("a folder")).collect(),
            addresses: (1..).zip(free_ports(nodes).into_iter().map(address)).collect(),
            tune,
        }
    }

    pub fn options(&self, at: usize) -> NodeOptions {
        let mut options = small(self.dir(at));
        options.node = u16::try_from(at + 1).expect("few nodes");
        options.partitions = 4;
        // Other tests and builds share the machine.
        options.raft.heartbeat_ms = 100;
        options.raft.election_ms_min = 600;
        options.raft.election_ms_max = 1_200;
        options.peers = Some(PeerNetOptions {
            listen: self.addresses[&options.node].clone(),
            addresses: self.addresses.clone(),
            fingerprint: 1,
            takeover_ms: 500,
        });
        (self.tune)(&mut options);
        options
    }

    pub fn dir(&self, at: usize) -> &Path {
        self.dirs[at].path()
    }

    pub fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("it runs")
    }

    pub async fn start_node(&mut self, at: usize) {
        let (node, _) = Node::start(self.options(at)).await.expect("the node starts");
        self.nodes[at] = Some(node);
    }

    pub async fn stop_node(&mut self, at: usize) {
        self.nodes[at].take().expect("it runs").shutdown().await;
    }

    /// Waits until all running nodes are ready.
    pub async fn ready(&self) {
        let deadline = Instant::now() + DEADLINE;
        for node in self.nodes.iter().flatten() {
            while !node.readiness().ready {
                if Instant::now() >= deadline {
                    let statuses = join_all(self.nodes.iter().flatten().map(Node::status)).await;
                    panic!("{:?} {statuses:#?}", node.readiness());
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
    }

    pub async fn stop(mut self) {
        for node in self.nodes.iter_mut().filter_map(Option::take) {
            node.shutdown().await;
        }
    }
}
