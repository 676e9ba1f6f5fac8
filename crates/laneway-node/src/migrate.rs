//! Brings data from below [`FeatureLevel::FLOOR`] up to it. No other module of the node knows older levels.
//!
//! 1. The node greets its peers, and exits if one still runs below the floor: [`check_peers`].
//! 2. It closes its directory to older releases, with [`fence`] and [`pin_floor`], and serves at the floor.
//! 3. The catalog's leader commits what the cluster has [`inherited`], and then the floor: [`commit_floor`].
//!
//! Each step can be repeated after a crash. A restored directory has no level file, so it takes all three.

pub(crate) mod fence;
pub(crate) mod inherited;

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use laneway_core::catalog::{CatalogCommand, CatalogMachine, CatalogReply};
use laneway_raft::{FeatureLevel, NodeIntroduction, greet, node_id, run_blocking};
use laneway_replica::Replicas;
use laneway_replica::level::{ClusterLevel, stored_level};
use laneway_replica::seams::Seams;
use laneway_storage::failpoint;
use laneway_storage::vfs::Vfs;

use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::level_file;
use crate::local_node::LocalNode;
use crate::options::NodeConfig;

/// The lowest level that a node of an earlier release offers while it has pinned none.
const UNPINNED: FeatureLevel = FeatureLevel(1);

/// Why a node does not start beside a running peer.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} at {address} runs below feature level {floor}, the lowest of this release; nothing was changed. \
     Either upgrade one release at a time, and run laneway ctl cluster finalize after each, or stop all nodes \
     and then start this release on each",
    floor = FeatureLevel::FLOOR
)]
pub struct PeerBelowFloor {
    node: u16,
    address: String,
}

/// Greets the peers, unless the directory has pinned the floor. It changes no file.
///
/// A peer that does not respond is taken to be stopped. If it returns with an older release than the previous
/// one, the handshake rejects it.
pub(crate) async fn check_peers(config: &NodeConfig, seams: &Seams) -> Result<(), PeerBelowFloor> {
    let Some(net) = &config.peers else {
        return Ok(());
    };
    let (vfs, dir) = (Arc::clone(&seams.vfs), config.data_dir.clone());
    let pinned = run_blocking(&*seams.vfs, move || level_file::read(&*vfs, &dir)).await;
    // Opening the directory reports an error of the file.
    if matches!(pinned, Ok(Ok(Some(level))) if level >= FeatureLevel::FLOOR) {
        return Ok(());
    }
    // A peer reads only the node's number before it responds.
    let us = &NodeIntroduction {
        cluster: config.cluster.clone(),
        cluster_id: 0,
        fingerprint: net.fingerprint,
        raft_id: node_id(config.node, 0),
        process: 0,
        founded: false,
        has_data_aside: false,
    };
    let peers = net.addresses.iter().filter(|(node, _)| **node != config.node);
    let greetings = peers.map(|(&node, address)| async move {
        let levels = greet(&*seams.transport, us.clone(), node, address).await?;
        let address = address.clone();
        runs_below_floor(&levels).then_some(PeerBelowFloor { node, address })
    });
    let responses = join_all(Vec::from_iter(greetings)).await;
    responses.into_iter().flatten().next().map_or(Ok(()), Err)
}

/// Whether a peer that offers `levels` lacks the floor, or was never finalized at it. One that has pinned
/// nothing is new, emptied or restored, and takes its cluster's level.
fn runs_below_floor(levels: &RangeInclusive<FeatureLevel>) -> bool {
    let (pinned, max) = (*levels.start(), *levels.end());
    max < FeatureLevel::FLOOR || (pinned != UNPINNED && pinned < FeatureLevel::FLOOR)
}

/// Closes the directory to releases below the floor. Must come before the first new log entry. Blocking.
pub(crate) fn pin_floor(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    level_file::raise(vfs, dir, FeatureLevel::FLOOR).map(drop)
}

/// Runs on the catalog's leader, after a read index. It needs a quorum and not every member, because a member
/// that returns pins the floor itself. It does nothing for a catalog that is new or has the floor.
pub(crate) async fn commit_floor(replicas: &Replicas, local: &LocalNode) -> Result<(), RequestError> {
    // A second run could overwrite the inherited entries after the first has committed the floor.
    let _running = local.migrating.lock().await;
    let (stored, entries) = {
        let catalog = replicas.catalog.machine();
        if !is_old(&catalog, local) {
            return Ok(());
        }
        (stored_level(&catalog), inherited::entries(&catalog))
    };
    for entry in entries {
        commit(replicas, CatalogCommand::Registry(entry)).await?;
        failpoint::hit("migrate-inherited");
    }
    commit(replicas, ClusterLevel::command(FeatureLevel::FLOOR, stored)).await?;
    failpoint::hit("migrate-committed");
    tracing::info!(
        from = stored.map(|(level, _)| level.0),
        feature_level = FeatureLevel::FLOOR.0,
        "data of an older release was migrated"
    );
    for note in inherited::notes(&replicas.catalog.machine()) {
        tracing::warn!(note, "this cluster differs from a new one");
    }
    Ok(())
}

fn is_old(catalog: &CatalogMachine, local: &LocalNode) -> bool {
    match stored_level(catalog) {
        Some((level, _)) => level < FeatureLevel::FLOOR,
        // Version 0.1 stored no level. A new cluster may also get a queue just before it has one.
        None => {
            !local.started_empty
                && (catalog.queues().next().is_some() || catalog.messages().queues().next().is_some())
        }
    }
}

async fn commit(replicas: &Replicas, command: CatalogCommand) -> Result<(), RequestError> {
    match replicas.catalog.propose(command).await?.answer {
        CatalogReply::Registry(Ok(_)) => Ok(()),
        reply => Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            format!("the catalog rejected a step of the migration, which will be repeated: {reply:?}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_runs_below_the_floor_unless_it_is_finalized_or_empty() {
        let floor = FeatureLevel::FLOOR.0;
        for (pinned, max, expected) in [
            (0, 0, true),
            (1, floor - 1, true),
            (floor - 1, floor - 1, true),
            (floor - 1, floor, true),
            (1, floor, false),
            (floor, floor, false),
            (floor + 1, floor + 1, false),
        ] {
            let levels = FeatureLevel(pinned)..=FeatureLevel(max);
            assert_eq!(runs_below_floor(&levels), expected, "{levels:?}");
        }
    }
}
