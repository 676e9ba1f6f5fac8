//! Fires timers. Each partition's leader does this for its own.
//!
//! Firing is a transaction that deletes the timer, if it still has the version that was read, and pushes its
//! message. So a timer fires exactly once, whoever else tries, and a cancel either wins or finds nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use laneway_core::ids::Slot;
use laneway_core::state::{Action, Clock, Operation, Record, Value};
use laneway_replica::partition::{PartitionHandle, Running};

use super::{Fetch, StateOp, StateRequest, StateStore};
use crate::api::{ErrorClass, ErrorCode, PushItem, RequestError, TransactRequest};
use crate::background::Next;
use crate::budget::REQUEST_COPIES;
use crate::memory::{Class, MemoryKind, Size};
use crate::state::State;
use crate::transactions::values::Read;

const ROUND_TIMERS_MAX: usize = 1_024;
const ROUND_BYTES_MIN: u64 = 256 << 10;
const ROUND_BYTES_MAX: u64 = 16 << 20;

/// The pause after a round that was not full, so that timers share transactions.
const ROUND_PAUSE: Duration = Duration::from_millis(10);

/// The longest sleep, because the wall clock may jump.
const SLEEP_MAX: Duration = Duration::from_secs(5);

const BACKOFF_MS_MAX: u64 = 60_000;

/// The part of an error that is stored with each timer, in bytes.
const ERROR_BYTES_MAX: usize = 200;

type Timers = Vec<Arc<Record>>;

pub(in crate::state) async fn fire_timers(
    state: &State,
    partition: &PartitionHandle,
) -> Result<Next, RequestError> {
    let next = partition.next_timer.subscribe();
    if next.borrow().is_none() {
        return Ok(Next::on_change(next));
    }
    let replicas = &state.lanes.replicas;
    let share = replicas.memory().plan().timers / replicas.partitions().len().max(1) as u64;
    let find = move |running: &Running| {
        let (now, timers) = (running.now(), || running.machine.records_by_deadline(Clock::Due));
        let due = timers()
            .take_while(|timer| timer.id.deadline <= now.wall.0)
            .take(ROUND_TIMERS_MAX);
        let records = due.map(|timer| (Arc::clone(timer), Fetch::IfRoom)).collect();
        let wait = timers()
            .next()
            .map(|timer| Duration::from_micros(timer.id.deadline.saturating_sub(now.wall.0)));
        (
            Read {
                records,
                now,
                room: share.clamp(ROUND_BYTES_MIN, ROUND_BYTES_MAX),
                frames: Bytes::new(),
            },
            wait,
        )
    };
    let (due, wait) = partition.look(find).await?;
    let pause = match due.records.len() {
        0 => return Ok(Next::on_change(next).or_after(wait.unwrap_or(SLEEP_MAX).min(SLEEP_MAX))),
        ROUND_TIMERS_MAX => Duration::ZERO,
        _ => ROUND_PAUSE,
    };
    Box::pin(StateStore(state).fire_round(partition, due)).await?;
    Ok(Next::after(pause))
}

impl StateStore<'_> {
    /// Fires the timers of each queue and target partition together, so that one that fails delays no others.
    async fn fire_round(self, partition: &PartitionHandle, due: Read) -> Result<(), RequestError> {
        let timers: Timers = due.records.iter().map(|(timer, _)| Arc::clone(timer)).collect();
        let mut batches: BTreeMap<_, (Timers, Vec<PushItem>)> = BTreeMap::new();
        let mut failed = Vec::new();
        let memory = self.0.lanes.replicas.memory();
        let mut work = memory.reservation(Class::Work, MemoryKind::Deliveries, None);
        for (timer, found) in timers.into_iter().zip(due.run(partition).await?) {
            let message = match found {
                Ok(found) if found.stored.is_none() => break,
                found => found.and_then(|found| self.open_timer(&found)),
            };
            match message {
                Ok((message, encrypts)) => {
                    let bytes = REQUEST_COPIES * message.payload.len() as u64;
                    work.resize(Size::small(work.size().bytes + bytes));
                    let queue = self.0.lanes.known_queue(&message.queue);
                    let target = queue.map(|row| {
                        self.0
                            .lanes
                            .router
                            .partition_of_slot(Slot::of(row.id, &message.lane))
                    });
                    // One lane, such as a new one beyond the limit, may be why the last attempt failed.
                    let lane = (attempts(&timer) > 0).then(|| Arc::clone(&message.lane));
                    let batch = batches
                        .entry((target, encrypts, Arc::clone(&message.queue), lane))
                        .or_default();
                    batch.0.push(timer);
                    batch.1.push(message);
                }
                Err(error) => failed.push((vec![timer], error)),
            }
        }
        let fire = batches
            .into_iter()
            .map(async |((target, encrypts, ..), (timers, pushes))| {
                let result = match target.and_then(|target| self.0.lanes.router.why_unavailable(target)) {
                    Some(why) => Err(RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, why)),
                    None => self.fire(&timers, pushes, encrypts).await,
                };
                result.err().map(|error| (timers, error))
            });
        failed.extend(join_all(fire).await.into_iter().flatten());
        self.postpone(partition, failed).await
    }

    /// Does nothing if one of the timers has changed. The next round then finds the others again.
    /// What was encrypted stays so, even if its queue has been deleted or configured otherwise.
    async fn fire(self, timers: &Timers, pushes: Vec<PushItem>, encrypts: bool) -> Result<(), RequestError> {
        let delete = |timer: &Arc<Record>| {
            operation(
                timer,
                Action::Delete {
                    expect: Some(timer.id.version),
                },
                true,
            )
        };
        let state = StateRequest {
            operations: timers.iter().map(delete).collect(),
            drops_duplicates: true,
            encrypts,
            ..StateRequest::default()
        };
        let request = TransactRequest {
            pushes,
            ..TransactRequest::default()
        };
        if self.transact(&request, &state).await?.outcome.is_ok() {
            self.0
                .timers_fired
                .fetch_add(timers.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Moves failed timers behind the others. They are retried forever, because no failure here is the fault
    /// of their messages.
    async fn postpone(
        self,
        partition: &PartitionHandle,
        failed: Vec<(Timers, RequestError)>,
    ) -> Result<(), RequestError> {
        let mut state = StateRequest::default();
        for (timers, error) in &failed {
            let error = &error.message[..error.message.floor_char_boundary(ERROR_BYTES_MAX)];
            state.operations.extend(timers.iter().map(|timer| {
                let delay_ms = (1000 << attempts(timer).min(6)).min(BACKOFF_MS_MAX);
                let action = Action::Postpone {
                    version: timer.id.version,
                    delay_ms,
                    error: error.to_owned(),
                };
                operation(timer, action, false)
            }));
        }
        let Some((first, error)) = failed.first() else {
            return Ok(());
        };
        self.transact(&TransactRequest::default(), &state).await?;
        let (timers, queue) = (state.operations.len() as u64, first[0].key.scope());
        self.0.timers_postponed.fetch_add(timers, Ordering::Relaxed);
        // Each timer is logged once, however long it fails.
        if failed
            .iter()
            .flat_map(|(timers, _)| timers)
            .any(|timer| attempts(timer) == 1)
        {
            tracing::warn!(partition = %partition.id, timers, ?queue, %error, "timers cannot fire and will be retried");
        }
        Ok(())
    }
}

fn attempts(timer: &Record) -> u32 {
    match &timer.value {
        Value::Postponed(postponed) => postponed.attempts,
        _ => 0,
    }
}

fn operation(timer: &Record, action: Action, required: bool) -> StateOp {
    let key = timer.key.clone();
    StateOp::new(
        Operation {
            key,
            action,
            required,
        },
        &[],
        Fetch::Nothing,
    )
}
