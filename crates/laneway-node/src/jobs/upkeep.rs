//! The background work of a partition's leader: that of its message queues, and then moving finished jobs and
//! workflows to record packs. One task does both, so that each round examines the partition once.

use laneway_replica::partition::PartitionHandle;

use super::Jobs;
use crate::api::RequestError;
use crate::background::Next;
use crate::messages::upkeep::Pass;

pub(crate) async fn round(owner: &Jobs, partition: &PartitionHandle) -> Result<Next, RequestError> {
    let catalog_version = partition.catalog_version.subscribe();
    let mut pass = Pass::begin(&owner.messages, partition).await?;
    owner.parked.lock().insert(partition.id, pass.work.parked);
    if pass.is_empty() {
        return Ok(Next::on_change(catalog_version));
    }
    pass.maintain_queues().await?;
    if pass.work.has_records
        && let Err(error) = Box::pin(pass.leader.store_packs()).await
    {
        pass.error = Some(error);
    }
    Ok(pass.next())
}
