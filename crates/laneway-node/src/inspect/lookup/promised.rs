//! Searches a lane queue for a message of a timer or a schedule.
//!
//! Its id was chosen before it had an offset, and tells only that it was not appended earlier.

use std::sync::Arc;

use laneway_core::ids::{LaneId, MessageId, QueueId};
use laneway_core::messages::Position;
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_storage::payload::{PayloadError, PayloadStore};

use crate::api::RequestError;
use crate::lanes::annotations::Annotations;
use crate::messages::lookup::{Search, Span, sent_within};
use crate::routing::unreadable;

/// Lanes visited in one turn of the partition's actor.
const LANES_PER_QUERY: usize = 1_024;

/// What a search reads in one partition. A message counts as its payload and [`MESSAGE_BYTES`].
const SEARCH_BYTES_MAX: u64 = 8 << 20;
const MESSAGE_BYTES: u64 = 512;
const READ_BYTES: u64 = 64 << 10;

/// The clock of the node that chose the id may be this far ahead.
const SKEW_US_MAX: u64 = 1_000_000;

pub(super) async fn search(
    partition: &Arc<PartitionHandle>,
    queue: QueueId,
    id: MessageId,
) -> Result<Search<Position>, RequestError> {
    let since = WallTime(sent_within(id).start.0.saturating_sub(SKEW_US_MAX));
    let (mut cursor, mut room) = (Some(LaneId(0)), SEARCH_BYTES_MAX);
    while let Some(first) = cursor {
        let (spans, found);
        (spans, cursor) = partition
            .look(move |running| next_spans(running, queue, first, since))
            .await?;
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let read = scan_blocking(&*vfs, move || scan(&stores.payloads, spans, id, since, room));
        (found, room) = read
            .await
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))?;
        if let Some(position) = found {
            return Ok(Search::Found(position));
        }
        if room == 0 {
            return Ok(Search::Incomplete(queue));
        }
    }
    Ok(Search::Absent)
}

/// The lanes from `first` on that were written to since a time, and where to go on.
fn next_spans(
    running: &Running,
    queue: QueueId,
    first: LaneId,
    since: WallTime,
) -> (Vec<Span>, Option<LaneId>) {
    let (machine, mut spans) = (&running.machine, Vec::new());
    for (visited, (lane, view)) in machine.lanes_from(queue, first).enumerate() {
        if visited == LANES_PER_QUERY {
            return (spans, Some(lane));
        }
        if view.newest >= since {
            let letter = machine.dead_letters_of_lane(lane).next();
            let start = letter.map_or(view.head, |letter| letter.offset.min(view.head));
            spans.push(Span {
                lane,
                offsets: start..view.tail,
                has_pins: start < view.head,
            });
        }
    }
    (spans, None)
}

/// Returns the message and what is left of `room`. Blocking.
fn scan(
    store: &PayloadStore,
    spans: Vec<Span>,
    id: MessageId,
    since: WallTime,
    mut room: u64,
) -> Result<(Option<Position>, u64), PayloadError> {
    for span in spans {
        let (lane, mut next) = (span.lane, span.offset_at(store, since)?);
        while next < span.offsets.end {
            if room == 0 {
                return Ok((None, 0));
            }
            let messages = store.read(lane, next, span.offsets.end, READ_BYTES)?;
            next = messages
                .last()
                .map_or(span.offsets.end, |last| last.offset.plus(1));
            for message in messages {
                if Annotations::read(message.producer.as_deref()).id == Some(id) {
                    let offset = message.offset;
                    return Ok((Some(Position { lane, offset }), room));
                }
                room = room.saturating_sub(MESSAGE_BYTES + message.payload.len() as u64);
            }
        }
    }
    Ok((None, room))
}
