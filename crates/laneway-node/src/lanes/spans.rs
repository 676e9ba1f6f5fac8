//! Records tracing spans for dead letters and replays in lane queues. Only the leader reads those messages
//! and their trace ids.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{LaneId, MessageId, PartitionId};
use laneway_core::reply::AckedItem;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::spans::{Span, Stage, TraceParent};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Lanes;
use super::stored::read_some;
use crate::api::{AckItem, AckOutcome, AckReply, AckRequest, RequestError};
use crate::routing::AtLeader;
use crate::routing::join::join_all;

/// How many of a queue's newest dead letters are searched for the ones that an ack created.
const SEARCHED_MAX: usize = 4_096;

/// The most lanes per request, and dead letters per lane, that get spans. Each costs a read.
const TRACED_MAX: usize = 64;

impl Lanes {
    pub(crate) async fn traced_ack(&self, request: AckRequest) -> Result<Vec<AckReply>, RequestError> {
        let acks = request.items.clone();
        let replies = Box::pin(self.ack(request)).await?;
        self.trace_dead_letters(&acks, |at| {
            replies[at].outcome == AckOutcome::Applied(AckedItem::DeadLettered)
        })
        .await;
        Ok(replies)
    }

    pub(crate) async fn trace_dead_letters(&self, acks: &[AckItem], is_dead: impl Fn(usize) -> bool) {
        let (mut seen, mut calls) = (BTreeSet::new(), Vec::new());
        for (at, ack) in acks.iter().enumerate() {
            if let Ok(lane) = ack.lane
                && is_dead(at)
                && calls.len() < TRACED_MAX
                && seen.insert((lane, &ack.group))
            {
                let request = TraceDeadLetters {
                    lane,
                    group: Arc::clone(&ack.group),
                };
                calls.push(self.router.at_route_by(
                    Instant::now(),
                    self.router.slots().route(lane.slot()),
                    request,
                ));
            }
        }
        // A lost span must not fail or delay the ack, so an outdated route is not retried.
        join_all(calls).await;
    }

    pub(super) fn trace_replay(&self, trace_id: Option<u128>, from: MessageId, queue: &str, to: MessageId) {
        if let (Some(sink), Some(trace_id)) = (&self.replicas.settings.spans, trace_id) {
            sink.record(
                Span::new(
                    Stage::Redrive,
                    TraceParent::of_lane_message(trace_id, from),
                    queue,
                    to,
                )
                .storing_lane_message(),
            );
        }
    }
}

/// Records the spans of the dead letters that a group's latest ack created in a lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TraceDeadLetters {
    lane: LaneId,
    group: Arc<str>,
}

impl AtLeader for TraceDeadLetters {
    const WRITES: bool = false;
    type Answer = ();

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<(), RequestError> {
        let Some(sink) = &replicas.settings.spans else {
            return Ok(());
        };
        let partition = replicas.own_partition(group)?;
        let find = move |running: &Running| {
            let queue = running.machine.dead_letters_of_lane(self.lane).next()?.queue;
            let newest = running.machine.dead_letters(Some(queue)).rev().take(SEARCHED_MAX);
            let mut rows = newest
                .filter(|row| row.lane == self.lane && *row.group == *self.group)
                .peekable();
            let filed = rows.peek()?.filed;
            let rows: Vec<_> = rows
                .take_while(|row| row.filed == filed)
                .take(TRACED_MAX)
                .cloned()
                .collect();
            Some((running.machine.queue(queue)?.name.clone(), rows))
        };
        let (queue, rows) = partition.look(find).await?.unwrap_or_default();
        for row in rows {
            if let Some(message) = read_some(partition, row.lane, row.offset, row.offset.plus(1))
                .await?
                .pop()
                && let Some(trace_id) = message.trace_id
            {
                let parent = TraceParent::of_lane_message(trace_id, message.id);
                sink.record(
                    Span::new(Stage::DeadLetter, parent, &queue, message.id).with_error(Some(row.reason)),
                );
            }
        }
        Ok(())
    }
}

/// A push's frames without trace ids, for the hash that recognizes a retry. A retry may belong to another
/// trace.
pub(super) fn without_trace_ids(frames: &Bytes) -> Bytes {
    // A trace header gives every message of the request a trace id, so checking the first frame is enough.
    if codec::frames(frames)
        .flatten()
        .next()
        .is_none_or(|first| first.trace_id.is_none())
    {
        return frames.clone();
    }
    let mut plain = Vec::with_capacity(frames.len());
    for frame in codec::frames(frames).flatten() {
        codec::push_frame(
            &mut plain,
            &frame.transaction_id,
            None,
            frame.producer.as_deref(),
            &frame.payload,
        );
    }
    plain.into()
}
