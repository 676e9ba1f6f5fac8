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

/// The transaction id that clients see: the producer's, or else the message id as text.
fn transaction_id(lane: LaneId, message: &StoredMessage) -> String {
    if message.transaction_id.is_empty() {
        String::from(&*MessageId::new(message.wall, lane, message.offset).text())
    } else {
        message.transaction_id.clone()
    }
}

/// A stored message as clients see it.
pub(crate) fn to_message(lane: LaneId, message: StoredMessage) -> PoppedMessage {
    let promised = Annotations::read(message.producer.as_deref()).id;
    PoppedMessage {
        id: promised.unwrap_or_else(|| MessageId::new(message.wall, lane, message.offset)),
        offset: message.offset,
        transaction_id: transaction_id(lane, &message),
        trace_id: message.trace_id,
        producer: message.producer,
        created: message.wall,
        payload: message.payload,
    }
}
