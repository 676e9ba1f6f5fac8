//! What a client needs to send straight to a partition's leader.

use laneway_core::ids::{PartitionId, QueueId, SLOTS, Slot};
use laneway_core::messages::QueueKey;

use super::Node;

/// The slot table and the leaders, as one node knows them.
#[derive(Clone, Debug)]
pub struct Routing {
    /// The node whose view this is.
    pub node: u16,
    /// The partition of each slot.
    pub slots: Vec<PartitionId>,
    /// The leader of each partition.
    pub leaders: Vec<Option<u16>>,
}

impl Node {
    /// Reads this node's memory, so it needs no quorum and may lag.
    pub fn routing(&self) -> Routing {
        let router = &self.inner.router;
        let table = router.slots();
        Routing {
            node: router.local.identity().node,
            slots: (0..SLOTS).map(|slot| table.owner(Slot(slot))).collect(),
            leaders: table.ids().map(|id| router.leader_of(id)).collect(),
        }
    }

    /// The id that [`Slot::of`] takes for a message queue that this node knows, and its slot if it has only
    /// one.
    pub fn message_queue_slots(&self, project: &str, name: &str) -> Option<(QueueId, Option<Slot>)> {
        let catalog = self.inner.replicas.catalog.machine();
        let queue = catalog
            .messages()
            .find(project, &QueueKey::Name(name.to_owned()))?;
        Some((queue.queue_id(), queue.single_slot.then(|| queue.home_slot())))
    }
}
