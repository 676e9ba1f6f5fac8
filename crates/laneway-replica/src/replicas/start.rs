//! Recovers and starts all replicas of a node.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::{LaneId, Offset, PartitionId};
use laneway_core::partition::QueuePool;
use laneway_raft::Peers;
use laneway_storage::rows::RowStore;
use laneway_storage::wal::Wal;
use ractor::{Actor, ActorRef};

use super::{Replicas, hosting};
use crate::catalog::{CatalogHandle, expiry};
use crate::clock::ClusterClock;
use crate::hold::Hold;
use crate::maintenance::{Disk, Maintenance, Work};
use crate::memory::MemoryAccount;
use crate::options::{NodeLimits, NodeSettings, RaftOptions, StorageOptions};
use crate::partition::OpenError;
use crate::partition::table::PartitionTable;
use crate::propagator;
use crate::ready::ReadySink;
use crate::replica::{Forks, ReplicaContext};
use crate::seams::Seams;
use crate::supervisor::{
    ACTOR_STOP_WAIT, AnyReplica, NodeSupervisor, SupervisorMsg, announce_shutdown, start,
};
use crate::tasks::{ReplicaTask, StartTask, Supervise};

/// An opened data directory and the options to run it with.
#[derive(Debug)]
pub struct Setup {
    pub raft_id: u64,
    pub partitions: u16,
    pub data_dir: PathBuf,
    pub seams: Seams,
    pub wal: Wal,
    pub rows: Arc<dyn RowStore>,
    pub peers: Option<Peers>,
    pub ready: Arc<dyn ReadySink>,
    pub limits: NodeLimits,
    pub settings: NodeSettings,
    pub storage: StorageOptions,
    pub raft: RaftOptions,
}

/// Why the replicas did not start.
#[derive(Debug)]
pub enum StartError {
    /// A replica cannot be opened.
    Open(PartitionId, OpenError),
    /// A file with messages is gone.
    MessagesMissing {
        dir: PathBuf,
        partition: PartitionId,
        lane: LaneId,
        offset: Offset,
    },
    /// The named step failed with an I/O error.
    Io(&'static str, std::io::Error),
}

impl Setup {
    pub(crate) fn into_context(self) -> ReplicaContext {
        let others = self.peers.as_ref().map_or(0, |peers| peers.nodes().count());
        ReplicaContext {
            raft_id: self.raft_id,
            vfs: self.seams.vfs,
            journals: self.seams.journals,
            wal: self.wal,
            rows: self.rows,
            dir: self.data_dir.clone(),
            data_dir: self.data_dir,
            ready: self.ready,
            counters: Arc::default(),
            retention_notes: Arc::default(),
            queue_pool: QueuePool::default(),
            memory: MemoryAccount::with_plan(self.settings.memory_plan()),
            clock: Arc::new(
                ClusterClock::new(self.seams.clock, others).moved_by(&self.settings.clock_offset_us),
            ),
            fence: Arc::default(),
            level: Arc::default(),
            hold: Arc::new(Hold::new(self.settings.archive_hold_bytes_max)),
            limits: Arc::new(self.limits),
            settings: Arc::new(self.settings),
            storage: Arc::new(self.storage),
            raft: Arc::new(self.raft),
            peers: self.peers,
            snapshots: Arc::default(),
            forks: Arc::new(Forks::new(self.partitions)),
            voters: vec![self.raft_id],
        }
    }
}

impl Replicas {
    /// Returns when every replica has replayed its log; elections may still be running.
    pub fn start(setup: Setup) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::start_supervised(setup, Arc::new(Unsupervised))
    }

    /// Like [`Replicas::start`], with the background tasks under `runner`.
    pub fn start_supervised(
        setup: Setup,
        runner: Arc<dyn Supervise>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let replicas = Self::open(setup).await?;
            replicas.tasks.get_or_init(|| background(&replicas, runner));
            Ok(replicas)
        })
    }

    async fn open(setup: Setup) -> Result<Arc<Self>, StartError> {
        let count = setup.partitions;
        let mut context = setup.into_context();
        let catalog_handle = CatalogHandle::new(&context.limits, count);
        context.fence = Arc::clone(&catalog_handle.fence);
        context.level = Arc::clone(&catalog_handle.level);
        let (limits, data_dir) = (&context.limits, &context.data_dir);
        let mut catalog_context = context.clone();
        catalog_context.dir = data_dir.join("catalog");
        let catalog = AnyReplica::Catalog(Arc::clone(&catalog_handle), catalog_context);
        let table = Arc::new(PartitionTable::new(Arc::clone(limits)));
        let ids = hosting::find_hosted(&context, count).await?;
        let handles = ids.into_iter().filter_map(|id| table.host(id));
        let partitions =
            handles.map(|handle| AnyReplica::Partition(Arc::clone(handle), context.for_partition(handle.id)));
        let all: Vec<_> = [catalog.clone()].into_iter().chain(partitions).collect();
        let supervisor = start_all(&all).await?;
        let disk = Arc::new(Disk::new(
            limits.disk_free_bytes_min,
            context.storage.wal_segment_bytes,
        ));
        disk.look(&*context.vfs, data_dir, &context.wal, 0);
        let checkpoint_bytes = Arc::default();
        let maintenance = Maintenance::start(Work {
            vfs: Arc::clone(&context.vfs),
            wal: context.wal.clone(),
            disk: Arc::clone(&disk),
            data_dir: data_dir.clone(),
            storage: Arc::clone(&context.storage),
            table: Arc::clone(&table),
            catalog,
            checkpoint_bytes: Arc::clone(&checkpoint_bytes),
        })
        .map_err(|source| StartError::Io("starting a thread", source))?;
        Ok(Arc::new(Self {
            tasks: std::sync::OnceLock::new(),
            context: context.clone(),
            hosting: false.into(),
            limits: context.limits,
            settings: context.settings,
            clock: context.clock,
            counters: context.counters,
            catalog: catalog_handle,
            table,

            disk,
            wal: context.wal,
            vfs: context.vfs,
            data_dir: context.data_dir,
            checkpoint_bytes,
            supervisor,
            maintenance,
        }))
    }
}

/// Starts the supervisor and all replicas, or leaves nothing running. Returns when each has replayed its log.
async fn start_all(replicas: &[AnyReplica]) -> Result<ActorRef<SupervisorMsg>, StartError> {
    let (supervisor, _) = Actor::spawn(None, NodeSupervisor, ())
        .await
        .map_err(|error| StartError::Io("starting the supervisor", std::io::Error::other(error)))?;
    let starts = replicas.iter().map(|replica| async {
        let started = start(&supervisor, replica.clone()).await;
        started.map_err(|error| StartError::Open(replica.id(), error))
    });
    let mut started: Result<(), _> = join_all(starts).await.into_iter().collect();
    if started.is_ok() && replicas.iter().all(|replica| replica.context().peers.is_none()) {
        started = check_messages(replicas).await;
    }
    if let Err(error) = started {
        abandon(&supervisor, replicas).await;
        return Err(error);
    }
    Ok(supervisor)
}

/// A node without peers refuses to start if a file with messages was removed.
async fn check_messages(replicas: &[AnyReplica]) -> Result<(), StartError> {
    for replica in replicas {
        let AnyReplica::Partition(handle, context) = replica else {
            continue;
        };
        let log_end = context.wal.last(handle.id).map_or(0, |(index, ..)| index);
        let missing = handle.missing_message(log_end).await;
        let missing = missing
            .map_err(|error| StartError::Open(handle.id, OpenError::Start(handle.id, error.to_string())))?;
        if let Some((lane, offset)) = missing {
            return Err(StartError::MessagesMissing {
                dir: context.dir.clone(),
                partition: handle.id,
                lane,
                offset,
            });
        }
    }
    Ok(())
}

/// Stops what a failed start left running.
async fn abandon(supervisor: &ActorRef<SupervisorMsg>, replicas: &[AnyReplica]) {
    announce_shutdown(supervisor).await;
    let groups = replicas.iter().map(|replica| replica.handle().link.group());
    let groups: Vec<_> = groups.flatten().collect();
    for group in groups {
        group.shutdown().await;
    }
    supervisor
        .stop_children_and_wait(None, Some(ACTOR_STOP_WAIT))
        .await;
    supervisor.stop(None);
}

fn background(replicas: &Arc<Replicas>, runner: Arc<dyn Supervise>) -> Vec<tokio::task::JoinHandle<()>> {
    let spawn = |task, run: fn(Arc<Replicas>) -> BoxFuture<'static, ()>| {
        let replicas = Arc::clone(replicas);
        tokio::spawn(runner.run(task, Box::new(move || run(Arc::clone(&replicas)))))
    };
    let mut tasks = vec![
        spawn(ReplicaTask::NewPartitions, |replicas| {
            Box::pin(replicas.open_forks())
        }),
        spawn(ReplicaTask::Tombstones, |replicas| {
            let (catalog, table) = (Arc::clone(&replicas.catalog), Arc::clone(&replicas.table));
            Box::pin(propagator::forget_tombstones(catalog, table))
        }),
        spawn(ReplicaTask::CatalogExpiry, |replicas| {
            Box::pin(expiry::run(
                Arc::clone(&replicas.catalog),
                Arc::clone(&replicas.clock),
            ))
        }),
    ];
    let catalog = Arc::clone(&replicas.catalog);
    tasks.push(replicas.spawn_per_partition(move |partition| {
        let catalog = Arc::clone(&catalog);
        let start: StartTask<'static> = Box::new(move || {
            Box::pin(propagator::propagate(
                Arc::clone(&catalog),
                Arc::clone(&partition),
            ))
        });
        runner.run(ReplicaTask::CatalogPropagation, start)
    }));
    tasks
}

struct Unsupervised;

impl Supervise for Unsupervised {
    fn run(&self, _: ReplicaTask, mut start: StartTask<'static>) -> BoxFuture<'static, ()> {
        start()
    }
}
