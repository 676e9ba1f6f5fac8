//! One machine: its disk and clocks outlive the processes that run on it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use laneway_archive::{ArchiveSettings, Archiver, Chain};
use laneway_core::ids::PartitionId;
use laneway_node::memory::MemoryKind;
use laneway_node::{
    FeatureLevel, Node, NodeConfig, NodeSettings, OpenWal, PeerNetOptions, Seams, WalDriver, read_journal,
};
use laneway_storage::rows::{RowStore, VfsRowStore};
use laneway_storage::vfs::SimVfs;
use laneway_storage::wal::{Wal, WalOpenError, WalRecovery};
use laneway_topics::{self as topics, Dispatcher, Topics};
use laneway_webhook::{self as webhooks, AddressPolicy, Outbound};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Notify, mpsc};

use super::clock::{SimClock, WallSkew};
use super::net::{PEER_PORT, SimTransport, Streams, host_name};
use super::pipeline::Pipelines;
use super::steps::Steps;
use crate::oracle::journal::Journals;

/// Bytes of one log segment: small, so that it is rolled, recycled and compacted all the time.
const WAL_SEGMENT_BYTES: u64 = 128 * 1024;

/// Segments kept before what lives in the oldest is moved elsewhere.
const WAL_SEGMENTS_MAX: u32 = 6;

/// Most bytes of log that a node needs once nothing goes on. A segment with one large message is longer than
/// others.
pub(super) const WAL_BYTES_MAX: u64 = 2 * WAL_SEGMENT_BYTES * (WAL_SEGMENTS_MAX as u64 + 1);

/// No run grows beyond this.
const PARTITIONS_MAX: u16 = 32;

/// The smallest total that a node file accepts.
const SMALL_MEMORY_BYTES: u64 = 4 << 20;

/// What a small memory leaves for stored state. The rest counts as taken, so that few messages fill it.
const SMALL_STORED_BYTES: u64 = 384 << 10;

const DATA_DIR: &str = "/data";

/// Between two looks at whether the node has failed.
const FAILURE_LOOK_EVERY: Duration = Duration::from_millis(50);

/// Something to be done by a node, in its own runtime.
pub(super) type Job = Box<dyn FnOnce(Node) -> LocalBoxFuture<'static, ()>>;

tokio::task_local! {
    /// The topics of the node that runs a [`Job`], if it has them.
    pub(super) static TOPICS: Option<Topics>;
}

/// What a machine's process is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Process {
    /// None runs.
    Down,
    /// Opening its data.
    Starting,
    /// Serving.
    Up,
    /// It cannot go on, and would have ended itself.
    Ended(String),
}

/// Where a machine's node archives.
#[derive(Clone, Debug)]
pub(super) struct Archive {
    pub(super) chain: Chain,
    pub(super) settings: ArchiveSettings,
}

/// A machine. Everything here survives a crash of its process.
pub(super) struct Machine {
    pub(super) node: u16,
    pub(super) vfs: SimVfs,
    /// Where the journals are: they are to judge what happens to the disk.
    journals: SimVfs,
    pub(super) skew: Arc<WallSkew>,
    pub(super) drift_ppm: Cell<i64>,
    spills: Cell<bool>,
    /// The `feature_level_max` of its next process.
    pub(super) level_max: Cell<FeatureLevel>,
    pub(super) has_topics: Cell<bool>,
    pub(super) has_small_memory: Cell<bool>,
    pub(super) archive: RefCell<Option<Archive>>,
    pub(super) disk: Arc<DiskPace>,
    pub(super) pipelines: Arc<Pipelines>,
    pub(super) process: RefCell<Process>,
    /// Its peer port, which differs from the other nodes' files once the machine was replaced.
    pub(super) port: Cell<u16>,
    /// The machine stays down while a clone of this exists.
    hold: Rc<()>,
    jobs: RefCell<Option<mpsc::UnboundedSender<Job>>>,
    nodes: u16,
    pub(super) partitions: u16,
    pub(super) streams: Streams,
    steps: Steps,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("node", &self.node)
            .field("process", &self.process)
            .finish_non_exhaustive()
    }
}

impl Machine {
    pub(super) fn new(
        node: u16,
        nodes: u16,
        partitions: u16,
        seed: u64,
        streams: Streams,
        steps: Steps,
    ) -> Rc<Self> {
        let vfs = SimVfs::new();
        let seed = seed.wrapping_mul(1_000_003).wrapping_add(u64::from(node));
        vfs.seed_nonces(seed);
        Rc::new(Self {
            node,
            vfs,
            journals: SimVfs::new(),
            skew: Arc::default(),
            drift_ppm: Cell::new(0),
            spills: Cell::new(false),
            level_max: Cell::new(FeatureLevel::LATEST),
            has_topics: Cell::new(false),
            has_small_memory: Cell::new(false),
            archive: RefCell::new(None),
            disk: Arc::new(DiskPace::new(seed)),
            pipelines: Arc::new(Pipelines::new(seed)),
            process: RefCell::new(Process::Down),
            port: Cell::new(PEER_PORT),
            hold: Rc::default(),
            jobs: RefCell::new(None),
            nodes,
            partitions,
            streams,
            steps,
        })
    }

    /// Keeps nearly all payload locations in the row store, reads every payload from disk, and needs
    /// snapshots sooner.
    pub(super) fn spill_locations(&self) {
        self.spills.set(true);
        self.pipelines.delay_exports();
    }

    /// Gives the node something to do; false if none is up.
    pub(super) fn ask(&self, job: Job) -> bool {
        self.jobs
            .borrow()
            .as_ref()
            .is_some_and(|jobs| jobs.send(job).is_ok())
    }

    pub(super) fn is_up(&self) -> bool {
        *self.process.borrow() == Process::Up
    }

    /// Has the machine taken down, and kept down until the result is dropped.
    pub(super) fn hold_down(&self) -> Rc<()> {
        Rc::clone(&self.hold)
    }

    pub(super) fn is_held_down(&self) -> bool {
        Rc::strong_count(&self.hold) > 1
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", host_name(self.node), self.port.get())
    }

    /// Why its process ended by itself, if it did.
    pub(super) fn ended(&self) -> Option<String> {
        match &*self.process.borrow() {
            Process::Ended(why) => Some(why.clone()),
            Process::Down | Process::Starting | Process::Up => None,
        }
    }

    /// No process runs any more.
    pub(super) fn went_down(&self) {
        *self.process.borrow_mut() = Process::Down;
        self.jobs.borrow_mut().take();
    }

    /// Adds what its replicas applied, over all its processes.
    pub(super) fn read_journals(&self, into: &mut Journals) -> Result<(), String> {
        let source = host_name(self.node);
        for partition in 0..PARTITIONS_MAX {
            let vfs = Arc::new(self.journals.clone());
            let journal = read_journal(vfs, Path::new(DATA_DIR), PartitionId(partition));
            let journal = journal.map_err(|error| format!("journal of {source}: {error}"))?;
            for record in journal.records(0) {
                let record = record.map_err(|error| format!("journal of {source}: {error}"))?;
                into.add(&source, record);
            }
        }
        Ok(())
    }

    /// The program of the machine.
    pub(super) async fn run(self: Rc<Self>) -> turmoil::Result {
        self.steps.runs_here(self.node, &self.vfs);
        *self.process.borrow_mut() = Process::Starting;
        match Box::pin(Node::open(
            NodeConfig {
                settings: self.settings(),
                ..self.options()
            },
            self.seams(),
        ))
        .await
        {
            Ok((node, recovered)) => {
                tracing::info!(?recovered, "node is up");
                let memory = node.memory();
                let _taken = self.has_small_memory.get().then(|| {
                    memory.charge(MemoryKind::Topics, memory.stored_bytes_max() - SMALL_STORED_BYTES)
                });
                let archive = self.archive.borrow().clone();
                let _archiver = match archive {
                    Some(Archive { chain, settings }) => {
                        Some(Box::pin(Archiver::start(node.clone(), chain, &settings, false)).await)
                    }
                    None => None,
                };
                let (jobs, asked) = mpsc::unbounded_channel();
                *self.jobs.borrow_mut() = Some(jobs);
                *self.process.borrow_mut() = Process::Up;
                let topics = self.has_topics.get().then(|| topics_of(&node));
                let failure = serve(node, topics, asked).await;
                tracing::info!(failure, "node ends itself");
                *self.process.borrow_mut() = Process::Ended(failure);
            }
            Err(error) => {
                tracing::info!(%error, "node does not start");
                *self.process.borrow_mut() = Process::Ended(error.to_string());
            }
        }
        self.jobs.borrow_mut().take();
        // The machine is started again from outside.
        std::future::pending().await
    }

    pub(super) fn options(&self) -> NodeConfig {
        let mut options = NodeConfig::new(DATA_DIR.into());
        let address = |node: u16| (node, format!("{}:{PEER_PORT}", host_name(node)));
        let mut addresses: BTreeMap<u16, String> = (1..=self.nodes).map(address).collect();
        addresses.insert(self.node, self.address());
        options.node = self.node;
        options.cluster = "sim".to_owned();
        options.partitions = self.partitions;
        options.peers = Some(PeerNetOptions {
            addresses,
            listen: format!("0.0.0.0:{}", self.port.get()),
            fingerprint: 1,
            takeover_ms: 1_000,
        });
        options.storage.wal_segment_bytes = WAL_SEGMENT_BYTES;
        options.storage.wal_segments_max = WAL_SEGMENTS_MAX;
        options.storage.tail_cache_bytes = 64 * 1024;
        options.storage.checkpoint_ms_max = 1_000;
        options.storage.runs_in_memory_max = 64;
        if self.spills.get() {
            options.storage.runs_in_memory_max = 2;
            options.storage.tail_cache_bytes = 0;
            options.storage.wal_segments_max = 2;
        }
        options.storage.debug_journal_bytes_max = u64::MAX;
        options.limits.disk_free_bytes_min = 2 * WAL_SEGMENT_BYTES;
        options.limits.outcome_wait_ms = 5_000;
        options
    }

    fn settings(&self) -> NodeSettings {
        let mut settings = NodeSettings::default();
        settings.feature_level_max = self.level_max.get();
        settings.entries_in_flight_max = self.pipelines.depth();
        settings.pipeline_faults = Some(self.pipelines.clone());
        if self.has_small_memory.get() {
            settings.memory_bytes_max = SMALL_MEMORY_BYTES;
        }
        let archive = self.archive.borrow();
        settings.archive_hold_bytes_max = archive.as_ref().map(|archive| archive.settings.hold_bytes_max);
        settings
    }

    pub(super) fn seams(&self) -> Seams {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let vfs = Arc::new(self.vfs.clone());
        let rows_vfs = Arc::clone(&vfs);
        Seams {
            vfs,
            journals: Arc::new(self.journals.clone()),
            rows: Arc::new(move |dir| {
                let store = VfsRowStore::open(rows_vfs.clone(), dir)?;
                Ok(Arc::new(store) as Arc<dyn RowStore>)
            }),
            clock: Arc::new(SimClock::new(
                elapsed,
                self.drift_ppm.get(),
                Arc::clone(&self.skew),
            )),
            transport: Arc::new(SimTransport {
                node: self.node,
                streams: self.streams.clone(),
            }),
            wal_driver: Some(Arc::new(PacedWal(Arc::clone(&self.disk)))),
        }
    }
}

/// Only queues subscribe in a simulation, so the HTTP client is never built.
fn topics_of(node: &Node) -> Topics {
    let webhooks = webhooks::Options::new(AddressPolicy::default());
    let options = topics::Options {
        region: "sim".to_owned(),
        account_id: "0".to_owned(),
        origin: "http://sim.invalid".to_owned(),
        outbound: Outbound::new(&webhooks),
        budget: webhooks.budget,
    };
    Topics::new(node.clone(), options)
}

/// Does what is asked until the node fails; says why it did.
async fn serve(node: Node, topics: Option<Topics>, mut asked: mpsc::UnboundedReceiver<Job>) -> String {
    let _dispatcher = topics.clone().map(Dispatcher::start);
    let mut looks = tokio::time::interval(FAILURE_LOOK_EVERY);
    loop {
        tokio::select! {
            biased;
            _ = looks.tick() => {
                if let Some(failure) = node.failure() {
                    return failure;
                }
            }
            job = asked.recv() => match job {
                Some(job) => drop(tokio::task::spawn_local(TOPICS.scope(topics.clone(), job(node.clone())))),
                None => std::future::pending().await,
            },
        }
    }
}

/// How long a machine's syncs take.
#[derive(Debug)]
pub(super) struct DiskPace {
    /// Longest time of a sync, in ms.
    slow_ms: AtomicU64,
    rng: Mutex<StdRng>,
}

impl DiskPace {
    fn new(seed: u64) -> Self {
        Self {
            slow_ms: AtomicU64::new(1),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }

    pub(super) fn set_slow_ms(&self, ms: u64) {
        self.slow_ms.store(ms, Ordering::Relaxed);
    }

    fn sync_takes(&self) -> Duration {
        let ms = self.slow_ms.load(Ordering::Relaxed);
        let mut rng = self.rng.lock();
        Duration::from_millis(rng.random_range(0..=ms))
    }
}

/// Writes a node's log in a task.
#[derive(Debug)]
struct PacedWal(Arc<DiskPace>);

impl WalDriver for PacedWal {
    fn open(&self, open: OpenWal<'_>) -> Result<(Wal, WalRecovery), WalOpenError> {
        let queued = Arc::new(Notify::new());
        let tell = Arc::clone(&queued);
        let (wal, recovery) = open(Box::new(move || tell.notify_one()))?;
        let (driven, disk) = (wal.clone(), Arc::clone(&self.0));
        tokio::spawn(async move {
            while driven.failure().is_none() {
                queued.notified().await;
                tokio::time::sleep(disk.sync_takes()).await;
                driven.step();
            }
        });
        Ok((wal, recovery))
    }
}
