//! Messages that are sent for later: releasing them when they are due, and rescheduling or cancelling them
//! before.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::internal::controls::{ControlOp, Due, RequeueTo, Unchanged, lane_group};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Position};
use laneway_replica::Replicas;
use laneway_replica::partition::PartitionHandle;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::api::RequestError;
use crate::background::Next;
use crate::messages::leader::Leader;
use crate::messages::payloads::{MOVE_BYTES_MAX, requeue};
use crate::messages::{Error, MessageId, Messages, Queue, QueueRef, WallTime};
use crate::routing::{AtLeader, unreadable};

/// Messages of one queue, and queues, that a round releases.
const ROUND_MESSAGES_MAX: usize = 512;
const ROUND_QUEUES_MAX: usize = 16;

/// The pause after a round that was not full, so that messages share log entries.
const ROUND_PAUSE: Duration = Duration::from_millis(5);
const ERROR_PAUSE: Duration = Duration::from_millis(250);

/// The pause while every queue with due messages waits for memory.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// The longest sleep, because the wall clock may jump.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// How often a message is looked for again because it moved to another lane meanwhile.
const SEARCHES_MAX: usize = 4;

/// Releases and expires a partition's messages on time.
pub(in crate::messages) async fn round(
    replicas: &Replicas,
    partition: &PartitionHandle,
) -> Result<Next, RequestError> {
    let next = partition.next_message_due.subscribe();
    if next.borrow().is_none() {
        return Ok(Next::on_change(next));
    }
    let leader = Leader::new(replicas, partition)?;
    let full = replicas.memory().queues_beyond_limit();
    let due = leader.query(move |tables, now| {
        // A released message takes more memory than a scheduled one, so a full queue releases only what its
        // consumers will soon need.
        let may_release = |queue: &QueueId| {
            !full.contains(queue)
                || tables.counts(*queue).visible < ROUND_MESSAGES_MAX as u64
                || tables.needs_woken_jobs(*queue, now.wall)
                || tables.has_expiries_due(*queue, now.wall)
        };
        let wait_us = tables
            .next_due()
            .map_or(u64::MAX, |due| due.0.saturating_sub(now.wall.0));
        (
            tables
                .queues_due(now.wall)
                .filter(may_release)
                .collect::<Vec<_>>(),
            wait_us,
        )
    });
    let (queues, wait_us) = due.await?;
    if queues.is_empty() {
        let wait = match wait_us {
            0 => FULL_PAUSE,
            _ => Duration::from_micros(wait_us).min(SLEEP_MAX),
        };
        return Ok(Next::on_change(next).or_after(wait));
    }
    let mut results = Vec::new();
    for queues in queues.chunks(ROUND_QUEUES_MAX) {
        results.extend(join_all(queues.iter().map(|queue| leader.release_due(*queue))).await);
    }
    if results.contains(&Ok(true)) {
        return Ok(Next::after(Duration::ZERO));
    }
    results.into_iter().try_for_each(|result| result.map(drop))?;
    Ok(Next::after(ROUND_PAUSE))
}

impl Leader<'_> {
    /// Expires and releases one batch each, and returns whether more messages are due.
    async fn release_due(&self, queue: QueueId) -> Result<bool, RequestError> {
        let found = self.query(move |tables, now| {
            let due = tables.messages_due(queue, now.wall, ROUND_MESSAGES_MAX);
            (due, tables.has_expiries_due(queue, now.wall))
        });
        let (due, expires) = found.await?;
        if expires {
            self.run(queue, Operation::Control(ControlOp::Expire)).await?;
        }
        if due.is_empty() {
            return Ok(false);
        }
        self.replicas.check_disk()?;
        let stored = self.read(due.clone(), MOVE_BYTES_MAX).await?;
        let has_more = stored.len() < due.len() || due.len() == ROUND_MESSAGES_MAX;
        let (mut copies, mut blob) = (Vec::new(), Vec::new());
        for (from, stored) in due.into_iter().zip(stored) {
            let Some(stored) = stored else { continue };
            let group = lane_group(
                stored.header().priority,
                stored.envelope.group_id.as_deref().unwrap_or_default(),
            );
            copies.push(requeue(from, stored, RequeueTo::Ready(group), &mut blob));
        }
        if copies.is_empty() {
            // Usually they were cancelled meanwhile. The pause keeps a lost payload from taking a core.
            sleep(ERROR_PAUSE).await;
            return Ok(false);
        }
        let command = MessageCommand::on(queue, Operation::Control(ControlOp::Requeue(copies)));
        self.propose(command, blob.into()).await?;
        Ok(has_more)
    }
}

impl Messages {
    /// Moves a message that is not in flight to another time, or with `None` deletes it. Returns when it is
    /// due. A dead letter is never moved, and deleted only with `deletes_dead_letter`.
    #[doc(hidden)]
    pub async fn change_message(
        &self,
        queue: &QueueRef,
        id: MessageId,
        due: Option<Due>,
        deletes_dead_letter: bool,
    ) -> Result<Result<WallTime, Unchanged>, Error> {
        due.map_or(Ok(()), |due| self.check_due(due))?;
        self.check_level("changing a message").await?;
        let queue = self.queue(queue).await?;
        self.compare_clocks(&[due], |due| *due).await;
        let due = due.map(|due| self.in_cluster_time(due));
        let has_moved = self.may_hold_moved(&queue);
        for _ in 0..SEARCHES_MAX {
            let Some(position) = Box::pin(self.locate(queue.queue_id(), id, has_moved)).await? else {
                break;
            };
            let change = ChangeMessage {
                queue: queue.queue_id(),
                version: queue.version,
                position,
                due,
                deletes_dead_letter,
            };
            match Box::pin(self.router.at_slot(position.lane.slot(), change)).await? {
                MessageReply::Changed(results) if results == [Err(Unchanged::Gone)] => {}
                MessageReply::Changed(results) if results.len() == 1 => return Ok(results[0]),
                other => return Err(Error::of_reply(&other)),
            }
        }
        Ok(Err(Unchanged::Gone))
    }

    /// Whether messages can have come from another queue. Looking for those is slow, and most cancels find
    /// nothing.
    fn may_hold_moved(&self, queue: &Queue) -> bool {
        let is_target = |other: &Queue| {
            other
                .settings
                .dead_letter
                .as_ref()
                .is_some_and(|policy| policy.queue == queue.id)
        };
        queue.settings.dead_letter.is_some()
            || self.catalog(|catalog| catalog.queues().any(|other| is_target(other)))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ChangeMessage {
    queue: QueueId,
    version: CatalogVersion,
    position: Position,
    /// `None` deletes the message.
    due: Option<Due>,
    deletes_dead_letter: bool,
}

impl AtLeader for ChangeMessage {
    const WRITES: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        let Self {
            queue,
            version,
            position,
            due,
            deletes_dead_letter,
        } = self;
        let leader = Leader::at_version(replicas, group, version).await?;
        let Some(due) = due else {
            let is_dead_letter = leader.query(move |tables, _| {
                let lane = tables.lane(queue, position.lane);
                lane.is_some_and(|lane| lane.name.source.is_some())
            });
            if !deletes_dead_letter && is_dead_letter.await? {
                return Ok(MessageReply::Changed(vec![Err(Unchanged::DeadLetter)]));
            }
            return leader
                .run(queue, Operation::Control(ControlOp::Cancel(position)))
                .await;
        };
        replicas.check_disk()?;
        let Some(stored) = leader.read(vec![position], u64::MAX).await?.pop().flatten() else {
            let exists = leader.query(move |tables, _| tables.message_at(queue, position).is_some());
            if exists.await? {
                return Err(unreadable(&format!("the payload at {position:?} is missing")));
            }
            return Ok(MessageReply::Changed(vec![Err(Unchanged::Gone)]));
        };
        let mut blob = Vec::new();
        let copies = vec![requeue(position, stored, RequeueTo::Later(due), &mut blob)];
        let command = MessageCommand::on(queue, Operation::Control(ControlOp::Requeue(copies)));
        leader.propose(command, blob.into()).await
    }
}
