//! Opens a data directory and starts everything on it, or says why not.

pub(super) mod aside;
mod election;
mod outcome;
mod upgrade;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_raft::{FeatureLevel, PeerOptions, Peers, run_blocking};
use laneway_replica::seams::Seams;
use laneway_replica::{IDENTITY_FILE, Replicas, Setup};
use laneway_storage::rows::RowStore;
use laneway_storage::vfs::{Vfs, VfsLock};
use laneway_storage::wal::{Wal, WalOpenError, WalOptions, WalRecovery};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::history::History;
use super::verbs::NodeService;
use super::{Inner, Node, close_wal};
use crate::access::Access;
use crate::background::Runner;
use crate::backup::archive::Archiving;
use crate::bootstrap_record::BootstrapRecord;
use crate::cluster::clock_guard::ClockGuard;
use crate::cluster::recovery::fence;
use crate::cluster::{Cluster, corruption, restored};
use crate::encryption::Keyring;
use crate::identity::{Identity, LOCK_FILE};
use crate::inspect::Inspector;
use crate::jobs::Jobs;
use crate::lanes::Lanes;
use crate::local_node::LocalNode;
use crate::messages::Messages;
use crate::migrate;
use crate::options::{NodeConfig, PARTITIONS_DEFAULT, PARTITIONS_MAX, StorageOptions};
use crate::quotas::Quotas;
use crate::relay::Relay;
use crate::routing::Router;
use crate::routing::liveness::Liveness;
use crate::schedules::{Schedules, rates};
use crate::state::State;
use crate::transactions::Transactions;
use crate::waiting::{Feed, Waiters};

pub use outcome::{Recovered, StartError};

/// The peer port closes in the background.
const PORT_RELEASE_WAIT: Duration = Duration::from_millis(200);

pub(super) fn replica_error(error: laneway_replica::StartError) -> StartError {
    use laneway_replica::StartError::{Io, MessagesMissing, Open};
    match error {
        Open(partition, error) => StartError::Partition {
            partition,
            damaged: aside::partition_is_damaged(&error),
            what: error.to_string(),
        },
        MessagesMissing {
            dir,
            partition,
            lane,
            offset,
        } => StartError::MessagesMissing {
            dir,
            partition,
            lane,
            offset,
        },
        Io(what, source) => io_error(what, source),
    }
}

fn io_error(what: impl fmt::Display, source: std::io::Error) -> StartError {
    StartError::Io {
        what: what.to_string(),
        source,
    }
}

/// An opened data directory, before anything runs on it.
struct Foundation {
    config: NodeConfig,
    seams: Seams,
    clock_guard: Arc<ClockGuard>,
    identity: Identity,
    levels: RangeInclusive<FeatureLevel>,
    fenced: BTreeSet<u64>,
    new: bool,
    has_data_aside: bool,
    bootstrap_record: BootstrapRecord,
    is_undecided: bool,
    wal: Wal,
    wal_segments: usize,
    entries: u64,
    torn_bytes_cut: u64,
    rows: Arc<dyn RowStore>,
    lock: Box<dyn VfsLock>,
}

impl Foundation {
    /// Blocking.
    fn open(config: NodeConfig, mut seams: Seams) -> Result<Self, StartError> {
        check(&config)?;
        if seams.clock.wall_us() == 0 {
            return Err(StartError::Clock);
        }
        let vfs = Arc::clone(&seams.vfs);
        let dir = config.data_dir.clone();
        let in_dir = |source| io_error(dir.display(), source);
        let bootstrap_record = check_bootstrap(&config, &*vfs)?;
        vfs.create_dir_all(&dir).map_err(in_dir)?;
        let lock = lock(&*vfs, &dir)?;
        restored::finish_discard(&*vfs, &dir).map_err(in_dir)?;
        let level = upgrade::read_level(&*vfs, &dir, config.settings.feature_level_max)?;
        let found = upgrade::read_identity(&*vfs, &dir)?;
        let corruption = corruption::reason(&*vfs, &dir).map_err(in_dir)?;
        if let Some(what) = corruption.filter(|_| config.peers.is_some()) {
            return Err(StartError::Damaged { what });
        }
        let fenced = read_fenced(&*vfs, &dir)?;
        let new = found.is_none();
        let has_data_aside = aside::is_there(&*vfs, &dir).map_err(in_dir)?;
        let identity = match found {
            Some(identity) => accept(identity, &config)?,
            None => found_identity(&config, &*vfs, &dir)?,
        };
        let wal_dir = dir.join("wal");
        // The identity is written when the log is there: once it was, an empty folder is no new log but a
        // lost one.
        if !new && !Wal::exists(&*vfs, &wal_dir).map_err(|source| io_error(wal_dir.display(), source))? {
            return Err(StartError::NoLog { dir, wal: wal_dir });
        }
        migrate::fence::fence(&*vfs, &dir, (!new).then_some(&identity)).map_err(in_dir)?;
        upgrade::make_private(&*vfs, &dir).map_err(in_dir)?;
        let clock_guard = ClockGuard::open(seams.clock, Arc::clone(&vfs), dir.clone(), &config.settings);
        let clock_guard = Arc::new(clock_guard);
        seams.clock = clock_guard.clone();
        let (wal, recovery) = open_wal(&seams, wal_dir, &config.storage)?;
        if new && !recovery.partitions.is_empty() {
            // A log in which nothing was ever written is that of a first start that did not get so far.
            wal.close();
            return Err(StartError::NoIdentity { dir });
        }
        let rows = (seams.rows)(&dir.join("rows"))
            .map_err(|error| io_error(dir.join("rows").display(), std::io::Error::other(error)))?;
        migrate::pin_floor(&*vfs, &dir).map_err(in_dir)?;
        if new {
            // Only now: a start that fails before leaves a directory that a next one may still take.
            identity
                .write(&*vfs, &dir)
                .map_err(|error| io_error("writing the identity", std::io::Error::other(error)))?;
        }
        if identity.cluster_id != 0 {
            bootstrap_record.save(&*vfs);
        }
        Ok(Self {
            levels: level..=config.settings.feature_level_max,
            config,
            seams,
            clock_guard,
            identity,
            fenced,
            new,
            has_data_aside,
            bootstrap_record,
            is_undecided: restored::is_undecided(&*vfs, &dir, &wal),
            wal,
            wal_segments: recovery.segments,
            entries: recovery.entries,
            torn_bytes_cut: recovery.torn_bytes_cut,
            rows,
            lock,
        })
    }

    fn recovered(&self, started: Instant) -> Recovered {
        Recovered {
            new: self.new,
            cluster_id: format!("{:016x}", self.identity.cluster_id),
            wal_segments: self.wal_segments,
            entries: self.entries,
            torn_bytes_cut: self.torn_bytes_cut,
            took: started.elapsed(),
        }
    }

    fn local(&self) -> Arc<LocalNode> {
        let net = self.config.peers.as_ref();
        let local = LocalNode::new(
            self.identity.clone(),
            Arc::clone(&self.seams.vfs),
            self.config.data_dir.clone(),
            net.map_or(0, |net| net.fingerprint),
            self.has_data_aside,
            self.bootstrap_record.clone(),
            self.new,
        );
        Arc::new(local)
    }

    /// Opens the peer port, if there is one.
    async fn start_peers(
        &self,
        local: &LocalNode,
        service: Arc<NodeService>,
    ) -> Result<Option<Peers>, StartError> {
        let Some(net) = &self.config.peers else {
            return Ok(None);
        };
        let node = self.identity.node;
        let others = net.addresses.iter().filter(|(peer, _)| **peer != node);
        let options = PeerOptions {
            introduction: local.introduction(),
            addresses: others.map(|(peer, address)| (*peer, address.clone())).collect(),
            listen: net.listen.clone(),
            takeover: Duration::from_millis(net.takeover_ms),
        };
        let transport = Arc::clone(&self.seams.transport);
        let window = self.config.settings.memory_plan().peer_window;
        match Peers::start_sized(transport, options, service, self.levels.clone(), window).await {
            Ok(peers) => {
                // No group is open yet, so a lost node that was quicker has reached none.
                peers.fence(&self.fenced);
                Ok(Some(peers))
            }
            Err(source) => {
                close_wal(&*self.seams.vfs, &self.wal).await;
                let listen = net.listen.clone();
                Err(StartError::PeerPort { listen, source })
            }
        }
    }

    /// Whether an undecided node serves its restored data. Otherwise nothing is left running.
    async fn keeps_restored_data(&self, peers: Option<&Peers>) -> Result<bool, StartError> {
        let preferred = match peers {
            Some(peers) => {
                restored::preferred_peer(peers, self.identity.node, self.identity.cluster_id).await
            }
            None => None,
        };
        let (vfs, dir) = (Arc::clone(&self.seams.vfs), self.config.data_dir.clone());
        let decide = move || restored::decide(&*vfs, &dir, preferred.is_some());
        let decided = run_blocking(&*self.seams.vfs, decide).await;
        let decided = decided.map_err(std::io::Error::other).and_then(|decided| decided);
        if preferred.is_some() || decided.is_err() {
            peers.inspect(|peers| peers.shutdown());
            close_wal(&*self.seams.vfs, &self.wal).await;
        }
        decided.map_err(|source| io_error(self.config.data_dir.display(), source))?;
        if let Some(peer) = preferred {
            tracing::warn!(
                peer,
                "a peer was restored from the same backup: this node deletes its own copy and joins that cluster"
            );
        }
        Ok(preferred.is_none())
    }

    /// Starts all replicas, or leaves nothing running.
    async fn start_replicas(
        &self,
        peers: Option<&Peers>,
        feed: Arc<Feed>,
        background: &Runner,
    ) -> Result<Arc<Replicas>, StartError> {
        let setup = Setup {
            raft_id: self.identity.raft_id(),
            partitions: self.identity.partitions,
            data_dir: self.config.data_dir.clone(),
            seams: self.seams.clone(),
            wal: self.wal.clone(),
            rows: Arc::clone(&self.rows),
            peers: peers.cloned(),
            ready: feed,
            limits: self.config.limits.clone(),
            settings: self.config.settings.clone(),
            storage: self.config.storage.clone(),
            raft: self.config.raft.clone(),
        };
        let started = Replicas::start_supervised(setup, Arc::new(background.clone()))
            .await
            .map_err(replica_error);
        if started.is_err() {
            if let Some(peers) = peers {
                peers.shutdown();
            }
            close_wal(&*self.seams.vfs, &self.wal).await;
        }
        started.inspect(|replicas| {
            replicas.catalog.set_cluster_id(self.identity.cluster_id);
            background.pause_while(replicas.catalog.watch_fence());
        })
    }

    /// Returns `None` if the node has discarded its restored data, and must be opened again.
    async fn build(self, started: Instant) -> Result<Option<(Node, Recovered)>, StartError> {
        let local = self.local();
        let service = Arc::new(NodeService::default());
        service.is_undecided.store(self.is_undecided, Ordering::SeqCst);
        let peers = self.start_peers(&local, Arc::clone(&service)).await?;
        if self.is_undecided && !self.keeps_restored_data(peers.as_ref()).await? {
            return Ok(None);
        }
        service.is_undecided.store(false, Ordering::SeqCst);
        let feed = Arc::new(Feed::default());
        let background = Runner::new(Arc::clone(&self.seams.clock));
        let replicas = self
            .start_replicas(peers.as_ref(), Arc::clone(&feed), &background)
            .await?;
        let recovered = self.recovered(started);
        let router = new_router(&replicas, local, peers, self.config.raft.quorum_lost_after());
        let waiters = Arc::new(Waiters::new(Arc::clone(&router), feed));
        let keyring =
            Arc::new(Keyring::new(&self.config.encryption_keys).with_master_keys(&replicas.settings));
        let quotas = Arc::new(Quotas::new(Arc::clone(&router), rates::of_entry));
        let messages = Arc::new(Messages::new(
            Arc::clone(&router),
            Arc::clone(&waiters),
            Arc::clone(&quotas),
            Arc::clone(&keyring),
        ));
        let lanes = Arc::new(Lanes::new(
            Arc::clone(&router),
            Arc::clone(&waiters),
            Arc::clone(&keyring),
            Arc::clone(&quotas),
        ));
        let transactions = Arc::new(Transactions::new(Arc::clone(&lanes), Arc::clone(&messages)));
        let state = Arc::new(State::new(Arc::clone(&transactions)));
        let inspector = Inspector::new(Arc::clone(&router), Arc::clone(&lanes), Arc::clone(&messages));
        let cluster = Cluster::new(Arc::clone(&router), self.config.peers, self.clock_guard);
        let cluster = Arc::new(cluster);
        let inner = Arc::new(Inner {
            jobs: Jobs::new(Arc::clone(&messages)),
            access: Access::new(Arc::clone(&router), keyring.clone(), quotas, background.clone()),
            growth: Arc::new(crate::growth::Growth::new(Arc::clone(&router))),
            relay: Relay::new(Arc::clone(&router)),
            keyring,
            dead_letters: Arc::clone(&inspector.dead_letters),
            schedules: Schedules::new(Arc::clone(&state), Arc::clone(&messages)),
            inspector,
            messages,
            lanes,
            transactions,
            state,
            archive: Arc::new(Archiving::new(Arc::clone(&router), Arc::clone(&cluster))),
            cluster,
            replicas,
            router,
            waiters,
            journals: (self.config.storage.debug_journal_bytes_max > 0).then_some(self.seams.journals),
            started,
            history: History::default(),
            background,
            members_offer_more: false.into(),
            dev: std::sync::OnceLock::new(),
            lock: Mutex::new(Some(self.lock)),
        });
        let node = Node { inner };
        service.serve(&node.inner);
        node.note_history().await;
        node.run_tasks();
        election::wait_if_alone(&node.inner.router).await;
        Ok(Some((node, recovered)))
    }
}

fn new_router(
    replicas: &Arc<Replicas>,
    local: Arc<LocalNode>,
    peers: Option<Peers>,
    quorum_lost_after: Duration,
) -> Arc<Router> {
    Arc::new(Router {
        replicas: Arc::clone(replicas),
        local,
        peers,
        liveness: Liveness::default(),
        known_layout: tokio::sync::watch::Sender::default(),
        quorum_lost_after,
        memory: replicas.memory().clone(),
        has_asked_level: false.into(),
    })
}

/// Opens and starts; data that is damaged is moved aside when the other nodes can give it back.
pub(super) async fn start_or_replace(
    config: NodeConfig,
    seams: Seams,
) -> Result<(Node, Recovered), StartError> {
    match open_and_build(config.clone(), seams.clone()).await {
        Err(error) if aside::can_be_replaced(&*seams.vfs, &config, &error) => {
            let dir = config.data_dir.clone();
            let (vfs, clock) = (Arc::clone(&seams.vfs), Arc::clone(&seams.clock));
            let moved = run_blocking(&*seams.vfs, move || aside::set_aside(&*vfs, &*clock, &dir)).await;
            let moved = moved.map_err(std::io::Error::other).and_then(|moved| moved);
            let aside = moved
                .map_err(|source| io_error(format_args!("moving corrupt data aside ({error})"), source))?;
            tracing::error!(
                damage = aside::without_advice(&error.to_string()),
                moved_to = %aside.display(),
                "the data of this node is corrupt and was moved aside; it starts empty and replicates from its peers. Delete the moved directory once the node is a voter again"
            );
            open_and_build(config, seams).await
        }
        outcome => outcome,
    }
}

async fn open_and_build(config: NodeConfig, seams: Seams) -> Result<(Node, Recovered), StartError> {
    migrate::check_peers(&config, &seams).await?;
    let started = Instant::now();
    loop {
        let given = (config.clone(), seams.clone());
        let opened = run_blocking(&*seams.vfs, move || Foundation::open(given.0, given.1))
            .await
            .map_err(|error| io_error("opening the data directory", std::io::Error::other(error)))??;
        if let Some(built) = opened.build(started).await? {
            return Ok(built);
        }
        tokio::time::sleep(PORT_RELEASE_WAIT).await;
    }
}

fn read_fenced(vfs: &dyn Vfs, dir: &Path) -> Result<BTreeSet<u64>, StartError> {
    let file = dir.join(fence::FILE);
    fence::read(vfs, dir).map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => StartError::Damaged {
            what: format!("{} is corrupt", file.display()),
        },
        _ => io_error(file.display(), error),
    })
}

pub(super) fn open_wal(
    seams: &Seams,
    dir: PathBuf,
    storage: &StorageOptions,
) -> Result<(Wal, WalRecovery), WalOpenError> {
    let options = WalOptions {
        segment_bytes: storage.wal_segment_bytes,
        segments_max: storage.wal_segments_max,
        tail_cache_bytes: storage.tail_cache_bytes,
    };
    match &seams.wal_driver {
        None => Wal::open(Arc::clone(&seams.vfs), dir, options),
        Some(driver) => driver
            .open(&mut |queued| Wal::open_undriven(Arc::clone(&seams.vfs), dir.clone(), options, queued)),
    }
}

fn check(config: &NodeConfig) -> Result<(), StartError> {
    let wrong = |option, value: u64, range: &str| {
        Err(StartError::Option {
            option,
            value,
            range: range.to_owned(),
        })
    };
    if config.partitions > PARTITIONS_MAX {
        return wrong("partitions", config.partitions.into(), "1 to 1024");
    }
    if config.node == 0 {
        return wrong("node", 0, "at least 1");
    }
    if config.raft.election_ms_min >= config.raft.election_ms_max {
        return wrong(
            "election_ms_min",
            config.raft.election_ms_min,
            "below election_ms_max",
        );
    }
    Ok(())
}

fn lock(vfs: &dyn Vfs, dir: &Path) -> Result<Box<dyn VfsLock>, StartError> {
    vfs.lock_exclusive(&dir.join(LOCK_FILE))
        .map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => StartError::DataDirInUse { dir: dir.to_owned() },
            _ => io_error(dir.display(), error),
        })
}

/// Checks that a node without data may start, before anything is written to its directory. A node with peers
/// may always look for their cluster.
fn check_bootstrap(config: &NodeConfig, vfs: &dyn Vfs) -> Result<BootstrapRecord, StartError> {
    let record = BootstrapRecord::read(vfs, &config.settings);
    // Later steps report a directory that cannot be read, or has only some of its files.
    let has = |name: &str| vfs.exists(&config.data_dir.join(name)).unwrap_or(true);
    if !has(IDENTITY_FILE) && !has("catalog") {
        let is_alone = config.peers.as_ref().is_none_or(|net| net.addresses.len() == 1);
        if let Some(refusal) = record.refusal().filter(|_| is_alone) {
            return Err(StartError::Bootstrap(refusal));
        }
        record.check_writable(vfs).map_err(StartError::Bootstrap)?;
    }
    Ok(record)
}

fn accept(identity: Identity, config: &NodeConfig) -> Result<Identity, StartError> {
    if identity.node != config.node || identity.cluster != config.cluster {
        return Err(StartError::OtherNode {
            dir: config.data_dir.clone(),
            node: config.node,
            cluster: config.cluster.clone(),
            found_node: identity.node,
            found_cluster: identity.cluster,
        });
    }
    if config.partitions != 0 && identity.partitions != config.partitions {
        return Err(StartError::PartitionsDiffer {
            dir: config.data_dir.clone(),
            configured: config.partitions,
            found: identity.partitions,
        });
    }
    Ok(identity)
}

/// Mints an identity for an empty directory; one with data but no identity is refused. Whether there is data
/// in the log is seen when that is open.
fn found_identity(config: &NodeConfig, vfs: &dyn Vfs, dir: &Path) -> Result<Identity, StartError> {
    for data in ["partitions", "catalog"] {
        let path = dir.join(data);
        if vfs
            .exists(&path)
            .map_err(|source| io_error(path.display(), source))?
        {
            return Err(StartError::NoIdentity { dir: dir.to_owned() });
        }
    }
    let partitions = if config.partitions == 0 {
        PARTITIONS_DEFAULT
    } else {
        config.partitions
    };
    let generation = rand::random::<u64>() >> 16;
    let mut identity = Identity {
        cluster: config.cluster.clone(),
        cluster_id: 0,
        node: config.node,
        generation,
        partitions,
        voters: Vec::new(),
    };
    if config.peers.is_none() {
        // A node of its own founds its cluster at once.
        identity.cluster_id = rand::random::<u64>().max(1);
        identity.voters = vec![identity.raft_id()];
    }
    Ok(identity)
}
