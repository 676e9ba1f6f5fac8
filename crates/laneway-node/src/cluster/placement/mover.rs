//! Moves the groups that this node leads towards their assignments: add a learner, let it catch up, swap
//! voters.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::{Group, Members, node_number};
use tokio::time::{Instant, timeout};

use super::{Cluster, OpenReplica};
use crate::api::NodeState;
use crate::background::report_error;
use crate::routing::join::join_all;
use crate::routing::layout::{Assignment, Layout};

/// Keeps a group that lost its quorum from holding up the others.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The Raft id of each responding peer, and since when it has responded.
type Alive = HashMap<u16, (u64, Instant)>;

#[derive(Debug, Default)]
pub(in crate::cluster) struct Mover {
    /// Each led group's commit index in the previous round. A replica that has reached it is in sync.
    committed: BTreeMap<PartitionId, u64>,
}

impl Mover {
    pub(in crate::cluster) async fn round(&mut self, cluster: &Cluster, layout: &Layout, alive: &Alive) {
        let before = std::mem::take(&mut self.committed);
        let us = cluster.router.local.identity().raft_id();
        let mut steps = Vec::new();
        for id in cluster.hosted_groups().filter(|id| cluster.router.serves(*id)) {
            let Some(group) = cluster.replicas.group(id) else {
                continue;
            };
            self.committed
                .extend(group.metrics().committed.map(|index| (id, index)));
            let (Some(assignment), Some(committed)) = (layout.assignments.get(&id), before.get(&id)) else {
                continue;
            };
            let mut matched = group.matched();
            matched.retain(|id, index| *index >= Some(*committed) && is_alive(alive, *id));
            let in_sync = matched.into_keys().chain([us]).collect();
            let step = Step {
                cluster,
                layout,
                assignment,
                alive,
                id,
                us,
                members: group.members(),
                group,
                in_sync,
            };
            steps.push(async move {
                if let Ok(Err(error)) = timeout(STEP_TIMEOUT, step.run()).await
                    && cluster.replicas.leads(id)
                {
                    report_error(format_args!("cannot move a replica of partition {id}: {error}"));
                }
            });
        }
        join_all(steps).await;
    }
}

fn is_alive(alive: &Alive, raft_id: u64) -> bool {
    alive
        .get(&node_number(raft_id))
        .is_some_and(|(running, _)| *running == raft_id)
}

struct Step<'a> {
    cluster: &'a Cluster,
    layout: &'a Layout,
    assignment: &'a Assignment,
    alive: &'a Alive,
    id: PartitionId,
    us: u64,
    group: Group,
    members: Members,
    in_sync: BTreeSet<u64>,
}

impl Step<'_> {
    async fn run(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (partition, group, members) = (self.id, &self.group, &self.members);
        if members.joint {
            return Ok(group.finish_change().await.map(drop)?);
        }
        let is_catalog = partition == PartitionId::CATALOG;
        let wanted = self.raft_ids(self.assignment.voters.iter());
        let replicas = if is_catalog {
            self.raft_ids(self.layout.nodes.keys())
        } else {
            wanted.clone()
        };
        for learner in members.learners.difference(&replicas) {
            group.remove_learner(*learner).await?;
        }
        for &replica in replicas.difference(&self.in_sync) {
            let (node, is_member) = (node_number(replica), members.contains(replica));
            if is_alive(self.alive, replica)
                && self
                    .cluster
                    .open_at(node, OpenReplica { partition, is_member })
                    .await
                && !is_member
            {
                tracing::info!(%partition, node, "copying a replica");
                group.add_learner(replica).await?;
            }
        }
        let mut voters = next_voters(
            &members.voters,
            &wanted,
            self.assignment.voters.len(),
            &self.in_sync,
            self.us,
        );
        // A leader does not remove itself. Its successor does.
        let is_surplus = voters.insert(self.us);
        if voters != members.voters {
            tracing::info!(%partition, nodes = ?voters.iter().copied().map(node_number).collect::<Vec<_>>(), "changing voters");
            if is_catalog {
                group.set_voters_and_demote(voters).await?;
            } else {
                group.set_voters(voters).await?;
            }
        } else if let Some(successor) = self.successor(&wanted, is_surplus) {
            tracing::info!(%partition, to = node_number(successor), "transferring leadership off this node");
            group.transfer_leader(successor).await?;
        }
        Ok(())
    }

    /// The replicas that stand for these nodes. A new data directory replaces a member only after the
    /// takeover time.
    fn raft_ids<'n>(&self, nodes: impl Iterator<Item = &'n u16>) -> BTreeSet<u64> {
        let raft_id = |node: &u16| {
            let member = self
                .members
                .voters
                .iter()
                .chain(&self.members.learners)
                .find(|id| node_number(**id) == *node);
            let running = self.alive.get(node).filter(|(id, since)| {
                member.is_none() || self.members.contains(*id) || since.elapsed() >= self.cluster.takeover
            });
            if *node == node_number(self.us) {
                Some(self.us)
            } else {
                running.map(|(id, _)| id).or(member).copied()
            }
        };
        nodes.filter_map(raft_id).collect()
    }

    /// The voter to transfer leadership to, if this node must not keep it.
    fn successor(&self, wanted: &BTreeSet<u64>, is_surplus: bool) -> Option<u64> {
        let is_active = |id| self.layout.state(node_number(id)) == NodeState::Active;
        let candidates = wanted
            .intersection(&self.in_sync)
            .copied()
            .filter(|id| self.members.voters.contains(id));
        let best =
            candidates.max_by_key(|id| (is_active(*id), Some(node_number(*id)) == self.assignment.leader))?;
        (is_surplus || !is_active(self.us) && is_active(best)).then_some(best)
    }
}

/// Promotes the wanted replicas that are in sync, and removes unwanted voters down to `count`, the leader
/// last.
///
/// A voter that is in sync goes only if `count` others are, so a move never lowers the number of current
/// copies.
pub(super) fn next_voters(
    voters: &BTreeSet<u64>,
    wanted: &BTreeSet<u64>,
    count: usize,
    in_sync: &BTreeSet<u64>,
    leader: u64,
) -> BTreeSet<u64> {
    let mut next = voters | &(wanted & in_sync);
    let mut unwanted: Vec<_> = voters.difference(wanted).collect();
    // A node's former data directory goes first: with two votes, that node's loss would cost the quorum.
    let is_replaced = |id: u64| {
        (wanted & in_sync)
            .iter()
            .any(|new| node_number(*new) == node_number(id))
    };
    unwanted.sort_by_key(|id| (!is_replaced(**id), in_sync.contains(id), **id == leader));
    for id in unwanted {
        let copies = if in_sync.contains(id) {
            next.intersection(in_sync).count()
        } else {
            next.len()
        };
        if copies > count {
            next.remove(id);
        }
    }
    if next.intersection(in_sync).count() * 2 > next.len() {
        next
    } else {
        voters.clone()
    }
}
