//! Membership and leadership of the groups, and changes to them.

pub(crate) mod advice;
mod balancer;
mod bootstrap;
mod catch_up;
mod change;
pub(crate) mod clock_guard;
pub(crate) mod corruption;
mod disk_latency;
pub(crate) mod links;
pub(crate) mod load;
mod maintenance;
mod member_check;
pub(crate) mod operation;
pub(crate) mod overrides;
pub(crate) mod pending_nodes;
mod ping;
pub(crate) mod placement;
mod probe;
pub(crate) mod recovery;
mod repair;
pub(crate) mod replica_views;
pub(crate) mod requests;
pub(crate) mod restored;
mod silence;
pub(crate) mod totals;
mod withdrawal;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{join, join_all};
use laneway_core::ids::PartitionId;
use laneway_raft::{GENERATION_MAX, node_number};
use laneway_replica::Replicas;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::advice::Avoid;
use self::disk_latency::DiskLatency;
pub use self::load::{HotSpot, NodeLoad, PartitionLoad};
pub use self::operation::{Operation, OperationId};
pub use self::overrides::{LeaderChange, LeaderOverrides};
pub use self::recovery::{RecoveredGroup, RecoveryReport, RecoverySource};
use crate::api::{
    ClusterChange, ClusterChanged, ClusterGroup, ClusterMember, ClusterNode, ClusterStatus, ErrorClass,
    ErrorCode, RequestError,
};
use crate::background::{Runner, Task};
use crate::cluster::catch_up::CatchUp;
use crate::cluster::clock_guard::ClockGuard;
use crate::options::PeerNetOptions;
use crate::routing::fanout::batched;
use crate::routing::{AtLeader, Router};

pub(crate) use bootstrap::Founded;
pub(crate) use change::ChangeMember;
pub(crate) use ping::Ping;

/// The longest wait for a leader to describe its group. After it, the local replica's view is used.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a change is retried after its outcome or its leader was lost.
const REPEAT_MAX: Duration = Duration::from_secs(10);

/// The pause between those retries.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// With fewer voters, a group has no quorum while one of them copies its data again.
pub(crate) const VOTERS_MIN: usize = 3;

/// Membership, leadership balance and health of this node within its cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    router: Arc<Router>,
    replicas: Arc<Replicas>,
    /// The addresses in the cluster file, for display.
    addresses: BTreeMap<u16, String>,
    takeover: Duration,
    disk_latency: DiskLatency,
    advice: advice::Cache,
    broken_links: links::BrokenLinks,
    placement: placement::State,
    /// The latest rates of the replicas here.
    loads: Mutex<BTreeMap<PartitionId, load::PartitionLoad>>,
    last_totals: totals::LastTotals,
    recovery: recovery::Token,
    /// The partition count when this node first passed its own probe.
    partitions_when_ready: OnceLock<usize>,
    pub(crate) clock_guard: Arc<ClockGuard>,
    pub(crate) catch_up: CatchUp,
    pub(crate) withdrawal: withdrawal::Withdrawal,
    pub(crate) requests: requests::Requests,
    /// Why the data was marked as corrupt.
    pub(crate) corruption: OnceLock<String>,
    /// Set by the archiver while this node cannot use the archive.
    pub(crate) lacks_archive: AtomicBool,
}

impl Cluster {
    pub(crate) fn new(
        router: Arc<Router>,
        net: Option<PeerNetOptions>,
        clock_guard: Arc<ClockGuard>,
    ) -> Self {
        router.refresh_layout();
        Self {
            replicas: Arc::clone(&router.replicas),
            router,
            takeover: Duration::from_millis(net.as_ref().map_or(0, |net| net.takeover_ms)),
            addresses: net.map(|net| net.addresses).unwrap_or_default(),
            disk_latency: DiskLatency::default(),
            advice: advice::Cache::default(),
            broken_links: links::BrokenLinks::default(),
            placement: placement::State::default(),
            loads: Mutex::default(),
            last_totals: totals::LastTotals::default(),
            recovery: recovery::Token::default(),
            partitions_when_ready: OnceLock::new(),
            clock_guard,
            catch_up: CatchUp::default(),
            withdrawal: withdrawal::Withdrawal::default(),
            requests: requests::Requests::default(),
            corruption: OnceLock::new(),
            lacks_archive: AtomicBool::new(false),
        }
    }

    /// Starts the background tasks.
    pub(crate) fn spawn_tasks(self: &Arc<Self>, runner: &Runner) {
        runner.spawn(Task::ClockGuard, &self.clock_guard, ClockGuard::run);
        runner.spawn(Task::Load, self, |it| async move { it.measure_load().await });
        let Some(peers) = &self.router.peers else {
            return;
        };
        let with_peers = (Arc::clone(self), peers.clone());
        runner.spawn(Task::PendingNodes, self, pending_nodes::add_pending_nodes);
        runner.spawn(Task::Bootstrap, &with_peers, |(cluster, peers)| {
            bootstrap::found_or_join(cluster, peers)
        });
        runner.spawn(Task::Membership, self, |cluster| {
            let (takeover, vfs) = (cluster.takeover, Arc::clone(&cluster.replicas.vfs));
            maintenance::run(cluster, takeover, vfs)
        });
        runner.spawn(Task::DiskLatency, self, |cluster| async move {
            cluster.disk_latency.watch(&cluster.replicas.wal).await
        });
        runner.spawn(Task::Withdrawal, self, |it| async move {
            join(it.watch_faults(), it.watch_links()).await;
        });
        runner.spawn_per_peer(Task::Pings, peers, self, ping::ask);
        runner.spawn(Task::MemberCheck, &with_peers, |(cluster, peers)| async move {
            member_check::watch(&cluster, &peers).await
        });
        runner.spawn(Task::CatchUp, self, |cluster| async move {
            catch_up::watch(&cluster).await
        });
        self.spawn_placement_tasks(runner, peers);
        runner.on_catalog_leader(Task::LeaderBalance, &self.replicas, self, |cluster, samples| {
            Box::pin(cluster.balance(samples))
        });
        let records = runner.clone();
        runner.spawn(Task::Fencing, &with_peers, move |(cluster, peers)| {
            recovery::fence::watch(cluster, peers, records.clone())
        });
        runner.spawn(Task::MissingMessages, self, corruption::check_gaps);
    }

    /// The cluster as this node and the reachable leaders see it. Works without a quorum.
    pub(crate) async fn cluster(&self) -> ClusterStatus {
        let described = self.router.group_ids().map(|group| self.describe(group));
        let mut groups = batched(join_all(described)).await;
        self.add_running_replicas(&mut groups).await;
        let identity = self.router.local.identity();
        let mut nodes: BTreeMap<u16, ClusterNode> = BTreeMap::new();
        for member in groups.iter().flat_map(|group| &group.members) {
            nodes
                .entry(member.node)
                .or_insert_with(|| self.describe_node(member.node));
        }
        let peers = self.router.peers.iter().flat_map(|peers| peers.nodes());
        for node in peers.chain([identity.node]) {
            nodes.entry(node).or_insert_with(|| self.describe_node(node));
        }
        let lacks = self
            .router
            .group_ids()
            .map(|group| (group, self.router.why_unavailable(group)));
        ClusterStatus {
            unserved: lacks.filter_map(|(group, lack)| Some((group, lack?))).collect(),
            cluster: identity.cluster,
            cluster_id: format!("{:016x}", identity.cluster_id),
            node: identity.node,
            nodes: nodes.into_values().collect(),
            groups,
        }
    }

    fn describe_node(&self, node: u16) -> ClusterNode {
        let raft_id = self.router.raft_id_of(node);
        let trouble = self.router.trouble_with(node);
        ClusterNode {
            node,
            address: self.address_of(self.router.layout().as_deref(), node),
            connected: raft_id.is_some() && trouble.is_none(),
            generation: raft_id.map(generation),
            trouble,
        }
    }

    /// Whether the cluster file of this node lists `node`.
    pub(crate) fn knows_node(&self, node: u16) -> bool {
        self.addresses.contains_key(&node) || node == self.router.local.identity().node
    }

    async fn describe(&self, group: PartitionId) -> ClusterGroup {
        let word = self
            .router
            .at_group_with(self, self.router.leader_deadline(), group, DescribeGroup);
        match tokio::time::timeout(LEADER_TIMEOUT, word).await {
            Ok(Ok(described)) => described,
            Ok(Err(_)) | Err(_) => self.describe_here(group),
        }
    }

    /// The local replica's view of a group. The progress of a node that does not respond is left out.
    fn describe_here(&self, partition: PartitionId) -> ClusterGroup {
        let Some(group) = self.replicas.group(partition) else {
            return ClusterGroup {
                partition,
                term: 0,
                leader: None,
                members: Vec::new(),
            };
        };
        let (members, mut matched) = (group.members(), group.matched());
        matched.retain(|raft_id, _| self.is_responding(*raft_id));
        let leadership = group.leadership();
        if leadership.is_self
            && let Some(us) = leadership.leader
        {
            matched.insert(us, group.metrics().last_index);
        }
        let member = |raft_id: u64, voter| ClusterMember {
            node: node_number(raft_id),
            generation: generation(raft_id),
            voter,
            matched: matched.get(&raft_id).copied().flatten(),
        };
        let voters = members.voters.iter().map(|id| member(*id, true));
        let learners = members.learners.iter().map(|id| member(*id, false));
        ClusterGroup {
            partition,
            term: leadership.term,
            leader: leadership.leader.map(node_number),
            members: voters.chain(learners).collect(),
        }
    }

    /// Whether the process with this Raft id responds.
    fn is_responding(&self, raft_id: u64) -> bool {
        let node = node_number(raft_id);
        self.router.raft_id_of(node) == Some(raft_id) && self.router.liveness.answers(node)
    }

    /// Adds or removes a node, or transfers leadership. Idempotent.
    pub(crate) async fn change_cluster(&self, change: ClusterChange) -> Result<ClusterChanged, RequestError> {
        let changed = self.change_groups(change).await;
        changed.map_err(|error| error.advising("retry the change, which is idempotent"))
    }

    async fn change_groups(&self, change: ClusterChange) -> Result<ClusterChanged, RequestError> {
        if let Some(layout) = self.router.refresh_layout().layout
            && let Some(changed) = self.change_through_layout(&layout, change).await?
        {
            return Ok(changed);
        }
        let only = match change {
            ClusterChange::AddNode(_) | ClusterChange::RemoveNode(_) => None,
            ClusterChange::TransferLeader(only, _) => only,
        };
        self.check_change(change, change.node())?;
        let member = match change {
            ClusterChange::AddNode(node) => ChangeMember::Add(node),
            ClusterChange::RemoveNode(node) => ChangeMember::Remove(node),
            ClusterChange::TransferLeader(_, node) => ChangeMember::Lead(node),
        };
        if let ClusterChange::RemoveNode(node) = change {
            // If one group refuses, none may change.
            for group in self.router.group_ids() {
                self.change_group(group, ChangeMember::MayRemove(node)).await?;
            }
        }
        let mut changed = Vec::new();
        let count = self.replicas.partition_count();
        for group in self.change_order(member) {
            let is_elsewhere = self
                .router
                .layout()
                .is_some_and(|layout| layout.excludes(group, change.node()));
            let is_meant = only.map_or(
                !is_elsewhere || !matches!(member, ChangeMember::Lead(_)),
                |only| only == group,
            );
            if is_meant && self.change_group(group, member).await? {
                changed.push(group);
            }
        }
        self.check_no_split_since(count, member)?;
        changed.sort_unstable();
        Ok(ClusterChanged { changed })
    }

    async fn change_group(&self, group: PartitionId, change: ChangeMember) -> Result<bool, RequestError> {
        let mut deadline = None;
        let mut repeated = false;
        let changed = loop {
            let outcome = self
                .router
                .at_group_with(self, self.router.leader_deadline(), group, change)
                .await;
            let (lost, moved) = match &outcome {
                Err(error) if error.class == ErrorClass::OutcomeUnknown => (true, false),
                Err(error) => (
                    false,
                    error.is_no_leader() && self.lack_of_quorum(group).is_none(),
                ),
                Ok(_) => (false, false),
            };
            let again = (lost || moved)
                && Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + REPEAT_MAX);
            if !again {
                // The attempt whose outcome was lost may have made the change.
                break outcome.map(|changed| changed || repeated);
            }
            repeated |= lost;
            tokio::time::sleep(REPEAT_PAUSE).await;
        };
        changed.map_err(|error| match self.lack_of_quorum(group) {
            Some(why) if error.is_no_leader() => {
                RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, why)
            }
            _ => error,
        })
    }

    /// Describes a missing quorum.
    fn lack_of_quorum(&self, group: PartitionId) -> Option<String> {
        let us = self.router.local.identity().raft_id();
        let voters = self.replicas.group(group)?.members().voters;
        let there = voters
            .iter()
            .filter(|id| **id == us || self.is_responding(**id))
            .count();
        (there <= voters.len() / 2).then(|| {
            format!(
                "partition {group} has no quorum: {there} of its {} voters can be reached from here, which is not more than half; start nodes or fix the network, then retry",
                voters.len()
            )
        })
    }

    fn check_group(&self, group: PartitionId) -> Result<(), RequestError> {
        if self.router.group_ids().any(|id| id == group) {
            return Ok(());
        }
        let message = format!("there is no partition {group}: see laneway ctl cluster status");
        Err(RequestError::of(
            ErrorClass::NotFound,
            ErrorCode::NotFound,
            message,
        ))
    }

    fn check_change(&self, change: ClusterChange, node: u16) -> Result<(), RequestError> {
        let refused = |class, code, message| Err(RequestError::of(class, code, message));
        if let ClusterChange::TransferLeader(Some(group), _) = change {
            self.check_group(group)?;
        }
        if matches!(change, ClusterChange::AddNode(_)) && !self.addresses.contains_key(&node) {
            let message = if self.router.peers.is_some() {
                format!(
                    "node {node} is not in the cluster file of this node: give its address with --peer HOST:PORT, which needs no change of [[nodes]]"
                )
            } else {
                "this node runs by itself: docs/scaling.md says how it gets others; to try a cluster on one machine, use laneway dev --nodes 3".to_owned()
            };
            return refused(ErrorClass::Conflict, ErrorCode::Conflict, message);
        }
        Ok(())
    }
}

fn generation(raft_id: u64) -> String {
    format!("{:012x}", raft_id & GENERATION_MAX)
}

/// The group as its leader sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DescribeGroup;

impl AtLeader<Cluster> for DescribeGroup {
    const WRITES: bool = false;
    type Answer = ClusterGroup;

    async fn run(self, cluster: &Cluster, group: PartitionId) -> Result<ClusterGroup, RequestError> {
        Ok(cluster.describe_here(group))
    }
}
