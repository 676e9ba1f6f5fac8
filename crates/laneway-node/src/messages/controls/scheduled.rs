//! Messages that are sent for later: releasing them when they are due, and rescheduling or cancelling them
//! before.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::memory::Owner;
use laneway_core::messages::controls::{ControlOp, Due, RequeueTo, Unchanged, lane_group};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Position};
use laneway_replica::Replicas;
use laneway_replica::partition::PartitionHandle;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::deliver_at;
use super::held_back::{HeldBack, Needed, ROUND_MESSAGES_MAX};
use crate::api::RequestError;
use crate::background::Next;
use crate::messages::header::Header;
use crate::messages::leader::Leader;
use crate::messages::payloads::{MOVE_BYTES_MAX, requeue};
use crate::messages::{Error, MessageId, Messages, Queue, QueueRef, WallTime};
use crate::routing::{AtLeader, unreadable};

/// Queues that release at the same time.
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
    owner: &Messages,
    partition: &PartitionHandle,
) -> Result<Next, RequestError> {
    let next = partition.next_message_due.subscribe();
    if next.borrow().is_none() {
        return Ok(Next::on_change(next));
    }
    let leader = Leader::new(&owner.replicas, partition)?;
    let overdue = leader.advance_overdue(&owner.overdue).await;
    let next = release_all(owner, &leader, Next::on_change(next)).await?;
    Ok(match overdue {
        Ok(Some(pause)) => next.or_after(pause),
        Ok(None) => next,
        Err(error) => next.or_after(ERROR_PAUSE).despite(Some(error)),
    })
}

async fn release_all(owner: &Messages, leader: &Leader<'_>, on_change: Next) -> Result<Next, RequestError> {
    let partition = leader.partition;
    let held = owner.held_back.lock().remove(&partition.id).unwrap_or_default();
    let due = leader.query(move |tables, now| {
        let wait_us = tables
            .next_due()
            .map_or(u64::MAX, |due| due.0.saturating_sub(now.wall.0));
        let resume = |queue| (queue, held.get(&queue).copied().unwrap_or_default());
        let queues: Vec<_> = tables.queues_due(now.wall).map(resume).collect();
        (queues, wait_us)
    });
    let (mut queues, wait_us) = due.await?;
    if queues.is_empty() {
        return Ok(on_change.or_after(Duration::from_micros(wait_us).min(SLEEP_MAX)));
    }
    let mut pauses = Vec::new();
    for queues in queues.chunks_mut(ROUND_QUEUES_MAX) {
        let releases = queues.iter_mut().map(|(id, held)| leader.release_due(*id, held));
        pauses.extend(join_all(releases).await);
    }
    let held = queues.into_iter().collect();
    owner.held_back.lock().insert(partition.id, held);
    let pause = pauses.iter().flatten().min().copied();
    if pause != Some(Duration::ZERO) {
        pauses.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(Next::after(pause.unwrap_or(ROUND_PAUSE)))
}

impl Leader<'_> {
    /// Expires and releases one batch each, and returns the pause before the next.
    async fn release_due(&self, queue: QueueId, held: &mut HeldBack) -> Result<Duration, RequestError> {
        let fullness = self.fullness();
        let usage = || self.replicas.memory().usage_of(Some(Owner::Queue(queue)));
        let is_full = fullness.is_short() && fullness.allowance(&usage()).holds_due_messages;
        let mut search = *held;
        let found = self.partition.look(move |running| {
            let tables = running.machine.messages();
            let needed = Needed::of(tables, queue, is_full);
            let is_woken = |at| !needed.is_all() && tables.saved_receives(at).is_some();
            let due = search.search(tables, queue, needed, running.now()).into_iter();
            let due: Vec<_> = due.map(|(time, at)| (time, at, is_woken(at))).collect();
            let expires = tables.has_expiries_due(queue, running.now().wall);
            (search, needed, due, expires, running.machine.stamps().wall)
        });
        let (mut search, needed, due, expires, applied) = found.await?;
        if expires {
            self.run(queue, Operation::Control(ControlOp::Expire)).await?;
        }
        let pause = if expires || needed.is_all() {
            ROUND_PAUSE
        } else {
            FULL_PAUSE
        };
        let Some(&(latest, ..)) = due.last() else {
            *held = search;
            return Ok(pause);
        };
        self.replicas.check_disk_reserve(0)?;
        let positions = due.iter().map(|(_, at, _)| *at).collect();
        let stored = self.read(positions, MOVE_BYTES_MAX).await?;
        if stored.iter().all(Option::is_none) {
            // Usually they were cancelled meanwhile. The pause keeps a lost payload from taking a core.
            sleep(ERROR_PAUSE).await;
            return Ok(pause);
        }
        let has_more = stored.len() < due.len() || due.len() == ROUND_MESSAGES_MAX;
        let (time, at, _) = due[stored.len() - 1];
        search.advance(needed, (time, at), applied);
        let (mut copies, mut blob) = (Vec::new(), Vec::new());
        let (offset, batch) = (self.clock_offset().await?, due.into_iter().zip(stored));
        let mut batch = Vec::from_iter(batch.filter_map(|(due, stored)| Some((due, stored?))));
        if !offset.is_negligible() {
            // Rescheduling has rounded their times and changed their positions.
            batch.sort_by_cached_key(|(_, stored)| stored.header().deliver_at.map(|at| (at, stored.sent())));
        }
        for ((_, from, is_woken), stored) in batch {
            let Header {
                priority, deliver_at, ..
            } = stored.header();
            if let Some(time) = deliver_at.filter(|time| offset.is_future(*time)) {
                copies.push(deliver_at::reschedule(from, stored, time, offset, &mut blob));
            } else if needed.includes(priority, is_woken) {
                let group = lane_group(priority, stored.envelope.group_id.as_deref().unwrap_or_default());
                copies.push(requeue(from, stored, RequeueTo::Ready(group), &mut blob));
            }
        }
        // The search cannot advance beyond the time of the last entry, so it may need an empty one.
        if !copies.is_empty() || latest > applied {
            self.replicas.check_disk_reserve(blob.len())?;
            let command = MessageCommand::on(queue, Operation::Control(ControlOp::Requeue(copies)));
            self.propose(command, blob.into()).await?;
        }
        *held = search;
        Ok(if has_more { Duration::ZERO } else { pause })
    }
}

impl Messages {
    /// Moves a message that is not in flight to another time, or with `None` deletes it. Returns when it is
    /// due. A dead letter is never moved, and deleted only with `deletes_dead_letter`.
    pub async fn change_message(
        &self,
        queue: &QueueRef,
        id: MessageId,
        due: Option<Due>,
        deletes_dead_letter: bool,
    ) -> Result<Result<WallTime, Unchanged>, Error> {
        let allow = |_| std::future::ready(Ok(()));
        self.change_message_if(queue, id, due, deletes_dead_letter, allow)
            .await
    }

    /// As [`Self::change_message`], unless `allow` fails. It gets the very position that is then changed,
    /// because the message can move.
    pub async fn change_message_if<E: From<Error>, F: Future<Output = Result<(), E>>>(
        &self,
        queue: &QueueRef,
        id: MessageId,
        due: Option<Due>,
        deletes_dead_letter: bool,
        allow: impl Fn(Position) -> F,
    ) -> Result<Result<WallTime, Unchanged>, E> {
        due.map_or(Ok(()), |due| self.check_due(due))?;
        let queue = self.queue(queue).await?;
        self.compare_clocks(&[due], |due| *due).await;
        let due = due.map(|due| self.in_cluster_time(due));
        let has_moved = self.may_hold_moved(&queue);
        for _ in 0..SEARCHES_MAX {
            let found = Box::pin(self.locate(queue.queue_id(), id, has_moved)).await;
            let Some(position) = found.map_err(Error::from)? else {
                break;
            };
            allow(position).await?;
            let change = ChangeMessage {
                queue: queue.queue_id(),
                version: queue.version,
                position,
                due,
                deletes_dead_letter,
            };
            let reply = Box::pin(self.router.at_slot(position.lane.slot(), change)).await;
            match reply.map_err(Error::from)? {
                MessageReply::Changed(results) if results == [Err(Unchanged::Gone)] => {}
                MessageReply::Changed(results) if results.len() == 1 => return Ok(results[0]),
                other => return Err(Error::of_reply(&other).into()),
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
        let (offset, time) = (leader.clock_offset().await?, deliver_at::to_store(replicas, due));
        let mut blob = Vec::new();
        let copy = match time {
            Some(time) => deliver_at::reschedule(position, stored, time, offset, &mut blob),
            None => requeue(position, stored, RequeueTo::Later(due), &mut blob),
        };
        let command = MessageCommand::on(queue, Operation::Control(ControlOp::Requeue(vec![copy])));
        let mut reply = leader.propose(command, blob.into()).await?;
        if let MessageReply::Changed(results) = &mut reply
            && let [Ok(due)] = &mut results[..]
            && !offset.is_negligible()
        {
            *due = time.map_or_else(|| offset.to_clock(*due), |time| time.max(offset.clock));
        }
        Ok(reply)
    }
}
