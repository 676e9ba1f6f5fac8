//! Nodes and standbys on simulated disks, in paused time.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use laneway_archive::restore::RestoreError;
use laneway_archive::standby::{Ended, Standby, Status};
use laneway_archive::{ArchiveSettings, Archiver, Chain, MemoryStore};
use laneway_core::ids::Offset;
use laneway_core::time::WallTime;
use laneway_node::follower::Target;
use laneway_node::test_util::{eventually, simulated, small};
use laneway_node::{Clock, FetchRead, FetchRequest, Node, PushItem, PushRequest};
use laneway_storage::vfs::SimVfs;
use laneway_wire::archive::PromoteRequest;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Enough to reach both partitions.
const LANES: usize = 8;

/// Runs one process. All its tasks end with it, as at a crash.
pub(super) fn process<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(Box::pin(work))
}

/// A node with two partitions on `disk`.
pub(super) fn target(disk: &SimVfs) -> Target {
    let mut target = Target::new(small(Path::new("/data")));
    target.config.partitions = 2;
    target.config.storage.wal_segment_bytes = 64 << 10;
    target.seams = simulated(disk, Instant::now());
    target
}

pub(super) fn chain(store: &MemoryStore) -> Chain {
    Chain::new(Arc::new(store.clone()), None)
}

pub(super) async fn serve(target: Target) -> Node {
    let started = Node::open(target.config, target.seams);
    started.await.unwrap().0
}

/// A node that archives.
pub(super) struct Source {
    pub(super) node: Node,
    pub(super) archiver: Archiver,
    pub(super) clock: Arc<dyn Clock>,
    chain: Chain,
}

impl Source {
    pub(super) async fn start(store: &MemoryStore, target: Target) -> Self {
        Self::start_with(store, target, async |_| {}, async |_| {}).await
    }

    /// Runs `before` ahead of the archiver, and `during` while the first base is taken.
    pub(super) async fn start_with(
        store: &MemoryStore,
        mut target: Target,
        before: impl AsyncFnOnce(&Node),
        during: impl AsyncFnOnce(&Node),
    ) -> Self {
        let mut settings = ArchiveSettings::new("file:///unused");
        settings.interval = INTERVAL;
        target.config.settings.archive_hold_bytes_max = Some(settings.hold_bytes_max);
        let (clock, chain) = (Arc::clone(&target.seams.clock), chain(store));
        let is_authenticated = target.config.settings.master_key.is_some();
        let node = serve(target).await;
        before(&node).await;
        let archiver = Archiver::start(node.clone(), chain.clone(), &settings, is_authenticated).await;
        during(&node).await;
        let source = Self {
            node,
            archiver,
            clock,
            chain,
        };
        source.archived().await;
        source
    }

    /// Pushes one message to every lane for each round. Returns the time of the first point that has them.
    pub(super) async fn push(&self, rounds: Range<u64>) -> WallTime {
        push(&self.node, "q", rounds).await;
        self.archived().await
    }

    pub(super) async fn archived(&self) -> WallTime {
        let now = WallTime(self.clock.wall_us());
        eventually(async || {
            self.chain
                .index()
                .await
                .unwrap()
                .newest()
                .filter(|newest| *newest > now)
        })
        .await
    }
}

/// Pushes one message to every lane of `queue` for each round.
pub(super) async fn push(node: &Node, queue: &str, rounds: Range<u64>) {
    for round in rounds {
        let item = |lane: usize| PushItem {
            queue: queue.into(),
            lane: lane.to_string().into(),
            transaction_id: round.to_string().into(),
            trace_id: None,
            producer: None,
            payload: format!("{round:<1000}").into(),
        };
        let request = PushRequest {
            request_id: None,
            items: (0..LANES).map(item).collect(),
        };
        node.push(request).await.unwrap();
    }
}

/// How many rounds the node holds. Every lane must have all of them, in order.
pub(super) async fn rounds_of(node: &Node) -> u64 {
    let read = |lane: usize| FetchRead {
        queue: "q".into(),
        lane: lane.to_string().into(),
        from: Offset(0),
        bytes_max: 1 << 20,
    };
    let request = FetchRequest {
        reads: (0..LANES).map(read).collect(),
        wait: Duration::ZERO,
        bytes_min: 0,
    };
    let lanes = node.fetch(request, std::future::pending()).await.unwrap();
    let rounds = lanes[0].tail.0;
    let expected: Vec<_> = (0..rounds).map(|round| format!("{round:<1000}")).collect();
    for lane in &lanes {
        assert_eq!(lane.tail.0, rounds, "the lanes are of different points");
        assert!(lane.messages.iter().map(|message| &message.payload).eq(&expected));
    }
    rounds
}

pub(super) type Running = JoinHandle<Result<Ended, RestoreError>>;

pub(super) async fn follow(store: &MemoryStore, target: Target) -> (Standby, Running) {
    let (standby, runner) = Standby::open(chain(store), target, INTERVAL)
        .await
        .unwrap()
        .unwrap();
    (standby, tokio::spawn(runner.run()))
}

pub(super) async fn applied(standby: &Standby, at: WallTime) -> Status {
    eventually(async || Some(standby.status()).filter(|status| status.applied_point >= Some(at))).await
}

/// Waits until the standby reports an error with this text.
pub(super) async fn fails_with(standby: &Standby, text: &str) -> Status {
    let matches = |status: &Status| {
        status
            .last_error
            .as_ref()
            .is_some_and(|error| error.contains(text))
    };
    eventually(async || Some(standby.status()).filter(matches)).await
}

pub(super) fn promotion(json: &str) -> PromoteRequest {
    serde_json::from_str(json).unwrap()
}
