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
use laneway_storage::vfs::{RealVfs, Vfs};
use laneway_storage::wal::WalEntry;

use super::offline::{DataDir, OfflineError, lock};
use super::{AUTHENTICATION, FEATURE_LEVEL, replay_settings, too_new};
use crate::cluster::restored;
use crate::identity::{Identity, LOCK_FILE};
use crate::options::NodeOptions;

/// Restores into an empty or missing data directory. A failure leaves no data there. Blocking.
pub fn restore(backup: impl Read, options: &NodeOptions) -> Result<BackupSummary, OfflineError> {
    restore_checked(backup, options, || Ok(()))
}

/// Like [`restore`]. If the backup's cluster required credentials or had API keys, `if_authenticated` can
/// reject it.
pub fn restore_checked(
    backup: impl Read,
    options: &NodeOptions,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    restore_on(Arc::new(RealVfs), backup, options, if_authenticated)
}

/// Like [`restore_checked`], on the given file system.
pub fn restore_on(
    vfs: Arc<dyn Vfs>,
    backup: impl Read,
    options: &NodeOptions,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    let (reader, header) = BackupReader::open(backup)?;
    check_header(&header, options, &if_authenticated)?;
    let dir = &options.data_dir;
    vfs.create_dir_all(dir)?;
    // Before locking, to leave no lock file among other data, and again in case a node ran in between.
    check_empty(&*vfs, dir)?;
    let _lock = lock(&*vfs, dir)?;
    check_empty(&*vfs, dir)?;
    // The first error is the one to report.
    unpack(&vfs, reader, header, options, if_authenticated)
        .inspect_err(|_| drop(restored::delete_data(&*vfs, dir)))
}

/// Fails unless a node with these options can restore the backup.
pub(crate) fn check_header(
    header: &BackupHeader,
    options: &NodeOptions,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<(), OfflineError> {
    if let Some(reason) = too_new(header) {
        return Err(OfflineError::Rejected(reason));
    }
    if header.settings.iter().any(|(key, _)| key == AUTHENTICATION) {
        if_authenticated()?;
    }
    let configured = replay_settings(options.partitions, &options.limits);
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
    options: &NodeOptions,
    if_authenticated: impl Fn() -> Result<(), OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    // A node rejects a catalog without an identity, which is written last. So an interrupted restore never
    // serves.
    vfs.create_dir_all(&options.data_dir.join("catalog"))?;
    let data = DataDir::open(Arc::clone(vfs), options)?;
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
        cluster: options.cluster.clone(),
        cluster_id: restored::cluster_id(summary.checksum),
        node: options.node,
        generation: rand::random::<u64>() & GENERATION_MAX,
        partitions: options.partitions,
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
    restored::mark_undecided(&**vfs, &options.data_dir, &data.wal)?;
    identity
        .write(&**vfs, &options.data_dir)
        .map_err(io::Error::other)?;
    Ok(summary)
}

pub(crate) fn unpack_group(
    reader: &mut BackupReader<impl Read>,
    data: &DataDir<'_>,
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
