//! Finds the lane queue that owns an id, so that queue patterns also hold for requests that name no queue.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{DeadLetterId, LaneId, LeaseId, PartitionId};
use laneway_core::partition::PartitionMachine;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Access;
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Something in a lane queue that clients address by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LaneObject {
    Lane(LaneId),
    Lease(LeaseId),
    DeadLetter(DeadLetterId),
}

impl Access {
    /// The names of the queues that own `objects`, or `None` if one of them does not exist.
    pub async fn owning_queues(
        &self,
        objects: &[LaneObject],
    ) -> Result<Option<BTreeSet<String>>, RequestError> {
        let mut requests: BTreeMap<PartitionId, FindOwners> = BTreeMap::new();
        for &object in objects {
            let partition = match object {
                LaneObject::Lane(lane) => self.router.partition_of_lane(lane),
                LaneObject::Lease(lease) => lease.partition(),
                LaneObject::DeadLetter(row) => row.partition(),
            };
            if self.router.existing(partition).is_none() {
                return Ok(None);
            }
            requests.entry(partition).or_default().0.insert(object);
        }
        let mut queues = BTreeSet::new();
        for (partition, request) in requests {
            // An id never changes its queue, so the local replica is right if it knows the id at all.
            let names = match self.find_locally(partition, request.clone()).await {
                Some(names) => Some(names),
                None => self.router.at_leader(partition, request).await?,
            };
            let Some(names) = names else { return Ok(None) };
            queues.extend(names);
        }
        Ok(Some(queues))
    }

    async fn find_locally(&self, partition: PartitionId, request: FindOwners) -> Option<BTreeSet<String>> {
        let replica = self.router.replicas.own_partition(partition).ok()?;
        replica
            .look(move |running| request.find(&running.machine))
            .await
            .ok()?
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FindOwners(BTreeSet<LaneObject>);

impl FindOwners {
    fn find(&self, machine: &PartitionMachine) -> Option<BTreeSet<String>> {
        let mut queues = BTreeSet::new();
        for object in &self.0 {
            let lanes = match *object {
                LaneObject::Lane(lane) => vec![lane],
                LaneObject::Lease(lease) => {
                    Some(machine.lanes_under(lease)).filter(|lanes| !lanes.is_empty())?
                }
                LaneObject::DeadLetter(row) => vec![machine.dead_letter(row)?.lane],
            };
            for lane in lanes {
                queues.insert(machine.lane(lane)?.queue);
            }
        }
        queues
            .into_iter()
            .map(|queue| Some(machine.queue(queue)?.name.clone()))
            .collect()
    }
}

impl AtLeader for FindOwners {
    const WRITES: bool = false;
    type Answer = Option<BTreeSet<String>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        replicas
            .own_partition(group)?
            .look_linear(move |running| self.find(&running.machine))
            .await
    }
}
