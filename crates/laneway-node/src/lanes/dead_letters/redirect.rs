//! Replaying a dead letter into another lane, which may be in another partition: push the message, then
//! delete the row.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::{Command, FinishRedirect, RequestKey};
use laneway_core::ids::{DeadLetterId, PartitionId};
use laneway_core::time::WallTime;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::position::At;

use super::{Named, Replay, delete_row, find, propose_replay, read_message, replay_transaction_id};
use crate::api::{
    ErrorClass, ErrorCode, FetchRead, FetchRequest, PushItem, PushReply, PushRequest, Pushed, ReplayReply,
    RequestError,
};
use crate::encryption::is_sealed;
use crate::lanes::Lanes;
use crate::lanes::annotations::Annotations;
use crate::lanes::push::Encrypt;
use crate::routing::{unexpected, unreadable};

type Response = Result<At<Option<ReplayReply>>, RequestError>;

/// Runs in a task of its own, so that a client's disconnect cannot leave both the message and the row.
pub(super) async fn redirect(lanes: Lanes, group: PartitionId, replay: Replay) -> Response {
    let task = tokio::spawn(async move {
        let partition = lanes.replicas.own_partition(group)?;
        let _exclusive = partition.moving.write().await;
        match replay.kept_response(partition).await? {
            Some(response) => Ok(response),
            None => push_and_delete(&lanes, partition, replay).await,
        }
    });
    task.await.unwrap_or_else(|error| Err(unreadable(&error)))
}

async fn push_and_delete(lanes: &Lanes, partition: &Arc<PartitionHandle>, replay: Replay) -> Response {
    let mut found = find(partition, &replay.which).await?;
    let (position, to) = (found.position, replay.to.unwrap_or_default());
    let at = |answer| At { position, answer };
    let Some(Named { row, queue, lane }) = found.answer.pop() else {
        return Ok(at(None));
    };
    let Some(mut message) = read_message(partition, &row).await? else {
        return Ok(at(None));
    };
    // What was stored encrypted stays so, edited or not. Readers decrypt by the payload, whatever its queue's
    // setting.
    let encrypt = if is_sealed(&message.payload) {
        Encrypt::Always
    } else {
        Encrypt::IfQueueDoes
    };
    lanes.keyring.open_one(&mut message)?;
    let (transaction_id, old_bytes) = (replay_transaction_id(&row), message.payload.len());
    let item = PushItem {
        queue: to.queue.unwrap_or_else(|| queue.into()),
        lane: to.lane.unwrap_or_else(|| lane.into()),
        transaction_id: transaction_id.as_str().into(),
        trace_id: message.trace_id,
        producer: Annotations::for_copy(message.producer.as_deref()),
        payload: to.payload.unwrap_or(message.payload),
    };
    let _reserved = lanes
        .admit_replay(&item.queue, &item.lane, &item.payload, old_bytes)
        .await?;
    let push = PushRequest {
        request_id: None,
        items: vec![item.clone()],
    };
    let (pushed, duplicate) = match lanes.push_with(push, encrypt).await?.pop() {
        Some(PushReply::Queued(pushed)) => (pushed, false),
        Some(PushReply::Duplicate(pushed)) => (pushed, true),
        Some(PushReply::Refused(error)) => return Err(error),
        None => return Err(unexpected(&"no response for the message")),
    };
    if duplicate && !is_stored(lanes, &item, &pushed).await? {
        let message = format!(
            "partition {:?} of queue {:?} has another message with the transaction id {transaction_id:?}; the dead letter is kept: choose another partition, or delete it if that message replaces it",
            item.lane, item.queue
        );
        return Err(RequestError::of(
            ErrorClass::Conflict,
            ErrorCode::Conflict,
            message,
        ));
    }
    lanes.trace_replay(message.trace_id, message.id, &item.queue, pushed.message_id);
    let removed = finish(partition, replay.request, row.id, &pushed).await;
    Ok(at(Some(ReplayReply {
        dead_letter: row,
        queue: item.queue.to_string(),
        lane_name: item.lane.to_string(),
        duplicate,
        removed,
        message_id: pushed.message_id,
        transaction_id,
        offset: pushed.offset,
    })))
}

/// Deletes the row, and keeps the response for a retry with the same request id. Returns whether that
/// succeeded.
async fn finish(
    partition: &Arc<PartitionHandle>,
    request: Option<RequestKey>,
    id: DeadLetterId,
    pushed: &Pushed,
) -> bool {
    if request.is_none() {
        return delete_row(partition, None, id).await.is_ok();
    }
    // A message id is a UUID of version 7, which begins with 48 bits of milliseconds.
    let millis = u64::try_from(pushed.message_id.0 >> 80).expect("48 bits");
    let finish = FinishRedirect {
        request,
        id,
        lane: pushed.lane,
        offset: pushed.offset,
        wall: WallTime(millis * 1000),
    };
    propose_replay(partition, Command::FinishRedirect(finish), Bytes::new())
        .await
        .is_ok()
}

/// Whether the message that has the transaction id of `item` has its payload too. One that was deleted since
/// counts as equal.
async fn is_stored(lanes: &Lanes, item: &PushItem, pushed: &Pushed) -> Result<bool, RequestError> {
    let read = FetchRead {
        queue: Arc::clone(&item.queue),
        lane: Arc::clone(&item.lane),
        from: pushed.offset,
        bytes_max: 1,
    };
    let fetch = FetchRequest {
        reads: vec![read],
        wait: Duration::ZERO,
        bytes_min: 0,
    };
    let fetched = lanes.fetch(fetch, Box::pin(std::future::pending())).await?;
    let stored = fetched.first().and_then(|found| found.messages.first());
    Ok(stored.is_none_or(|message| message.payload == item.payload))
}
