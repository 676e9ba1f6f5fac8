//! Finds the lane queue that owns an id, so that queue patterns also hold for requests that name no queue.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{DeadLetterId, LaneId, LeaseId, PartitionId};
use laneway_core::partition::PartitionMachine;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Access;
use crate::api::RequestError;
use crate::routing::{AtLeader, Route, RouteError, RouteTable};

/// Something in a lane queue that clients address by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LaneObject {
    Lane(LaneId),
    Lease(LeaseId),
    DeadLetter(DeadLetterId),
}

impl LaneObject {
    /// The partition that the id names.
    fn origin(self) -> Option<PartitionId> {
        match self {
            Self::Lane(_) => None,
            Self::Lease(lease) => Some(lease.partition()),
            Self::DeadLetter(row) => Some(row.partition()),
        }
    }
}

impl Access {
    /// The names of the queues that own `objects`, or `None` if one of them does not exist.
    pub async fn owning_queues(
        &self,
        objects: &[LaneObject],
    ) -> Result<Option<BTreeSet<String>>, RequestError> {
        if let Some(newest) = objects.iter().filter_map(|object| object.origin()).max() {
            self.router.discover(newest).await?;
        }
        self.router.routed(|table| self.find_owners(table, objects)).await
    }

    async fn find_owners(
        &self,
        table: RouteTable,
        objects: &[LaneObject],
    ) -> Result<Option<BTreeSet<String>>, RouteError> {
        let mut requests: BTreeMap<Vec<Route>, Vec<FindOwners>> = BTreeMap::new();
        for &object in objects.iter().collect::<BTreeSet<_>>() {
            let candidates = match object {
                LaneObject::Lane(lane) => vec![table.route(lane.slot())],
                LaneObject::Lease(lease) => table.family_routes(lease.partition()),
                LaneObject::DeadLetter(row) => table.family_routes(row.partition()),
            };
            // Objects of a partition that was split may be in different places, so each is looked up alone.
            let is_certain = candidates.len() == 1;
            let batches = requests.entry(candidates).or_default();
            match batches.first_mut() {
                Some(batch) if is_certain => drop(batch.0.insert(object)),
                _ => batches.push(FindOwners([object].into())),
            }
        }
        let mut queues = BTreeSet::new();
        for (candidates, batches) in requests {
            for request in batches {
                let Some(names) = self.find_among(&candidates, request).await? else {
                    return Ok(None);
                };
                queues.extend(names);
            }
        }
        Ok(Some(queues))
    }

    async fn find_among(
        &self,
        candidates: &[Route],
        request: FindOwners,
    ) -> Result<Option<BTreeSet<String>>, RouteError> {
        // An id never changes its queue, so a local replica is right if it knows the id at all.
        for &route in candidates {
            if let Some(names) = self.find_locally(route.partition(), request.clone()).await {
                return Ok(Some(names));
            }
        }
        for &route in candidates {
            if let Some(names) = self.router.at_route(route, request.clone()).await? {
                return Ok(Some(names));
            }
        }
        Ok(None)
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
