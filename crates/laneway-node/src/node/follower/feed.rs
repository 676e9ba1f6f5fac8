//! The open replicas of one state, which take entries as followers do.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::PartitionId;
use laneway_core::registry::tables;
use laneway_raft::{FeatureLevel, GENERATION_MAX, Group, GroupState, node_id, proposal_in, rewind};
use laneway_replica::level::decode_level;
use laneway_replica::seams::Seams;
use laneway_replica::{Replicas, Setup};
use laneway_storage::codec::{self, Envelope};
use laneway_storage::dedup::DedupBound;
use laneway_storage::wal::WalEntry;
use tokio::time::{Instant, sleep};

use super::blocking;
use crate::backup::OfflineError;
use crate::encryption::key_id_of;
use crate::jobs::lists::packed::packed_entries;
use crate::messages::records::packs::packed_values;
use crate::messages::sealed_part;
use crate::node::close_wal;
use crate::node::start::{StartError, aside, open_wal, replica_error};
use crate::options::NodeConfig;
use crate::waiting::Feed as ReadyFeed;

const POLL: Duration = Duration::from_millis(2);
const HEALTH_POLL: Duration = Duration::from_millis(200);

/// The longest wait for maintenance to shorten the log. Feeding then goes on, in case it cannot.
const MAINTENANCE_WAIT: Duration = Duration::from_secs(10);

/// The most key ids that are remembered.
pub(super) const KEYS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) replicas: Arc<Replicas>,
    segments_max: usize,
}

impl Feed {
    /// Opens the state in `dir` at exactly `last_indexes`. Later entries are of an unfinished point, and are
    /// dropped.
    pub(super) async fn open(
        dir: PathBuf,
        last_indexes: Vec<(PartitionId, u64)>,
        config: &NodeConfig,
        seams: &Seams,
    ) -> Result<Self, OfflineError> {
        let (given, storage, path) = (seams.clone(), config.storage.clone(), dir.clone());
        let (wal, rows) = blocking(&*seams.vfs, move || {
            let (wal, _) =
                open_wal(&given, path.join("wal"), &storage).map_err(|error| start_error(&error.into()))?;
            let rewound = (last_indexes.iter()).try_for_each(|(group, index)| rewind(&wal, *group, *index));
            let rows = rewound.and_then(|()| (given.rows)(&path.join("rows")).map_err(io::Error::other));
            let rows = rows.inspect_err(|_| wal.close())?;
            Ok((wal, rows))
        })
        .await?;
        let mut settings = config.settings.clone();
        // Nothing archives this log, so nothing may hold it.
        settings.archive_hold_bytes_max = None;
        let setup = Setup {
            // A new id is in no membership, so these replicas never campaign, and only a leader proposes.
            raft_id: node_id(config.node, rand::random::<u64>() & GENERATION_MAX),
            partitions: config.partitions,
            data_dir: dir,
            seams: seams.clone(),
            wal: wal.clone(),
            rows,
            peers: None,
            ready: Arc::new(ReadyFeed::default()),
            limits: config.limits.clone(),
            settings,
            storage: config.storage.clone(),
            raft: config.raft.clone(),
        };
        match Replicas::start(setup).await {
            Ok(replicas) => Ok(Self {
                replicas,
                segments_max: config.storage.wal_segments_max as usize,
            }),
            Err(error) => {
                close_wal(&*seams.vfs, &wal).await;
                Err(start_error(&replica_error(error)).into())
            }
        }
    }

    /// The index at which a group's log ends.
    pub(super) fn end(&self, group: PartitionId) -> Option<u64> {
        self.replicas.wal.last(group).map(|(index, ..)| index)
    }

    /// Appends those of `entries` that the log lacks.
    pub(super) async fn append(&self, id: PartitionId, mut entries: Vec<WalEntry>) -> io::Result<()> {
        let previous = self.replicas.wal.last(id).ok_or_else(|| missing(id, 0))?;
        entries.retain(|entry| entry.index > previous.0);
        let mut before = previous;
        for entry in &entries {
            if entry.index != before.0 + 1 || (entry.term, entry.leader) < (before.1, before.2) {
                return Err(missing(id, before.0 + 1));
            }
            before = (entry.index, entry.term, entry.leader);
        }
        if entries.is_empty() {
            return Ok(());
        }
        let fed = async { self.group(id).await.feed(previous, entries).await };
        self.unless_failed(fed).await
    }

    /// Commits all that was appended, and waits until it is applied.
    pub(super) async fn commit(&self, last_indexes: &[(PartitionId, u64)]) -> io::Result<()> {
        self.unless_failed(async {
            for &(id, index) in last_indexes {
                let last = self.replicas.wal.last(id).ok_or_else(|| missing(id, index))?;
                if self.applied(id) < index {
                    self.group(id).await.commit_fed(last).await?;
                }
            }
            while last_indexes.iter().any(|(id, index)| self.applied(*id) < *index) {
                sleep(POLL).await;
            }
            Ok(())
        })
        .await
    }

    /// Waits while entries arrive faster than checkpoints free the log, which bounds both disk and memory.
    pub(super) async fn wait_for_maintenance(&self) {
        let deadline = Instant::now() + MAINTENANCE_WAIT;
        while self.is_ahead_of_maintenance() && Instant::now() < deadline {
            sleep(POLL * 10).await;
        }
    }

    /// A leader rejects pushes while its dedup rows fill their memory. Here nothing else would stop them.
    fn is_ahead_of_maintenance(&self) -> bool {
        let partitions = self.replicas.partitions();
        let mut stores = partitions.iter().filter_map(|partition| partition.stores().ok());
        self.replicas.wal.segments().len() > 2 * self.segments_max
            || stores.any(|stores| matches!(stores.dedup.full(), Some(DedupBound::RowsInMemory)))
    }

    fn applied(&self, id: PartitionId) -> u64 {
        let applied = match self.replicas.partition(id) {
            Some(partition) => &partition.applied_index,
            None => &self.replicas.catalog.applied_index,
        };
        applied.load(Ordering::Acquire)
    }

    /// The actor publishes its group a moment after it has opened.
    async fn group(&self, id: PartitionId) -> Group {
        loop {
            if let Some(group) = self.replicas.group(id) {
                return group;
            }
            sleep(POLL).await;
        }
    }

    /// Raft waits without end for a full disk or a stopped replica.
    async fn unless_failed(&self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let failure = async {
            loop {
                sleep(HEALTH_POLL).await;
                if let Some(failure) = self.failure() {
                    return failure;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            failure = failure => Err(io::Error::other(failure)),
        }
    }

    fn failure(&self) -> Option<String> {
        let replicas = &self.replicas;
        let partitions = replicas.partitions();
        let stopped = || partitions.iter().find_map(|partition| partition.stopped());
        let of_group = |group: Group| match group.metrics() {
            metrics if metrics.waits_for_room => Some("the disk is full: free some space".to_owned()),
            metrics => (metrics.state == GroupState::Stopped).then(|| "a replica has stopped".to_owned()),
        };
        (replicas.wal.failure().map(|error| error.to_string()))
            .or_else(|| replicas.catalog.stopped())
            .or_else(stopped)
            .or_else(|| replicas.groups().find_map(of_group))
    }

    /// Stops the replicas. The log stays open.
    pub(super) async fn stop(&self) {
        self.replicas.begin_shutdown().await;
        self.replicas.stop_groups().await;
        self.replicas.stop_actors().await;
    }

    pub(super) async fn close(self) {
        self.stop().await;
        close_wal(&*self.replicas.vfs, &self.replicas.wal).await;
    }
}

/// Damage is `InvalidData`, and loses the advice that is meant for a serving node.
fn start_error(error: &StartError) -> io::Error {
    let text = error.to_string();
    if aside::is_damage(error) {
        return io::Error::new(io::ErrorKind::InvalidData, aside::without_advice(&text));
    }
    io::Error::other(text)
}

pub(super) fn missing(group: PartitionId, index: u64) -> io::Error {
    let name = crate::routing::group_name(group);
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("entry {index} of {name} is missing"),
    )
}

/// Rejects an entry that this node cannot apply, and adds the ids of the keys that its payloads need to
/// `keys`.
pub(super) fn inspect(
    group: PartitionId,
    entry: &WalEntry,
    level_max: FeatureLevel,
    keys: &mut BTreeSet<u32>,
) -> Result<(), OfflineError> {
    let too_new = |what: &dyn std::fmt::Display| {
        OfflineError::Rejected(format!(
            "entry {} of {} was written by a newer release of Laneway ({what}): upgrade this node",
            entry.index,
            crate::routing::group_name(group)
        ))
    };
    let Some(body) = proposal_in(entry).map_err(|error| too_new(&error))? else {
        return Ok(());
    };
    if group == PartitionId::CATALOG {
        let (_, decoded) = codec::decode_catalog_entry(&body).map_err(|error| too_new(&error))?;
        let mut levels = decoded.commands.iter().filter_map(|command| match command {
            CatalogCommand::Registry(write) if write.table == tables::FEATURE_LEVEL => {
                decode_level(write.value.as_ref()?)
            }
            _ => None,
        });
        let level = levels.find(|level| *level > level_max);
        return level.map_or(Ok(()), |level| Err(too_new(&format!("feature level {level}"))));
    }
    let (_, decoded, _) = codec::decode_entry(&body).map_err(|error| too_new(&error))?;
    for frame in codec::frames(&decoded.blob).map_while(Result::ok) {
        add_key_of(&frame.payload, keys);
    }
    Ok(())
}

/// Adds the id of the key that `payload` needs, if it is encrypted.
pub(super) fn add_key_of(payload: &Bytes, keys: &mut BTreeSet<u32>) {
    let in_body = || key_id_of(sealed_part(&Envelope::decode(payload.clone()).ok()?.1)?);
    // A job's result or progress has no envelope, and its prefix would pass for a key id.
    let key = key_id_of(sealed_part(payload).unwrap_or(payload)).or_else(in_body);
    keys.extend(key.filter(|_| keys.len() < KEYS_MAX));
    let packed = packed_values(payload).chain(packed_entries(payload));
    packed.for_each(|value| add_key_of(&value, keys));
}
