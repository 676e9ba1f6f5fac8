//! Where replicas report changes that concern waiting pops.

use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};

/// A queue and a consumer group.
pub type ParkingKey = (QueueId, Arc<str>);

/// Receives the changes that may wake a waiting pop.
pub trait Parking: std::fmt::Debug + Send + Sync {
    fn ready(self: Arc<Self>, key: &ParkingKey, partition: PartitionId, lane: &Arc<str>);
    fn another_leads(&self);
    fn queue_gone(&self, queue: QueueId);
    fn group_gone(&self, queue: QueueId, group: Arc<str>);
    fn catalog_changed(&self);
    fn partition_serves(&self, has: &dyn Fn(&ParkingKey) -> bool);
}
