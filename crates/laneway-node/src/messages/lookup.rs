//! Looks a message up by its id in any number of queues, by asking every partition.
//!
//! A message that was scheduled or moved is in an index by a tag of its id. Any other was appended in the
//! millisecond that its id begins with, and each lane is sorted by that time.

use std::collections::VecDeque;
use std::ops::Range;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::messages::controls::id_tag;
use laneway_core::messages::{Age, Position, uuid_v7};
use laneway_core::partition::MessageTables;
use laneway_replica::Replicas;
use laneway_storage::codec::Envelope;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use super::controls::status::ControlView;
use super::head::describe;
use super::leader::Leader;
use super::payloads::{MOVE_BYTES_MAX, skip_older};
use super::send_order::{DELAY_US_MAX, SKEW_US_MAX};
use super::{MessageId, Messages, PeekedMessage, WallTime};
use crate::api::RequestError;
use crate::routing::AtLeader;
use crate::stuck::Head;

/// Lanes visited in one turn of the partition's actor.
const LANES_PER_QUERY: usize = 1_024;

/// Messages without a tag that are read in each queue and partition. An operator's dead letters and those of
/// earlier releases have none.
const UNTAGGED_MAX: usize = 2_000;

/// Bytes read at a time from the messages of one millisecond.
const READ_BYTES: u64 = 256 << 10;

/// How often the index is asked, because a message can move while it is looked for.
const INDEX_READS_MAX: usize = 3;

/// A search misses a moving message if it reads the target's partition before the copy arrives, and the
/// source's after the original has gone. The next search then finds the copy.
const SEARCHES_MAX: usize = 2;

/// An unsettled message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Found {
    pub(crate) head: Head,
    pub(crate) peeked: PeekedMessage,
}

/// The outcome of a search in one partition or in all.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Search<T> {
    Found(T),
    Absent,
    /// This queue has more messages that no index covers than a search reads.
    Incomplete(QueueId),
}

impl<T> Search<T> {
    /// The outcome that says more.
    pub(crate) fn or(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Found(_), _) | (_, Self::Absent) => self,
            _ => other,
        }
    }

    /// Converts what was found, or drops it.
    pub(crate) fn filter_map<U>(self, convert: impl FnOnce(T) -> Option<U>) -> Search<U> {
        match self {
            Self::Found(found) => convert(found).map_or(Search::Absent, Search::Found),
            Self::Absent => Search::Absent,
            Self::Incomplete(queue) => Search::Incomplete(queue),
        }
    }
}

impl Found {
    pub(crate) fn position(&self) -> Position {
        Position {
            lane: self.head.lane,
            offset: self.head.offset,
        }
    }
}

/// The millisecond in which a message was sent.
pub(crate) fn sent_within(id: MessageId) -> Range<WallTime> {
    let start = u64::try_from(id.0 >> 80).expect("48 bits") * 1000;
    WallTime(start)..WallTime(start + 1000)
}

impl Messages {
    pub(crate) async fn look_up(
        &self,
        queues: Vec<QueueId>,
        id: MessageId,
    ) -> Result<Search<(Found, ControlView)>, RequestError> {
        let (request, mut search) = (LookUp { queues, id }, Search::Absent);
        for _ in 0..SEARCHES_MAX {
            let parts = self.router.ask_all(request.clone()).await?;
            search = parts.into_iter().fold(Search::Absent, Search::or);
            if !matches!(search, Search::Absent) {
                break;
            }
        }
        let found = match search {
            Search::Found(found) => found,
            other => return Ok(other.filter_map(|_| None)),
        };
        let (position, Found { head, peeked }) = (found.position(), found);
        let Some(queue) = self.catalog(|catalog| catalog.queue(head.queue).cloned()) else {
            return Ok(Search::Absent);
        };
        let mut explained = self.explain(&queue, vec![(position, peeked)]).await?;
        let found = explained
            .pop()
            .map(|(peeked, controls)| (Found { head, peeked }, controls));
        Ok(found.map_or(Search::Absent, Search::Found))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LookUp {
    queues: Vec<QueueId>,
    id: MessageId,
}

impl AtLeader for LookUp {
    const WRITES: bool = false;
    type Answer = Search<Found>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (leader, id) = (Leader::new(replicas, replicas.own_partition(group)?)?, self.id);
        leader.sync().await?;
        let (tagged, filled) = self.read_index(&leader).await?;
        if let Some(found) = leader.first_with_id(tagged, id).await? {
            return Ok(Search::Found(found));
        }
        let mut search = Search::Absent;
        for queue in filled {
            search = search.or(Box::pin(leader.find_untagged(queue, id)).await?);
            if matches!(search, Search::Found(_)) {
                return Ok(search);
            }
        }
        for _ in 1..INDEX_READS_MAX {
            let (tagged, _) = self.read_index(&leader).await?;
            if tagged.is_empty() {
                break;
            }
            if let Some(found) = leader.first_with_id(tagged, id).await? {
                return Ok(Search::Found(found));
            }
        }
        Ok(search)
    }
}

impl LookUp {
    /// The messages that have the id's tag, and the queues that have any message.
    async fn read_index(&self, leader: &Leader<'_>) -> Result<(Vec<Position>, Vec<QueueId>), RequestError> {
        let Self { mut queues, id } = self.clone();
        let read = leader.query(move |tables, _| {
            queues.retain(|queue| tables.counts(*queue).total() > 0);
            let mut tagged = Vec::new();
            for &queue in &queues {
                tagged.extend(tables.find_tag(queue, id_tag(id)));
                tagged.extend(tables.moved_with_tag(queue, id));
            }
            (tagged, queues)
        });
        read.await
    }
}

/// The stored messages of a lane.
pub(crate) struct Span {
    pub(crate) lane: LaneId,
    /// From the first unsettled message to the tail.
    pub(crate) offsets: Range<Offset>,
    pub(crate) has_pins: bool,
}

/// A place in the order of `MessageTables::lanes_by_age`.
type LaneCursor = Option<(WallTime, LaneId)>;

impl Leader<'_> {
    async fn find_untagged(&self, queue: QueueId, id: MessageId) -> Result<Search<Found>, RequestError> {
        let mut cursor = None;
        loop {
            let spans;
            (spans, cursor) = self
                .query(move |tables, _| next_spans(tables, queue, id, cursor))
                .await?;
            if !spans.is_empty() {
                let appended = self.on_disk(move |store| {
                    let mut found = Vec::new();
                    for span in spans {
                        found.extend(span.search(store, id)?);
                    }
                    Ok(found)
                });
                if let Some(found) = self.first_with_id(appended.await?, id).await? {
                    return Ok(Search::Found(found));
                }
            }
            if cursor.is_none() {
                break;
            }
        }
        let sent = sent_within(id);
        let ages = WallTime(sent.start.0.saturating_sub(DELAY_US_MAX))..WallTime(sent.end.0 + SKEW_US_MAX);
        let moved = self.query(move |tables, _| {
            let moved = tables.moved_without_tag(queue, ages);
            moved.take(UNTAGGED_MAX + 1).collect::<Vec<_>>()
        });
        let moved = moved.await?;
        let is_cut = moved.len() > UNTAGGED_MAX;
        Ok(match self.first_with_id(moved, id).await? {
            Some(found) => Search::Found(found),
            None if is_cut => Search::Incomplete(queue),
            None => Search::Absent,
        })
    }

    /// The first of the candidates that has the id and is still unsettled.
    async fn first_with_id(
        &self,
        candidates: Vec<Position>,
        id: MessageId,
    ) -> Result<Option<Found>, RequestError> {
        let mut candidates = VecDeque::from(candidates);
        while !candidates.is_empty() {
            let positions = candidates.iter().copied().collect();
            for stored in Box::pin(self.read_corrected(positions, MOVE_BYTES_MAX)).await? {
                let (Some(at), Some(stored)) = (candidates.pop_front(), stored) else {
                    continue;
                };
                if stored.id() != id {
                    continue;
                }
                let described = self.query(move |tables, now| {
                    let queue = tables.queue(tables.live_lane(at.lane)?.queue)?;
                    let message = tables.message_at(queue.queue_id(), at)?;
                    // As in a peek: parked and scheduled messages outlive the retention period.
                    let cutoff = (!queue.parks()).then(|| queue.settings.retention_cutoff(now.wall));
                    if message.due().is_none() && stored.is_expired(cutoff.unwrap_or_default(), now.wall) {
                        return None;
                    }
                    let peeked = PeekedMessage {
                        message: stored.into_message(message.receive_count()),
                        state: message.state().public()?,
                        last_error: message.last_error().map(str::to_owned),
                    };
                    let head = describe(tables, now, message)?;
                    Some(Found { head, peeked })
                });
                if let Some(found) = described.await? {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

/// The next lanes to which the message may have been appended, and where to go on.
fn next_spans(
    tables: &MessageTables,
    queue: QueueId,
    id: MessageId,
    cursor: LaneCursor,
) -> (Vec<Span>, LaneCursor) {
    let (sent, mut spans) = (sent_within(id), Vec::new());
    for (visited, (lane, row)) in (1..).zip(tables.lanes_by_age(queue, cursor)) {
        if row.oldest >= sent.end {
            break;
        }
        if row.newest >= sent.start
            && !row.name.is_scheduled()
            && let Some(first) = tables.messages_from(Position::start_of(lane)).next()
        {
            spans.push(Span {
                lane,
                offsets: first.position.offset..row.tail,
                has_pins: first.position.offset < row.head,
            });
        }
        if visited == LANES_PER_QUERY {
            return (spans, Some((row.oldest, lane)));
        }
    }
    (spans, None)
}

impl Span {
    /// The first offset that was appended at `since` or later. Blocking.
    pub(crate) fn offset_at(&self, store: &PayloadStore, since: WallTime) -> Result<Offset, PayloadError> {
        // The store's time index omits pinned messages.
        if self.has_pins {
            let rank = Offset(0);
            return skip_older(store, self.lane, self.offsets.clone(), Age { since, rank });
        }
        Ok(store
            .offset_at(self.lane, since, self.offsets.end)?
            .max(self.offsets.start))
    }

    /// The messages that have the id. Blocking.
    fn search(self, store: &PayloadStore, id: MessageId) -> Result<Vec<Position>, PayloadError> {
        let (Self { lane, offsets, .. }, sent) = (&self, sent_within(id));
        let mut next = self.offset_at(store, sent.start)?;
        // In most lanes the first message is already too new.
        let (mut found, mut bytes) = (Vec::new(), 1);
        loop {
            let messages = store.read(*lane, next, offsets.end, bytes)?;
            if messages.is_empty() {
                return Ok(found);
            }
            for message in messages {
                if message.wall >= sent.end {
                    return Ok(found);
                }
                let (lane, offset, wall) = (*lane, message.offset, message.wall);
                let has_id = Envelope::decode(message.payload)
                    .is_ok_and(|(envelope, _)| uuid_v7(wall, envelope.id_seed) == id.0);
                found.extend(has_id.then_some(Position { lane, offset }));
                next = offset.plus(1);
            }
            bytes = READ_BYTES;
        }
    }
}
