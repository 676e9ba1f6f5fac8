//! Each node turns its replicas' counters into rates, and reports those of the partitions that it leads.

use std::collections::BTreeMap;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_raft::node_number;
use laneway_replica::load::Work;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{Cluster, LEADER_TIMEOUT};
use crate::routing::{AtNode, unit_body};

/// Rates are averages over this time.
pub(super) const WINDOW: Duration = Duration::from_secs(5);

/// The partitions that one node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeLoad {
    pub node: u16,
    pub led: BTreeMap<PartitionId, PartitionLoad>,
}

/// [`Work`] per second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionLoad {
    pub commands: f64,
    pub(super) spread_commands: f64,
    pub bytes: f64,
    pub actor_seconds: f64,
    pub hottest: Vec<HotSpot>,
    pub(super) voters: Vec<u16>,
}

/// A lane, or a whole queue, and the messages that it gets per second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HotSpot {
    pub queue: QueueId,
    pub lane: Option<String>,
    pub messages: f64,
}

impl Cluster {
    /// Runs until the task is aborted.
    pub(super) async fn measure_load(&self) {
        loop {
            let partitions = self.replicas.partitions();
            let before: Vec<Work> = partitions.iter().map(|partition| partition.work()).collect();
            let started = Instant::now();
            sleep(WINDOW).await;
            let seconds = started.elapsed().as_secs_f64();
            let rate = |count: u64| count as f64 / seconds;
            let loads = partitions.iter().zip(before).map(|(partition, before)| {
                let now = partition.work();
                let hottest = partition.take_hottest().into_iter().map(|count| HotSpot {
                    queue: count.queue,
                    lane: Some(count.lane).filter(|lane| !lane.is_empty()),
                    messages: rate(count.messages),
                });
                let load = PartitionLoad {
                    commands: rate(now.commands - before.commands),
                    spread_commands: rate(now.spread_commands - before.spread_commands),
                    bytes: rate(now.bytes - before.bytes),
                    actor_seconds: (now.actor_time - before.actor_time).as_secs_f64() / seconds,
                    hottest: hottest.collect(),
                    voters: Vec::new(),
                };
                (partition.id, load)
            });
            *self.loads.lock() = loads.collect();
        }
    }

    /// One call for each responding peer.
    pub(crate) async fn survey_load(&self) -> Vec<NodeLoad> {
        let mut nodes = vec![self.own_load()];
        let peers = self.router.responding_peers();
        nodes.extend(
            self.router
                .ask_nodes(peers, LEADER_TIMEOUT, &ReadLoad)
                .await
                .received(),
        );
        nodes.sort_by_key(|load| load.node);
        nodes
    }

    fn own_load(&self) -> NodeLoad {
        let report = |id| {
            let voters = self.replicas.group(id)?.members().voters;
            let mut load = self.loads.lock().get(&id).cloned().unwrap_or_default();
            load.voters = voters.into_iter().map(node_number).collect();
            Some((id, load))
        };
        let led = self.router.partition_ids().filter(|id| self.router.serves(*id));
        NodeLoad {
            node: self.router.local.identity().node,
            led: led.filter_map(report).collect(),
        }
    }
}

/// Asks a node for the load of the partitions that it leads.
#[derive(Debug)]
pub(crate) struct ReadLoad;
unit_body!(ReadLoad);

impl AtNode for ReadLoad {
    type Host = Cluster;
    type Answer = NodeLoad;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<NodeLoad, String> {
        Ok(cluster.own_load())
    }
}
