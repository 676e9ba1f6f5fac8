//! Reads a lane's stored messages, in the form that clients see.

use std::sync::Arc;

use laneway_core::ids::{LaneId, MessageId, Offset};
use laneway_raft::read_blocking;
use laneway_replica::partition::PartitionHandle;
use laneway_storage::payload::StoredMessage;

use super::annotations::Annotations;
use crate::api::{PoppedMessage, RequestError};
use crate::routing::unreadable;

/// The messages of `[from, to)` that are still stored.
pub(crate) async fn read_some(
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    from: Offset,
    to: Offset,
) -> Result<Vec<PoppedMessage>, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    let read = move || stores.payloads.read(lane, from, to, u64::MAX);
    let messages = read_blocking(&*vfs, read)
        .await
        .map_err(|error| unreadable(&error))?;
    let messages = messages.map_err(|error| unreadable(&error))?;
    Ok(messages
        .into_iter()
        .map(|message| to_message(lane, message))
        .collect())
}

/// A stored message as clients see it.
pub(crate) fn to_message(lane: LaneId, message: StoredMessage) -> PoppedMessage {
    let promised = Annotations::read(message.producer.as_deref()).id;
    let id = MessageId::new(message.wall, lane, message.offset);
    let mut transaction_id = message.transaction_id;
    if transaction_id.is_empty() {
        transaction_id.push_str(&id.text());
    }
    PoppedMessage {
        id: promised.unwrap_or(id),
        offset: message.offset,
        transaction_id,
        trace_id: message.trace_id,
        producer: message.producer,
        created: message.wall,
        payload: message.payload,
    }
}
