//! The context that a replica runs in, and the steps of opening one: find its files, complete a switch to a
//! received snapshot, check its log and start its Raft group. `driver/open.rs` calls them in that order. A
//! *generation* is the directory that a replica runs on; see `docs/internals/snapshots.md`.

mod forks;

use std::path::PathBuf;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_core::partition::QueuePool;
use laneway_raft::{AppliedState, CheckpointName, FsmMsg, Group, GroupOptions, Peers, node_number};
use laneway_storage::FileError;
use laneway_storage::checkpoint::MANIFEST_NAME;
use laneway_storage::failpoint;
use laneway_storage::rows::RowStore;
use laneway_storage::snapshot::Generation;
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::{RecoveredPartition, Wal};

use crate::clock::ClusterClock;
use crate::fence::FenceState;
use crate::hold::Hold;
use crate::level::ClusterLevel;
use crate::memory::MemoryAccount;
use crate::metrics::NodeCounters;
use crate::open_error::OpenError;
use crate::options::{NodeLimits, NodeSettings, RaftOptions, StorageOptions};
use crate::ready::ReadySink;
use crate::retention_notes::RetentionNotes;
use crate::snapshot::{ReplicaDisk, ReplicaSnapshots, SnapshotHub};

pub(crate) use forks::{Forks, Stage};

/// All that is needed to open a replica, and to reopen it after a failure. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaContext {
    pub(crate) raft_id: u64,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) journals: Arc<dyn Vfs>,
    pub(crate) wal: Wal,
    pub(crate) rows: Arc<dyn RowStore>,
    /// The node's data directory.
    pub(crate) data_dir: PathBuf,
    /// The replica's base directory.
    pub(crate) dir: PathBuf,
    pub(crate) ready: Arc<dyn ReadySink>,
    pub(crate) counters: Arc<NodeCounters>,
    pub(crate) retention_notes: Arc<RetentionNotes>,
    pub(crate) queue_pool: QueuePool,
    pub(crate) memory: MemoryAccount,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) limits: Arc<NodeLimits>,
    pub(crate) settings: Arc<NodeSettings>,
    pub(crate) storage: Arc<StorageOptions>,
    pub(crate) raft: Arc<RaftOptions>,
    /// The connections to the other nodes, if there are any.
    pub(crate) peers: Option<Peers>,
    pub(crate) snapshots: Arc<SnapshotHub>,
    pub(crate) forks: Arc<Forks>,
    pub(crate) fence: Arc<FenceState>,
    pub(crate) level: Arc<ClusterLevel>,
    pub(crate) hold: Arc<Hold>,
    /// The Raft ids with which a node without peers initializes a new group.
    pub(crate) voters: Vec<u64>,
}

impl ReplicaContext {
    pub(crate) fn for_partition(&self, id: PartitionId) -> Self {
        Self {
            dir: self.data_dir.join("partitions").join(format!("{:04}", id.0)),
            ..self.clone()
        }
    }
}

/// Where a replica's files are.
pub(crate) struct ReplicaFiles {
    /// The directory of its current generation.
    pub(crate) dir: PathBuf,
    /// The files came as a snapshot, whose membership may not include this replica yet.
    pub(crate) received: bool,
    pub(crate) snapshots: ReplicaSnapshots,
}

impl ReplicaFiles {
    /// Finds the replica's current generation, and syncs its directories. Blocking; needs the file lock.
    pub(crate) fn find(
        context: &ReplicaContext,
        partition: PartitionId,
        disk: &Arc<ReplicaDisk>,
    ) -> Result<(Self, Generation), FileError> {
        let generation = Generation::find(&*context.vfs, &context.dir)?;
        // A process killed between a rename and its sync leaves a name that a power loss could still undo.
        let new_parent = generation.restart.and_then(|_| context.dir.parent());
        for dir in new_parent.into_iter().chain([&*context.dir, &*generation.dir]) {
            match context.vfs.sync_dir(dir) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    let file = dir.to_owned();
                    return Err(FileError::Io { file, error });
                }
                _ => failpoint::hit("replica-names-synced"),
            }
        }
        let files = Self {
            dir: generation.dir.clone(),
            received: generation.id != 0,
            snapshots: ReplicaSnapshots {
                hub: Arc::clone(&context.snapshots),
                vfs: Arc::clone(&context.vfs),
                base: context.dir.clone(),
                partition,
                disk: Arc::clone(disk),
                opened_as: disk.mark_opened(),
                free_bytes_min: context.limits.disk_free_bytes_min,
                building: Arc::default(),
            },
        };
        Ok((files, generation))
    }
}

/// Completes a switch to a snapshot once the replica has loaded it: restarts the log after it, and deletes
/// other generations. Without a switch it only deletes leftovers. Blocking; needs the file lock.
pub(crate) fn finish_switch(
    context: &ReplicaContext,
    partition: PartitionId,
    mut generation: Generation,
    applied: Option<u64>,
) -> Result<(), OpenError> {
    if let Some(at) = generation.restart {
        if applied.is_none() {
            // The snapshot's checkpoint is missing. Fail before the old generation is deleted.
            return Err(OpenError::CheckpointMissing {
                manifest: generation.dir.join(MANIFEST_NAME),
                partition,
                purged: at.0,
                checkpoint: None,
            });
        }
        context.wal.restart_behind(partition, at)?;
        failpoint::hit("log-restarted");
        tracing::info!(%partition, index = at.0, "the log resumes after the snapshot");
    }
    generation.settle(&context.vfs, applied)?;
    context
        .snapshots
        .recover_outgoing(&context.vfs, &context.wal, &context.dir, partition)?;
    Ok(())
}

/// Checks that the log continues from the checkpoint, which detects deleted files.
fn check_log(
    context: &ReplicaContext,
    partition: PartitionId,
    files: &ReplicaFiles,
    checkpoint: Option<u64>,
    recovered: &RecoveredPartition,
) -> Result<(), OpenError> {
    if let Some(checkpoint) = checkpoint
        && recovered.last.is_none_or(|(last, _, _)| last < checkpoint)
    {
        return Err(OpenError::LogTooShort {
            dir: context.wal.dir().to_owned(),
            partition,
            checkpoint,
        });
    }
    if let Some((purged, _, _)) = recovered.purged
        && checkpoint.is_none_or(|checkpoint| checkpoint < purged)
    {
        return Err(OpenError::CheckpointMissing {
            manifest: files.dir.join(MANIFEST_NAME),
            partition,
            purged,
            checkpoint,
        });
    }
    Ok(())
}

/// Opens the Raft group. Its messages, replay included, go to `to_actor` in order.
pub(crate) async fn open_group(
    context: &ReplicaContext,
    partition: PartitionId,
    checkpoint: Option<CheckpointName>,
    files: ReplicaFiles,
    to_actor: impl Fn(FsmMsg) + Send + Sync + 'static,
) -> Result<Group, OpenError> {
    let start_error = |what: String| OpenError::Start(partition, what);
    let applied = match checkpoint {
        Some(name) => AppliedState {
            applied: Some((name.index, name.term, name.leader)),
            membership: name.membership,
        },
        None => AppliedState::default(),
    };
    let options = GroupOptions {
        heartbeat_ms: context.raft.heartbeat_ms,
        election_ms_min: context.raft.election_ms_min,
        election_ms_max: context.raft.election_ms_max,
        ..GroupOptions::new(partition, context.raft_id)
    };
    let recovered = context.wal.recovered(partition);
    let checkpoint = applied.applied.map(|(index, _, _)| index);
    check_log(context, partition, &files, checkpoint, &recovered)?;
    let group = Group::open_with(
        options,
        context.wal.clone(),
        recovered,
        applied,
        Arc::new(to_actor),
        context.peers.clone(),
        Some(Arc::new(files.snapshots)),
    )
    .await
    .map_err(|error| start_error(error.to_string()))?;
    if context.peers.is_none() {
        let voters = context.voters.iter().copied().collect();
        group
            .initialize(voters)
            .await
            .map_err(|error| start_error(error.to_string()))?;
        let members = group.members();
        let others = members.voters.iter().filter(|id| **id != context.raft_id);
        let nodes: Vec<u16> = others.map(|id| node_number(*id)).collect();
        if !nodes.is_empty() && group.is_member() {
            group.shutdown().await;
            return Err(OpenError::OneOfSeveral { partition, nodes });
        }
    }
    // With peers, a node may have been removed or not yet added. Its identity is then checked elsewhere.
    if context.peers.is_none() && !files.received && !group.is_member() {
        group.shutdown().await;
        return Err(OpenError::OtherIdentity {
            dir: context.dir.clone(),
            partition,
        });
    }
    Ok(group)
}
