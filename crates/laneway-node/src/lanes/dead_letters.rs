//! Replaying and deleting one dead letter of a lane queue. Searches and bulk tasks are in
//! [`crate::dead_letters`].

pub(crate) mod purge;
mod redirect;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use laneway_core::command::{Block, Command, DeleteDeadLetter, ReplayDeadLetter, RequestKey};
use laneway_core::ids::{DeadLetterId, MessageId, PartitionId};
use laneway_core::journal::Position;
use laneway_core::reply::{DeadLetter, Refusal, Replayed, Reply};
use laneway_core::time::WallTime;
use laneway_raft::read_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PartitionHandle, Running};
use laneway_replica::position::{At, note};
use laneway_storage::codec;
use laneway_storage::dedup::DedupStore;
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::names::check_request_id;
use super::push::check_bytes;
use super::stored::read_some;
use crate::api::{
    DeadLetterRef, Destination, ErrorClass, ErrorCode, PoppedMessage, PushItem, ReplayReply, RequestError,
    RequestId,
};
use crate::encryption::is_sealed;
use crate::hash::content_hash;
use crate::routing::{AtLeader, Route, RouteError, RouteTable, refused, unexpected, unreadable};

/// The id of no row, for a retry that is answered by its request id alone.
const NO_ROW: DeadLetterId = DeadLetterId(u64::MAX);

/// The consumer groups that receive a replayed message. Stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    #[default]
    AllGroups,
    FailedGroup,
}

impl Audience {
    /// From the option `onlyFailedGroup` on Queen's routes, whose contract makes a replay a push.
    pub fn of(only_failed_group: Option<bool>) -> Self {
        if only_failed_group == Some(true) {
            Self::FailedGroup
        } else {
            Self::AllGroups
        }
    }
}

/// A dead letter with the names of its queue and lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Named {
    pub(crate) row: DeadLetter,
    pub(crate) queue: String,
    pub(crate) lane: String,
}

pub(crate) fn named(running: &Running, row: &DeadLetter) -> Option<Named> {
    let queue = running.machine.queue(row.queue)?.name.clone();
    let lane = running.machine.lane(row.lane)?.name.to_owned();
    Some(Named {
        row: row.clone(),
        queue,
        lane,
    })
}

impl Lanes {
    /// Moves a dead letter back to the tail of its lane, once, for all groups. `None`: there is no such row.
    pub(crate) async fn replay(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
    ) -> Result<Option<ReplayReply>, RequestError> {
        self.replay_with(request_id, which, Destination::default(), Audience::AllGroups)
            .await
    }

    /// Like [`Self::replay`], perhaps into another lane, with another payload, or for one group.
    pub(crate) async fn replay_with(
        &self,
        request_id: Option<RequestId>,
        which: DeadLetterRef,
        to: Destination,
        audience: Audience,
    ) -> Result<Option<ReplayReply>, RequestError> {
        check_request_id(request_id.as_ref())?;
        self.replicas.check_disk()?;
        if audience == Audience::FailedGroup && is_redirect(&to) {
            let message =
                "onlyFailedGroup replays into the dead letter's own lane, so it excludes queue and partition";
            return Err(RequestError::of(
                ErrorClass::Invalid,
                ErrorCode::BadRequest,
                message,
            ));
        }
        let to = Some(to).filter(|to| *to != Destination::default());
        // These hashes must not change, so that a retry can span an upgrade.
        let verb = match (&to, audience) {
            (None, Audience::AllGroups) => "replay".to_owned(),
            // Only a request with an id needs the hash, which copies the payload.
            _ if request_id.is_none() => String::new(),
            options => format!("replay {}", content_hash(&[&codec::encode(&options)])),
        };
        let request = request_key(request_id, 0, &verb, &which);
        let (router, replay) = (&self.router, &Replay { request, which, to });
        self.at_dead_letter(&replay.which, |table, route| async move {
            let (deadline, sent) = (router.leader_deadline(), replay.clone());
            let replayed = match audience {
                Audience::AllGroups => router.at_route_with(self, deadline, route, sent).await?,
                Audience::FailedGroup => {
                    router
                        .at_route_with(self, deadline, route, ReplayToGroup(sent))
                        .await?
                }
            };
            // A split copies the recorded reply to both halves, and only the one with the lane knows its
            // names.
            let has_moved = |reply: &ReplayReply| table.route(reply.dead_letter.lane.slot()) != route;
            if replay.request.is_some() && replayed.answer.as_ref().is_some_and(has_moved) {
                return Ok(None);
            }
            Ok(replayed.noted())
        })
        .await
    }

    /// Checks quotas for what a replay adds: a queue, a lane, or bytes beyond the dead letter's own.
    async fn admit_replay(
        &self,
        queue: &str,
        lane: &str,
        payload: &Bytes,
        old_bytes: usize,
    ) -> Result<impl Send + use<>, RequestError> {
        let added = PushItem {
            queue: queue.into(),
            lane: lane.into(),
            transaction_id: Arc::default(),
            trace_id: None,
            producer: None,
            payload: payload.slice(old_bytes.min(payload.len())..),
        };
        self.quotas.admit_push(&[added]).await
    }

    /// Deletes a dead letter's rows, and returns how many there were.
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

    /// Tries the partitions that can have the dead letter until one gives a result. An id names the partition
    /// that filed it, which may have been split since.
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

fn is_redirect(to: &Destination) -> bool {
    to.queue.is_some() || to.lane.is_some()
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replay {
    request: Option<RequestKey>,
    which: DeadLetterRef,
    /// Another lane or payload.
    to: Option<Destination>,
}

/// A [`Replay`] for [`Audience::FailedGroup`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplayToGroup(Replay);

impl AtLeader<Lanes> for Replay {
    const WRITES: bool = true;
    type Answer = At<Option<ReplayReply>>;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Self::Answer, RequestError> {
        self.run_for(lanes, group, Audience::AllGroups).await
    }
}

impl AtLeader<Lanes> for ReplayToGroup {
    const WRITES: bool = true;
    type Answer = At<Option<ReplayReply>>;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Self::Answer, RequestError> {
        self.0.run_for(lanes, group, Audience::FailedGroup).await
    }
}

impl Replay {
    async fn run_for(
        self,
        lanes: &Lanes,
        group: PartitionId,
        audience: Audience,
    ) -> Result<At<Option<ReplayReply>>, RequestError> {
        if self.to.as_ref().is_some_and(is_redirect) {
            return redirect::redirect(lanes.clone(), group, self).await;
        }
        let partition = lanes.replicas.own_partition(group)?;
        let shared = partition.moving.read().await;
        if let Some(response) = self.kept_response(partition).await? {
            return Ok(response);
        }
        let mut found = find(partition, &self.which).await?;
        let nothing = At {
            position: found.position,
            answer: None,
        };
        let Some(named) = found.answer.pop() else {
            return Ok(nothing);
        };
        if has_replayed(partition, &named).await? {
            drop(shared);
            return redirect::redirect(lanes.clone(), group, self).await;
        }
        let edited = self.to.and_then(|to| to.payload);
        let Some(prepared) = prepare_replay(lanes, partition, &named, edited.clone()).await? else {
            return Ok(nothing);
        };
        let _reserved = match &edited {
            Some(payload) => Some(
                lanes
                    .admit_replay(&named.queue, &named.lane, payload, prepared.old_bytes)
                    .await?,
            ),
            None => None,
        };
        prepared.commit(lanes, partition, self.request, audience).await
    }

    /// The response to an earlier attempt with the same request id.
    async fn kept_response(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Result<Option<At<Option<ReplayReply>>>, RequestError> {
        let id = match kept_answer(partition, self.request.clone()).await? {
            None => return Ok(None),
            Some(Reply::Replayed(kept)) => kept.dead_letter.id,
            Some(_) => NO_ROW,
        };
        // The row is gone, so this command only returns the kept reply.
        let retry = ReplayDeadLetter {
            request: self.request.clone(),
            id,
            block: Block::default(),
        };
        let mut response = propose_replay(partition, Command::ReplayDeadLetter(retry), Bytes::new()).await?;
        if let (Some(reply), Some(to)) = (&mut response.answer, &self.to) {
            reply.queue = to.queue.as_deref().unwrap_or(&reply.queue).to_owned();
            reply.lane_name = to.lane.as_deref().unwrap_or(&reply.lane_name).to_owned();
        }
        Ok(Some(response))
    }
}

/// A dead letter's message as a replay stores it.
pub(crate) struct PreparedReplay {
    row: DeadLetterId,
    original: MessageId,
    trace_id: Option<u128>,
    /// The size of the dead letter's stored payload.
    old_bytes: usize,
    pub(crate) frame: Bytes,
}

impl PreparedReplay {
    pub(crate) async fn commit(
        self,
        lanes: &Lanes,
        partition: &Arc<PartitionHandle>,
        request: Option<RequestKey>,
        audience: Audience,
    ) -> Result<At<Option<ReplayReply>>, RequestError> {
        let replay = ReplayDeadLetter {
            request,
            id: self.row,
            block: Block::default(),
        };
        let command = match audience {
            Audience::AllGroups => Command::ReplayDeadLetter(replay),
            Audience::FailedGroup => Command::ReplayToGroup(replay),
        };
        let replayed = propose_replay(partition, command, self.frame).await?;
        if let Some(reply) = &replayed.answer {
            lanes.trace_replay(self.trace_id, self.original, &reply.queue, reply.message_id);
        }
        Ok(replayed)
    }
}

/// `None` if the message is gone.
pub(crate) async fn prepare_replay(
    lanes: &Lanes,
    partition: &Arc<PartitionHandle>,
    named: &Named,
    edited: Option<Bytes>,
) -> Result<Option<PreparedReplay>, RequestError> {
    let Some(message) = read_message(partition, &named.row).await? else {
        return Ok(None);
    };
    // The queue may have turned encryption on or off after this message was stored. What was encrypted stays
    // so.
    let queue = named.row.queue;
    let encrypts = move |running: &Running| {
        running
            .machine
            .queue(queue)
            .is_some_and(|row| row.settings.encryption_enabled)
    };
    let (was_sealed, old_bytes) = (is_sealed(&message.payload), message.payload.len());
    let is_plain = edited.is_some() || !was_sealed;
    let mut payload = edited.unwrap_or(message.payload);
    if is_plain && (was_sealed || partition.look(encrypts).await?) {
        payload = lanes.keyring.seal(&named.queue, &payload)?;
    }
    let mut frame = BytesMut::with_capacity(payload.len() + 64);
    let id = replay_transaction_id(&named.row);
    let producer = super::annotations::Annotations::for_copy(message.producer.as_deref());
    codec::push_frame(&mut frame, &id, message.trace_id, producer.as_deref(), &payload);
    check_bytes(frame.len())?;
    Ok(Some(PreparedReplay {
        row: named.row.id,
        original: message.id,
        trace_id: message.trace_id,
        old_bytes,
        frame: frame.freeze(),
    }))
}

/// Whether an earlier replay pushed this message to its own lane, and failed before it deleted the row.
pub(crate) async fn has_replayed(
    partition: &Arc<PartitionHandle>,
    named: &Named,
) -> Result<bool, RequestError> {
    let stores = partition.stores()?;
    let key = DedupStore::key(named.row.queue, &named.lane, &replay_transaction_id(&named.row));
    let vfs = Arc::clone(&stores.vfs);
    let stored = read_blocking(&*vfs, move || stores.dedup.get(key, WallTime(0)));
    let stored = stored.await.map_err(|error| unreadable(&error))?;
    Ok(stored.map_err(|error| unreadable(&error))?.is_some())
}

async fn propose_replay(
    partition: &Arc<PartitionHandle>,
    command: Command,
    frame: Bytes,
) -> Result<At<Option<ReplayReply>>, RequestError> {
    let bytes = frame.len();
    let At { position, answer } = partition.ask(Ask::Command(command, frame), bytes).await?;
    let answer = match answer {
        Reply::Replayed(answer) => Some(replayed(partition, answer).await?),
        Reply::Refused(Refusal::DeadLetterGone) => None,
        Reply::Refused(Refusal::GroupUnknown) => {
            let message = "the consumer group that failed the message was deleted, so the dead letter is kept: to replay it to all groups, use POST /v1/dead-letters/tasks/replay with onlyFailedGroup false, or in ctl pass --all-groups";
            return Err(RequestError::of(
                ErrorClass::Conflict,
                ErrorCode::Conflict,
                message,
            ));
        }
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

/// Deletes every row that `which` names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeleteDeadLetters {
    request_id: Option<RequestId>,
    which: DeadLetterRef,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Deleted {
    rows: u64,
    /// The log positions of the deletions, or of the read that found nothing to delete.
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
        // Rows that an interrupted attempt with the same request id deleted count too.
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
    /// Deletes one row, or gets the kept reply of an earlier attempt.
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

/// Returns whether the row existed.
pub(crate) async fn delete_row(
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

/// The rows that `which` names, oldest first.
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
                .filter(has_transaction_id(transaction_id))
                .filter_map(|row| named(running, row))
                .collect(),
        })
        .await
}

/// Also matches a dead letter whose id was shortened for lack of memory.
pub(crate) fn has_transaction_id(id: &str) -> impl Fn(&&DeadLetter) -> bool {
    let shortened = laneway_replica::partition::shortened_id(id);
    move |row| row.transaction_id == id || row.transaction_id == shortened
}

/// The message that a dead letter keeps.
pub(crate) async fn read_message(
    partition: &Arc<PartitionHandle>,
    row: &DeadLetter,
) -> Result<Option<PoppedMessage>, RequestError> {
    Ok(read_some(partition, row.lane, row.offset, row.offset.plus(1))
        .await?
        .pop())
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
        .look_linear(move |running| running.machine.kept_reply(&request))
        .await
}

/// How many rows earlier attempts of a deletion have deleted.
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
