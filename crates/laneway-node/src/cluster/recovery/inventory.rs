//! What one node holds, as far as a recovery needs to know.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::{PartitionId, QueueId, SLOTS};
use laneway_core::partition::PartitionMachine;
use laneway_core::slots::Growth;
use laneway_core::time::WallTime;
use laneway_raft::offline::read_proposals;
use laneway_raft::{Peers, run_blocking, stored_term};
use laneway_replica::catalog::GROWTH_TABLE;
use laneway_replica::partition::PartitionHandle;
use laneway_storage::codec;
use laneway_storage::wal::{LogPosition, Wal};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::routing::group_name;
use crate::routing::join::try_join_all;
use crate::routing::layout::{self, KnownLayout};

/// Longest wait for a quorum to confirm a leader.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(super) raft_id: u64,
    /// The recovery that last fenced here, since the process started.
    pub(super) token: Option<u64>,
    /// The peers that respond to this node.
    pub(super) responding: BTreeSet<u16>,
    /// The highest term of any group, deleted replicas included.
    pub(super) term_max: u64,
    pub(super) layout: KnownLayout,
    pub(super) catalog: CatalogState,
    /// The highest catalog version that anything here has seen.
    pub(super) newest_version: u64,
    /// The replicas that have a log.
    pub(super) replicas: BTreeMap<PartitionId, Replica>,
    /// Queues that a partition has and the catalog here lacks.
    pub(super) unknown_queues: BTreeMap<QueueId, String>,
    /// Queues that a partition has deleted and not yet swept.
    pub(super) deleted_queues: BTreeSet<QueueId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CatalogState {
    pub(super) version: u64,
    pub(super) layout_revision: u64,
    /// The last one in the log, applied or not.
    pub(super) growth: Option<Growth>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) last: LogPosition,
    /// It votes only for logs that reach this far.
    pub(super) vote_floor: Option<LogPosition>,
    pub(super) voter_sets: Vec<BTreeSet<u64>>,
    pub(super) members: BTreeSet<u64>,
    /// It leads, and a quorum has just confirmed that.
    pub(super) serves: bool,
    pub(super) split_epoch: u16,
    pub(super) last_write: WallTime,
    pub(super) open_transactions: usize,
}

/// What a partition's machine knows of the catalog.
#[derive(Default)]
struct Queues {
    version: u64,
    names: BTreeMap<QueueId, String>,
    deleted: Vec<QueueId>,
}

impl Cluster {
    /// Fails while a replica is opening, because it would seem lost.
    pub(super) async fn inventory(&self, peers: &Peers, token: Option<u64>) -> Result<Inventory, String> {
        let forks = self.replicas.settled_forks();
        let hosted = self.replicas.partitions();
        let partitions =
            try_join_all(hosted.iter().map(|handle| self.inspect_partition(peers, handle))).await?;
        let catalog = self.inspect_catalog(peers).await?;
        let (term_max, logged_growth) = self.inspect_log().await.map_err(|error| error.to_string())?;
        if forks.is_none() || forks != self.replicas.settled_forks() {
            return Err("a split is being applied".to_owned());
        }
        let hints = self
            .router
            .partition_ids()
            .filter_map(|id| self.replicas.handle(id));
        let responds =
            |node: &u16| self.router.liveness.answers(*node) && self.router.raft_id_of(*node).is_some();
        let mut inventory = Inventory {
            raft_id: self.router.local.identity().raft_id(),
            token,
            responding: peers.nodes().filter(responds).collect(),
            term_max,
            layout: self.router.refresh_layout(),
            newest_version: hints
                .map(|handle| handle.known_catalog_version())
                .max()
                .unwrap_or(0),
            replicas: catalog
                .map(|replica| (PartitionId::CATALOG, replica))
                .into_iter()
                .collect(),
            ..Inventory::default()
        };
        let growth = logged_growth.unwrap_or_else(|| self.replicas.catalog.growth());
        let machine = self.replicas.catalog.machine();
        inventory.catalog = CatalogState {
            version: machine.version().0,
            layout_revision: machine.registry_header(layout::deletion().table).revision,
            growth: Some(growth),
        };
        for (handle, (replica, queues)) in hosted.iter().zip(partitions) {
            inventory
                .replicas
                .extend(replica.map(|replica| (handle.id, replica)));
            inventory.newest_version = inventory.newest_version.max(queues.version);
            let unknown = queues.names.into_iter().filter(|(id, _)| !machine.has_queue(*id));
            inventory.unknown_queues.extend(unknown);
            inventory.deleted_queues.extend(queues.deleted);
        }
        Ok(inventory)
    }

    async fn inspect_partition(
        &self,
        peers: &Peers,
        handle: &Arc<PartitionHandle>,
    ) -> Result<(Option<Replica>, Queues), String> {
        let serves = self.replicas.leads(handle.id)
            && matches!(timeout(CONFIRM_WAIT, handle.read_index()).await, Ok(Ok(_)));
        let looked = handle.look(move |running| {
            let machine = &running.machine;
            let state = Replica {
                serves,
                split_epoch: machine.split_epoch(),
                last_write: machine.stamps().wall,
                open_transactions: machine.bundles().len(),
                ..Replica::default()
            };
            (state, Queues::of(machine))
        });
        let (state, queues) = looked.await.map_err(|_| not_open(handle.id))?;
        Ok((self.with_raft_state(peers, handle.id, state)?, queues))
    }

    async fn inspect_catalog(&self, peers: &Peers) -> Result<Option<Replica>, String> {
        let catalog = &self.replicas.catalog;
        let serves = self.replicas.leads(PartitionId::CATALOG)
            && matches!(timeout(CONFIRM_WAIT, catalog.read_index()).await, Ok(Ok(())));
        let state = Replica {
            serves,
            last_write: catalog.machine().stamps().wall,
            ..Replica::default()
        };
        self.with_raft_state(peers, PartitionId::CATALOG, state)
    }

    fn with_raft_state(
        &self,
        peers: &Peers,
        id: PartitionId,
        state: Replica,
    ) -> Result<Option<Replica>, String> {
        let group = self.replicas.group(id).ok_or_else(|| not_open(id))?;
        let Some(last) = self.replicas.wal.last(id) else {
            return Ok(None);
        };
        // A group publishes its state a moment after it has opened. Until then it would seem to have no
        // members.
        if group.metrics().last_index.is_none() {
            return Err(not_open(id));
        }
        let members = group.members();
        Ok(Some(Replica {
            last,
            vote_floor: peers.vote_floor(id),
            voter_sets: group.voter_sets(),
            members: &members.voters | &members.learners,
            ..state
        }))
    }

    /// The highest term, and the last growth among the catalog's entries that are not applied yet.
    async fn inspect_log(&self) -> io::Result<(u64, Option<Growth>)> {
        let wal = self.replicas.wal.clone();
        let applied = self.replicas.catalog.applied_index.load(Ordering::Acquire);
        let read = run_blocking(&*self.replicas.vfs, move || {
            let mut term_max = 0;
            for group in (0..SLOTS).map(PartitionId).chain([PartitionId::CATALOG]) {
                term_max = term_max.max(stored_term(&wal, group)?);
            }
            Ok((term_max, logged_growth(&wal, applied + 1)?))
        });
        read.await.map_err(io::Error::other)?
    }
}

impl Queues {
    fn of(machine: &PartitionMachine) -> Self {
        let lane_queues = || machine.queue_ids().filter_map(|id| machine.queue(id));
        let message_queues = machine.messages().queues();
        // A push can bring its queue's row ahead of the other catalog changes.
        let versions = lane_queues().map(|row| row.version);
        Self {
            version: versions.fold(machine.catalog_version(), Ord::max).0,
            names: (lane_queues().map(|row| (row.id, row.name.clone())))
                .chain(message_queues.map(|queue| (queue.queue_id(), queue.name.clone())))
                .collect(),
            deleted: machine.deleted_queues(),
        }
    }
}

fn logged_growth(wal: &Wal, from: u64) -> io::Result<Option<Growth>> {
    let mut growth = None;
    if wal
        .last(PartitionId::CATALOG)
        .is_some_and(|(index, ..)| index >= from)
    {
        read_proposals(wal, PartitionId::CATALOG, from, |body| {
            let (_, entry) = codec::decode_catalog_entry(body).map_err(io::Error::other)?;
            for command in entry.commands {
                if let CatalogCommand::Registry(write) = command
                    && write.table == GROWTH_TABLE
                {
                    growth = write.value.and_then(|value| codec::decode(&value).ok());
                }
            }
            Ok(())
        })?;
    }
    Ok(growth)
}

fn not_open(group: PartitionId) -> String {
    format!("its replica of {} is not open", group_name(group))
}
