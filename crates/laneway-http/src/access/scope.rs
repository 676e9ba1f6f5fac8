//! Checks the queues and ids in a request against the caller's queue patterns.

use laneway_node::access::{Denied, LaneObject, Principal};
use laneway_node::{AckItem, PushItem};

use crate::error::ApiError;
use crate::gateway::Gateway;

pub(crate) fn check_pushes(caller: &Principal, items: &[PushItem]) -> Result<(), Denied> {
    items.iter().try_for_each(|item| caller.check_queue(&item.queue))
}

pub(crate) async fn check_acks(
    gateway: &Gateway,
    caller: &Principal,
    items: &[AckItem],
) -> Result<(), ApiError> {
    if !caller.has_patterns() {
        return Ok(());
    }
    // An item with a malformed lane id fails without effect.
    let lanes: Vec<_> = items
        .iter()
        .flat_map(|item| &item.lane)
        .copied()
        .map(LaneObject::Lane)
        .collect();
    check_objects(gateway, caller, &lanes).await
}

pub(crate) async fn check_objects(
    gateway: &Gateway,
    caller: &Principal,
    objects: &[LaneObject],
) -> Result<(), ApiError> {
    if !caller.has_patterns() {
        return Ok(());
    }
    match Box::pin(gateway.node.access().owning_queues(objects)).await? {
        Some(queues) => Ok(queues.iter().try_for_each(|queue| caller.check_queue(queue))?),
        // An expired lease never comes back, and gets the usual response.
        None if matches!(objects, [LaneObject::Lease(_)]) => Ok(()),
        // Other ids are predictable, and another queue could get this one before the handler runs.
        None => Err(Denied::Queue.into()),
    }
}
