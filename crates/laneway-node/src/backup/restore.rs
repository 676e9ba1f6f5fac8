//! Unpacks a backup into the data directory of a new cluster's first node.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use laneway_core::access::ApiKeyId;
use laneway_core::catalog::CatalogEntry;
use laneway_core::ids::PartitionId;
use laneway_core::time::Stamps;
use laneway_raft::{GENERATION_MAX, offline};
use laneway_storage::backup::{BackupHeader, BackupReader, BackupSummary};
use laneway_storage::snapshot::{Generation, IncomingSnapshot};
use laneway_storage::vfs::Vfs;
use laneway_storage::wal::WalEntry;

use super::offline::{DataDir, OfflineError, lock};
use super::{AUTHENTICATION, FEATURE_LEVEL, replay_settings, too_new};
use crate::cluster::restored;
use crate::identity::{Identity, LOCK_FILE};
use crate::options::NodeConfig;

/// Restores into an empty or missing data directory. A failure leaves no data there. Blocking.
///
/// If the backup's cluster required credentials or had API keys, `if_authenticated` can reject it.
pub fn restore_on(
    vfs: Arc<dyn Vfs>,
    backup: impl Read,
    config: &NodeConfig,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    let (reader, header) = BackupReader::open(backup)?;
    check_header(&header, config, &if_authenticated)?;
    let dir = &config.data_dir;
    vfs.create_dir_all(dir)?;
    // Before locking, to leave no lock file among other data, and again in case a node ran in between.
    check_empty(&*vfs, dir)?;
    let _lock = lock(&*vfs, dir)?;
    check_empty(&*vfs, dir)?;
    // The first error is the one to report.
    unpack(&vfs, reader, header, config, if_authenticated)
        .inspect_err(|_| drop(restored::delete_data(&*vfs, dir)))
}

/// Fails unless a node with this configuration can restore the backup.
pub(crate) fn check_header(
    header: &BackupHeader,
    config: &NodeConfig,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<(), OfflineError> {
    if let Some(reason) = too_new(header) {
        return Err(OfflineError::Rejected(reason));
    }
    if header.settings.iter().any(|(key, _)| key == AUTHENTICATION) {
        if_authenticated()?;
    }
    let configured = replay_settings(config.partitions, &config.limits);
    let differing = header.settings.iter().filter(|setting| {
        ![AUTHENTICATION, FEATURE_LEVEL].contains(&setting.0.as_str()) && !configured.contains(setting)
    });
    let needed: Vec<_> = differing
        .map(|(key, value)| format!("{} = {value}", key.escape_debug()))
        .collect();
    if !needed.is_empty() {
        return Err(OfflineError::Rejected(format!(
            "the backup needs these settings on every node: {}",
            needed.join(", ")
        )));
    }
    Ok(())
}

pub(crate) fn check_empty(vfs: &dyn Vfs, dir: &Path) -> Result<(), OfflineError> {
    match vfs
        .list(dir)?
        .iter()
        .find(|name| ![LOCK_FILE, "lost+found"].contains(&name.as_str()))
    {
        Some(name) => Err(OfflineError::Rejected(format!(
            "the directory is not empty (it holds {name:?}): move its content away, or choose another data_dir"
        ))),
        None => Ok(()),
    }
}

fn unpack(
    vfs: &Arc<dyn Vfs>,
    mut reader: BackupReader<impl Read>,
    header: BackupHeader,
    config: &NodeConfig,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    // A node rejects a catalog without an identity, which is written last. So an interrupted restore never
    // serves.
    vfs.create_dir_all(&config.data_dir.join("catalog"))?;
    let data = DataDir::open(Arc::clone(vfs), config)?;
    for group in header.groups() {
        unpack_group(&mut reader, &data, group, |_| Ok(()))?;
    }
    let (partitions, wall) = (header.partitions, header.created);
    let summary = reader.finish(header)?;
    // Fails here, rather than at the start, if a row or command cannot be read.
    for id in 0..partitions {
        data.replay_partition(PartitionId(id))?;
    }
    let catalog = data.replay_catalog()?;
    if catalog.api_keys_from(ApiKeyId(0)).next().is_some() {
        if_authenticated()?;
    }
    let stamps = Stamps {
        wall,
        ..catalog.stamps()
    };
    let identity = Identity {
        cluster: config.cluster.clone(),
        cluster_id: restored::cluster_id(summary.checksum),
        node: config.node,
        generation: rand::random::<u64>() & GENERATION_MAX,
        partitions: config.partitions,
        voters: Vec::new(),
    };
    data.reset_members(
        identity.raft_id(),
        partitions,
        CatalogEntry {
            stamps,
            commands: Vec::new(),
        },
    )?;
    restored::mark_undecided(&**vfs, &config.data_dir, &data.wal)?;
    identity
        .write(&**vfs, &config.data_dir)
        .map_err(io::Error::other)?;
    Ok(summary)
}

pub(crate) fn unpack_group(
    reader: &mut BackupReader<impl Read>,
    data: &DataDir,
    group: PartitionId,
    mut inspect: impl FnMut(&WalEntry) -> Result<(), OfflineError>,
) -> Result<(), OfflineError> {
    let (offer, base) = (reader.begin_group(group)?, data.path_of(group));
    let snapshot = IncomingSnapshot::open(Arc::clone(&data.vfs), base.clone(), offer.clone())
        .map_err(io::Error::other)?;
    reader.read_files::<OfflineError>(&offer, |file, at, chunk| {
        Ok(snapshot.write(file, at, chunk).map_err(io::Error::other)?)
    })?;
    if !snapshot.check().map_err(io::Error::other)?.is_empty() {
        return Err(io::Error::other("a file differs from what was just written: check the disk").into());
    }
    Generation::switch(&data.vfs, &base, offer.id, offer.applied).map_err(io::Error::other)?;
    data.wal
        .restart_behind(group, offer.applied)
        .map_err(io::Error::other)?;
    while let Some(entries) = reader.next_entries()? {
        entries.iter().try_for_each(&mut inspect)?;
        offline::append(&data.wal, group, entries)?;
    }
    Ok(())
}
