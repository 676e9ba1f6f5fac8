//! Replaying and deleting dead letters.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use laneway_core::command::{Block, Command, DeleteDeadLetter, ReplayDeadLetter, RequestKey};
use laneway_core::ids::{DeadLetterId, LaneId, MessageId, Offset, PartitionId};
use laneway_core::journal::Position;
use laneway_core::reply::{DeadLetter, Refusal, Replayed, Reply};
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PartitionHandle, Running};
use laneway_replica::position::{At, note};
use laneway_storage::codec;
use laneway_storage::dedup::DedupStore;
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::names::check_request_id;
use super::pop::to_message;
use super::push::Encrypt;
use crate::api::{
    DeadLetterRef, Destination, ErrorClass, ErrorCode, FetchRead, FetchRequest, PoppedMessage, PushItem,
    PushReply, PushRequest, Pushed, ReplayReply, RequestError, RequestId,
};
use crate::encryption::is_sealed;
use crate::hash::content_hash;
use crate::routing::{AtLeader, Route, RouteError, RouteTable, refused, unexpected, unreadable};

/// The id of no row: a repeat is known by its request id alone.
const NO_ROW: DeadLetterId = DeadLetterId(u64::MAX);

/// A dead letter with the names of where it was.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Named {
    pub(super) row: DeadLetter,
    pub(super) queue: String,
    pub(super) lane: String,
}

pub(super) fn named(running: &Running, row: &DeadLetter) -> Option<Named> {
    let queue = running.machine.queue(row.queue)?.name.clone();
    let lane = running.machine.lane(row.lane)?.name.to_owned();
    Some(Named {
        row: row.clone(),
        queue,
        lane,
    })
}

impl Lanes {
    /// Moves a dead letter back to the tail of its lane, once. `None`: there is no such row.
    pub(crate) async fn replay(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
    ) -> Result<Option<ReplayReply>, RequestError> {
        check_request_id(request_id.as_ref())?;
        self.replicas.check_disk()?;
        let request = request_key(request_id, 0, "replay", &which);
        self.send_replay(Replay {
            request,
            which,
            to: None,
        })
        .await
    }

    /// Moves a dead letter to the tail of another lane, or with another payload to that of its own. `None`: there is no such row.
    pub(crate) async fn replay_to(
        &self,
        which: DeadLetterRef,
        to: Destination,
    ) -> Result<Option<ReplayReply>, RequestError> {
        self.send_replay(Replay {
            request: None,
            which,
            to: Some(to),
        })
        .await
    }

    async fn send_replay(&self, replay: Replay) -> Result<Option<ReplayReply>, RequestError> {
        let (router, replay) = (&self.router, &replay);
        self.at_dead_letter(&replay.which, |table, route| async move {
            let replayed = router.at_route_with(self, router.leader_deadline(), route, replay.clone());
            let replayed = replayed.await?;
            // A split copies the recorded reply to both halves, and only the one with the lane knows its names.
            let has_moved = |reply: &ReplayReply| table.route(reply.dead_letter.lane.slot()) != route;
            if replay.request.is_some() && replayed.answer.as_ref().is_some_and(has_moved) {
                return Ok(None);
            }
            Ok(replayed.noted())
        })
        .await
    }

    /// Deletes a dead letter's rows; says how many there were.
    pub(crate) async fn delete_dead_letters(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
    ) -> Result<u64, RequestError> {
        check_request_id(request_id.as_ref())?;
        let deletion = &DeleteDeadLetters { request_id, which };
        let rows = self.at_dead_letter(&deletion.which, |_, route| async move {
            let deleted = self.router.at_route(route, deletion.clone()).await?;
            deleted.positions.into_iter().for_each(note);
            Ok(Some(deleted.rows).filter(|rows| *rows > 0))
        });
        Ok(rows.await?.unwrap_or(0))
    }

    /// Tries the partitions that can have the dead letter until one gives a result. An id names the partition that filed it,
    /// which may have been split since.
    async fn at_dead_letter<T, F>(
        &self,
        which: &DeadLetterRef,
        run: impl Fn(RouteTable, Route) -> F,
    ) -> Result<Option<T>, RequestError>
    where
        F: Future<Output = Result<Option<T>, RouteError>>,
    {
        if let DeadLetterRef::Row(id) = which {
            self.router.discover(id.partition()).await?;
        }
        let run = &run;
        let search = |table: RouteTable| async move {
            let routes = match which {
                DeadLetterRef::Message(lane, _) => vec![table.route(lane.slot())],
                DeadLetterRef::Row(id) => table.family_routes(id.partition()),
            };
            for route in routes {
                if let Some(found) = run(table.clone(), route).await? {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        };
        self.router.routed(search).await
    }
}

/// A replay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replay {
    request: Option<RequestKey>,
    which: DeadLetterRef,
    /// Another lane or payload.
    to: Option<Destination>,
}

impl AtLeader<Lanes> for Replay {
    const WRITES: bool = true;
    type Answer = At<Option<ReplayReply>>;

    async fn run(self, gateway: &Lanes, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self { request, which, to } = self;
        let partition = gateway.replicas.own_partition(group)?;
        if let Some(to) = to {
            return move_away(gateway.clone(), group, which, to).await;
        }
        let shared = partition.moving.read().await;
        if let Some(kept) = kept_answer(partition, request.clone()).await? {
            // The row may be gone, and its place taken by nothing: what is repeated is known by its request id.
            let id = match &kept {
                Reply::Replayed(kept) => kept.dead_letter.id,
                _ => NO_ROW,
            };
            return replay_row(partition, request, id, Bytes::new()).await;
        }
        let At {
            position,
            answer: mut found,
        } = find(partition, &which).await?;
        let nothing = At {
            position,
            answer: None,
        };
        let Some(named) = found.pop() else {
            return Ok(nothing);
        };
        if has_replayed(partition, &named).await? {
            drop(shared);
            return move_away(gateway.clone(), group, which, Destination::default()).await;
        }
        let Some(prepared) = prepare_replay(gateway, partition, &named).await? else {
            return Ok(nothing);
        };
        prepared.commit(gateway, partition, request).await
    }
}

/// A dead letter's message as a replay stores it.
pub(super) struct PreparedReplay {
    row: DeadLetterId,
    original: MessageId,
    trace_id: Option<u128>,
    pub(super) frame: Bytes,
}

impl PreparedReplay {
    pub(super) async fn commit(
        self,
        gateway: &Lanes,
        partition: &Arc<PartitionHandle>,
        request: Option<RequestKey>,
    ) -> Result<At<Option<ReplayReply>>, RequestError> {
        let replayed = replay_row(partition, request, self.row, self.frame).await?;
        if let Some(reply) = &replayed.answer {
            gateway.trace_replay(self.trace_id, self.original, &reply.queue, reply.message_id);
        }
        Ok(replayed)
    }
}

/// `None` if the message is gone.
pub(super) async fn prepare_replay(
    gateway: &Lanes,
    partition: &Arc<PartitionHandle>,
    named: &Named,
) -> Result<Option<PreparedReplay>, RequestError> {
    let (lane, offset) = (named.row.lane, named.row.offset);
    let Some(message) = read_some(partition, lane, offset, offset.plus(1)).await?.pop() else {
        return Ok(None);
    };
    // The queue may have turned encryption on after this message was stored.
    let queue = named.row.queue;
    let encrypts = move |running: &Running| {
        running
            .machine
            .queue(queue)
            .is_some_and(|row| row.settings.encryption_enabled)
    };
    let mut payload = message.payload;
    if !is_sealed(&payload) && partition.look(encrypts).await? {
        payload = gateway.keyring.seal(&named.queue, &payload)?;
    }
    let mut frame = BytesMut::with_capacity(payload.len() + 64);
    let id = replay_transaction_id(&named.row);
    let producer = message.producer.as_deref();
    codec::push_frame(&mut frame, &id, message.trace_id, producer, &payload);
    Ok(Some(PreparedReplay {
        row: named.row.id,
        original: message.id,
        trace_id: message.trace_id,
        frame: frame.freeze(),
    }))
}

/// Whether its lane has a message that is this one replayed, perhaps mended: an earlier try got no further.
pub(super) async fn has_replayed(
    partition: &Arc<PartitionHandle>,
    named: &Named,
) -> Result<bool, RequestError> {
    let stores = partition.stores()?;
    let key = DedupStore::key(named.row.queue, &named.lane, &replay_transaction_id(&named.row));
    let vfs = Arc::clone(&stores.vfs);
    let stored = run_blocking(&*vfs, move || stores.dedup.get(key, WallTime(0)));
    let stored = stored.await.map_err(|error| unreadable(&error))?;
    Ok(stored.map_err(|error| unreadable(&error))?.is_some())
}

/// Stores the message as it is to be, then deletes its row. A task of its own does both, also when nobody waits for the answer any more.
async fn move_away(
    gateway: Lanes,
    group: PartitionId,
    which: DeadLetterRef,
    to: Destination,
) -> Result<At<Option<ReplayReply>>, RequestError> {
    let moving = tokio::spawn(async move {
        let partition = gateway.replicas.own_partition(group)?;
        let _alone = partition.moving.write().await;
        store_and_delete(&gateway, partition, &which, to).await
    });
    moving.await.unwrap_or_else(|error| Err(unreadable(&error)))
}

async fn store_and_delete(
    gateway: &Lanes,
    partition: &Arc<PartitionHandle>,
    which: &DeadLetterRef,
    to: Destination,
) -> Result<At<Option<ReplayReply>>, RequestError> {
    let At {
        position,
        answer: mut found,
    } = find(partition, which).await?;
    let at = |answer| At { position, answer };
    let Some(Named { row, queue, lane }) = found.pop() else {
        return Ok(at(None));
    };
    let message = read_some(partition, row.lane, row.offset, row.offset.plus(1)).await?;
    let Some(mut message) = message.into_iter().next() else {
        return Ok(at(None));
    };
    // What was stored encrypted stays so, edited or not. Readers decrypt by the payload, whatever its queue's setting.
    let encrypt = if is_sealed(&message.payload) {
        Encrypt::Always
    } else {
        Encrypt::IfQueueDoes
    };
    gateway.keyring.open_one(&mut message)?;
    let transaction_id = replay_transaction_id(&row);
    let item = PushItem {
        queue: to.queue.unwrap_or_else(|| queue.into()),
        lane: to.lane.unwrap_or_else(|| lane.into()),
        transaction_id: transaction_id.as_str().into(),
        trace_id: message.trace_id,
        producer: message.producer.map(Arc::from),
        payload: to.payload.unwrap_or(message.payload),
    };
    let push = PushRequest {
        request_id: None,
        items: vec![item.clone()],
    };
    let (pushed, duplicate) = match gateway.push_with(push, encrypt).await?.pop() {
        Some(PushReply::Queued(pushed)) => (pushed, false),
        Some(PushReply::Duplicate(pushed)) => (pushed, true),
        Some(PushReply::Refused(error)) => return Err(error),
        None => return Err(unexpected(&"no response for the message")),
    };
    if duplicate && !is_stored(gateway, &item, &pushed).await? {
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
    gateway.trace_replay(message.trace_id, message.id, &item.queue, pushed.message_id);
    let removed = delete_row(partition, None, row.id).await.is_ok();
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

/// Whether the message that has the transaction id of `item` is that one, as far as it is still there.
async fn is_stored(gateway: &Lanes, item: &PushItem, pushed: &Pushed) -> Result<bool, RequestError> {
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
    let fetched = gateway.fetch(fetch, Box::pin(std::future::pending())).await?;
    let stored = fetched.first().and_then(|found| found.messages.first());
    Ok(stored.is_none_or(|message| message.payload == item.payload))
}

async fn replay_row(
    partition: &Arc<PartitionHandle>,
    request: Option<RequestKey>,
    id: DeadLetterId,
    frame: Bytes,
) -> Result<At<Option<ReplayReply>>, RequestError> {
    let bytes = frame.len();
    let replay = ReplayDeadLetter {
        request,
        id,
        block: Block::default(),
    };
    let ask = Ask::Command(Command::ReplayDeadLetter(replay), frame);
    let At { position, answer } = partition.ask(ask, bytes).await?;
    let answer = match answer {
        Reply::Replayed(answer) => Some(replayed(partition, answer).await?),
        Reply::Refused(Refusal::DeadLetterGone) => None,
        Reply::Refused(refusal) => return Err(refused(refusal)),
        reply => return Err(unexpected(&reply)),
    };
    Ok(At { position, answer })
}

async fn replayed(partition: &Arc<PartitionHandle>, replayed: Replayed) -> Result<ReplayReply, RequestError> {
    let row = replayed.dead_letter.clone();
    let names = partition.look(move |running| named(running, &row)).await?;
    let (queue, lane_name) = names.map(|named| (named.queue, named.lane)).unwrap_or_default();
    Ok(ReplayReply {
        transaction_id: replay_transaction_id(&replayed.dead_letter),
        message_id: MessageId::new(replayed.wall, replayed.lane, replayed.offset),
        offset: replayed.offset,
        dead_letter: replayed.dead_letter,
        queue,
        lane_name,
        duplicate: false,
        removed: true,
    })
}

/// A deletion of all rows meant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeleteDeadLetters {
    request_id: Option<RequestId>,
    which: DeadLetterRef,
}

/// What a deletion did.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Deleted {
    rows: u64,
    /// Of its entries, else of the look that found nothing.
    positions: Vec<Position>,
}

impl AtLeader for DeleteDeadLetters {
    const WRITES: bool = true;
    type Answer = Deleted;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Deleted, RequestError> {
        let Self { request_id, which } = self;
        let partition = replicas.own_partition(group)?;
        let _shared = partition.moving.read().await;
        let mut deleted = Deleted::default();
        // What an earlier, interrupted try of the same request has done counts; the rest follows.
        let done = count_kept(partition, request_id.as_ref(), &which).await?;
        let request = |part| request_key(request_id.clone(), part, "delete", &which);
        for part in 0..done {
            deleted.row(partition, request(part), NO_ROW).await?;
        }
        let found = find(partition, &which).await?;
        for (part, named) in (done..).zip(found.answer) {
            deleted.row(partition, request(part), named.row.id).await?;
        }
        if deleted.positions.is_empty() {
            deleted.positions.push(found.position);
        }
        Ok(deleted)
    }
}

impl Deleted {
    /// Deletes one, or has the kept answer told.
    async fn row(
        &mut self,
        partition: &Arc<PartitionHandle>,
        request: Option<RequestKey>,
        id: DeadLetterId,
    ) -> Result<(), RequestError> {
        let deleted = delete_row(partition, request, id).await?;
        self.positions.push(deleted.position);
        self.rows += u64::from(deleted.answer);
        Ok(())
    }
}

/// Says whether it was there.
pub(super) async fn delete_row(
    partition: &Arc<PartitionHandle>,
    request: Option<RequestKey>,
    id: DeadLetterId,
) -> Result<At<bool>, RequestError> {
    let delete = Command::DeleteDeadLetter(DeleteDeadLetter { request, id });
    let At { position, answer } = partition.ask(Ask::Command(delete, Bytes::new()), 0).await?;
    let answer = match answer {
        Reply::DeadLetterDeleted => true,
        Reply::Refused(Refusal::DeadLetterGone) => false,
        Reply::Refused(refusal) => return Err(refused(refusal)),
        reply => return Err(unexpected(&reply)),
    };
    Ok(At { position, answer })
}

fn replay_transaction_id(row: &DeadLetter) -> String {
    format!("dlq:{}", row.id)
}

/// The rows meant, oldest first.
async fn find(
    partition: &Arc<PartitionHandle>,
    which: &DeadLetterRef,
) -> Result<At<Vec<Named>>, RequestError> {
    let which = which.clone();
    partition
        .look_linear_at(move |running| match &which {
            DeadLetterRef::Row(id) => running
                .machine
                .dead_letter(*id)
                .and_then(|row| named(running, row))
                .into_iter()
                .collect(),
            DeadLetterRef::Message(lane, transaction_id) => running
                .machine
                .dead_letters_of_lane(*lane)
                .filter(|row| row.transaction_id == **transaction_id)
                .filter_map(|row| named(running, row))
                .collect(),
        })
        .await
}

/// The messages of `[from, to)` that are still there.
pub(super) async fn read_some(
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    from: Offset,
    to: Offset,
) -> Result<Vec<PoppedMessage>, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    let read = move || stores.payloads.read(lane, from, to, u64::MAX);
    let messages = run_blocking(&*vfs, read)
        .await
        .map_err(|error| unreadable(&error))?;
    let messages = messages.map_err(|error| unreadable(&error))?;
    Ok(messages
        .into_iter()
        .map(|message| to_message(lane, message))
        .collect())
}

fn request_key(id: Option<RequestId>, part: u32, verb: &str, which: &DeadLetterRef) -> Option<RequestKey> {
    let id = id?;
    let content = match which {
        DeadLetterRef::Message(lane, transaction_id) => {
            content_hash(&[verb.as_bytes(), &lane.0.to_le_bytes(), transaction_id.as_bytes()])
        }
        DeadLetterRef::Row(row) => content_hash(&[verb.as_bytes(), &row.0.to_le_bytes()]),
    };
    Some(RequestKey {
        id: id.0.to_string(),
        part,
        content,
    })
}

/// The kept answer of a request whose row may be gone by now.
async fn kept_answer(
    partition: &Arc<PartitionHandle>,
    request: Option<RequestKey>,
) -> Result<Option<Reply>, RequestError> {
    let Some(request) = request else { return Ok(None) };
    partition
        .look_linear(move |running| running.machine.kept_answer(&request).cloned())
        .await
}

/// How many parts of a deletion have an answer.
async fn count_kept(
    partition: &Arc<PartitionHandle>,
    request_id: Option<&RequestId>,
    which: &DeadLetterRef,
) -> Result<u32, RequestError> {
    let mut parts = 0;
    loop {
        match kept_answer(
            partition,
            request_key(request_id.cloned(), parts, "delete", which),
        )
        .await?
        {
            None => return Ok(parts),
            Some(Reply::Refused(Refusal::RequestIdReused)) => return Err(refused(Refusal::RequestIdReused)),
            Some(_) => {}
        }
        parts += 1;
    }
}
