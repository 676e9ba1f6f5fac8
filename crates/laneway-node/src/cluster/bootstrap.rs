//! How a cluster comes to be, and how a node without data finds it.
//!
//! Only the node with the lowest number founds, and only once every node of the cluster file has said that it
//! has no data. It writes the voters down, has every node write the cluster's id down, and only then gives
//! the groups their first membership: so a founding that is cut short goes on after a restart, and no second
//! cluster can come to be beside it. Any node's [record](crate::bootstrap_record) of an earlier bootstrap
//! prevents a new one.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_raft::{NodeIntroduction, PeerView, Peers, run_blocking};
use tokio::sync::watch;

use super::Cluster;
use crate::background::report_error;
use crate::routing::{AtNode, Body, Done};

/// Between two looks at peers that have not answered.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Longest wait of the founder for what the other nodes' clocks show.
const CLOCKS_WAIT: Duration = Duration::from_secs(2);

/// Longest wait for a peer to write the cluster's id down.
const ANNOUNCE_WAIT: Duration = Duration::from_secs(5);

/// A wait that gets a line in the log, again and again.
const WAIT_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// What the peers allow.
enum Chance {
    /// There is a cluster: this one.
    Join(u64),
    /// All nodes are empty, and these are their raft ids.
    Found(Vec<u64>),
    /// All nodes are empty, and damaged data of these was moved aside: it may be all that there is.
    Refuse(Vec<u16>),
    /// All nodes are empty, and one of them knows of an earlier bootstrap.
    FoundedBefore,
    /// These nodes have not answered yet; when all have, it is for `founder` to found the cluster.
    Wait { missing: Vec<u16>, founder: u16 },
}

/// Runs once per start, until the node belongs to a cluster whose groups have a membership.
pub(super) async fn found_or_join(cluster: Arc<Cluster>, peers: Peers) {
    let local = Arc::clone(&cluster.router.local);
    if local.identity().cluster_id == 0 {
        let Some((cluster_id, voters)) = wait_for_chance(&cluster, &peers).await else {
            // A peer has told it meanwhile.
            return;
        };
        if let Err(error) = join(&cluster, &peers, cluster_id, voters).await {
            tracing::error!(%error, "the identity cannot be written: this node stays out of the cluster");
            return report_error(error);
        }
    }
    let identity = local.identity();
    if identity.voters.is_empty() {
        return;
    }
    let announcements = peers
        .nodes()
        .map(|peer| announce(&cluster, peer, identity.cluster_id));
    futures_util::future::join_all(announcements).await;
    let voters: std::collections::BTreeSet<u64> = identity.voters.iter().copied().collect();
    // Later partitions get their members from a split. A replica that was deleted keeps its vote, so it is
    // not initialized again.
    let initial = (0..identity.partitions)
        .map(PartitionId)
        .chain([PartitionId::CATALOG]);
    for group in initial.filter_map(|id| cluster.replicas.group(id)) {
        if let Err(error) = group.initialize(voters.clone()).await {
            tracing::error!(%error, "cannot bootstrap a group");
            report_error(error);
        }
    }
}

/// `None`: a peer has said to which cluster this node belongs.
async fn wait_for_chance(cluster: &Cluster, peers: &Peers) -> Option<(u64, Vec<u64>)> {
    let views: Vec<(u16, watch::Receiver<PeerView>)> = peers
        .nodes()
        .filter_map(|peer| Some((peer, peers.view(peer)?)))
        .collect();
    let local = &cluster.router.local;
    let mut last_logged: Option<(tokio::time::Instant, Discriminant<Chance>)> = None;
    let mut clocks_by: Option<tokio::time::Instant> = None;
    loop {
        let known: Vec<_> = views
            .iter()
            .map(|(peer, view)| (*peer, view.borrow().peer.clone()))
            .collect();
        let chance = chance(&local.introduction(), &known);
        let should_log = last_logged
            .is_none_or(|(at, logged)| logged != discriminant(&chance) || at.elapsed() >= WAIT_LOGGED_EVERY);
        if should_log {
            last_logged = Some((tokio::time::Instant::now(), discriminant(&chance)));
        }
        match chance {
            Chance::Join(cluster_id) => return Some((cluster_id, Vec::new())),
            Chance::Found(voters) => {
                // The first stamps follow the clocks of all: one that is wrong must not be the first to lead.
                let now = tokio::time::Instant::now();
                let by = *clocks_by.get_or_insert(now + CLOCKS_WAIT);
                if cluster.replicas.clock.has_heard_all() || now >= by {
                    return Some((rand::random::<u64>().max(1), voters));
                }
            }
            _ if !should_log => {}
            Chance::Refuse(nodes) => tracing::error!(
                ?nodes,
                "bootstrap blocked: no node has data, and these nodes moved corrupt data aside; restore their damaged-* directories, or delete them if they are not needed, then restart the nodes"
            ),
            Chance::FoundedBefore => tracing::error!(
                reason = cluster.router.bootstrap_refusal(),
                "refusing to bootstrap the cluster a second time"
            ),
            Chance::Wait { missing, founder } => {
                log_wait(&missing, founder, cluster.router.refusals().as_deref());
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
        if local.identity().cluster_id != 0 {
            return None;
        }
    }
}

fn log_wait(missing: &[u16], founder: u16, refusals: Option<&str>) {
    if let Some(reason) = refusals {
        tracing::info!(reason, "waiting to join the cluster: peers reject this node");
    } else if missing.is_empty() {
        tracing::info!(
            founder,
            "waiting for the lowest-numbered node to bootstrap the cluster"
        );
    } else {
        tracing::info!(
            ?missing,
            "waiting for all nodes of the cluster file to respond before bootstrap"
        );
    }
}

fn chance(us: &NodeIntroduction, peers: &[(u16, Option<NodeIntroduction>)]) -> Chance {
    let mut voters = vec![us.raft_id];
    let mut aside: Vec<u16> = us.has_data_aside.then(|| us.node()).into_iter().collect();
    let mut missing = Vec::new();
    for (peer, introduction) in peers {
        match introduction {
            Some(peer) if peer.cluster_id != 0 => return Chance::Join(peer.cluster_id),
            Some(peer) => {
                voters.push(peer.raft_id);
                aside.extend(peer.has_data_aside.then(|| peer.node()));
            }
            None => missing.push(*peer),
        }
    }
    let numbers = peers.iter().map(|(peer, _)| *peer);
    let founder = numbers.fold(us.node(), u16::min);
    let mut all = peers.iter().filter_map(|(_, peer)| peer.as_ref()).chain([us]);
    if missing.is_empty() && aside.is_empty() && all.any(|node| node.founded) {
        Chance::FoundedBefore
    } else if founder != us.node() || !missing.is_empty() {
        Chance::Wait { missing, founder }
    } else if aside.is_empty() {
        Chance::Found(voters)
    } else {
        Chance::Refuse(aside)
    }
}

async fn join(cluster: &Cluster, peers: &Peers, cluster_id: u64, voters: Vec<u64>) -> Result<(), String> {
    let (local, peers) = (Arc::clone(&cluster.router.local), peers.clone());
    let vfs = Arc::clone(local.vfs());
    let joined = run_blocking(&*vfs, move || local.join(&peers, cluster_id, voters)).await;
    match joined {
        Ok(Ok(true)) => {
            cluster.replicas.catalog.set_cluster_id(cluster_id);
            Ok(())
        }
        Ok(Ok(false)) => Err("this node belongs to another cluster".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Has a peer write the cluster's id down, however long it takes to reach it.
async fn announce(cluster: &Cluster, peer: u16, cluster_id: u64) {
    let mut last = String::new();
    loop {
        match cluster
            .router
            .ask_node(peer, ANNOUNCE_WAIT, &Founded(cluster_id))
            .await
        {
            Ok(_) => return,
            Err(error) => {
                let error = error.to_string();
                if error != last {
                    tracing::info!(peer, %error, "the cluster's id is not known there yet");
                    last = error;
                }
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Announces the cluster's id to a peer.
#[derive(Debug)]
pub(crate) struct Founded(u64);

impl Body for Founded {
    fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let id = bytes[..].try_into().map_err(|_| "the cluster's id has 8 bytes")?;
        Ok(Self(u64::from_le_bytes(id)))
    }
}

impl AtNode for Founded {
    type Host = Cluster;
    type Answer = Done;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<Done, String> {
        let peers = cluster.router.peers.as_ref().ok_or("this node has no peers")?;
        if self.0 == 0 {
            return Err("0 is no cluster's id".to_owned());
        }
        join(cluster, peers, self.0, Vec::new()).await?;
        Ok(Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn introduction(node: u16, cluster_id: u64) -> NodeIntroduction {
        NodeIntroduction {
            cluster: "c".to_owned(),
            cluster_id,
            fingerprint: 0,
            raft_id: laneway_raft::node_id(node, 7),
            process: 0,
            founded: cluster_id != 0,
            has_data_aside: false,
        }
    }

    fn chance_of(us: u16, peers: &[(u16, Option<u64>)]) -> Chance {
        let peers: Vec<_> = peers
            .iter()
            .map(|(peer, cluster)| (*peer, cluster.map(|cluster| introduction(*peer, cluster))))
            .collect();
        chance(&introduction(us, 0), &peers)
    }

    #[test]
    fn only_the_lowest_of_all_empty_nodes_founds() {
        assert!(matches!(
            chance_of(1, &[(2, Some(0)), (3, Some(0))]),
            Chance::Found(voters) if voters.len() == 3
        ));
        assert!(matches!(
            chance_of(2, &[(1, Some(0)), (3, Some(0))]),
            Chance::Wait { missing, founder: 1 } if missing.is_empty()
        ));
    }

    #[test]
    fn nobody_founds_over_damaged_data() {
        let mut peers = [(2, Some(introduction(2, 0))), (3, Some(introduction(3, 0)))];
        peers[1].1.as_mut().unwrap().has_data_aside = true;
        let chance = |peers: &[_]| chance(&introduction(1, 0), peers);
        assert!(matches!(chance(&peers), Chance::Refuse(nodes) if nodes == [3]));
        peers[0].1.as_mut().unwrap().cluster_id = 9;
        assert!(matches!(chance(&peers), Chance::Join(9)));
    }

    #[test]
    fn nobody_founds_while_a_node_has_not_answered() {
        assert!(matches!(
            chance_of(1, &[(2, Some(0)), (3, None)]),
            Chance::Wait { missing, founder: 1 } if missing == [3]
        ));
    }

    #[test]
    fn empty_node_joins_the_cluster_of_any_peer() {
        assert!(matches!(
            chance_of(1, &[(2, None), (3, Some(9))]),
            Chance::Join(9)
        ));
    }
}
