//! Moves the clock of `laneway dev` on, and waits until the usual background tasks have caught up. See
//! `docs/internals/time.md`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::command::Command;
use laneway_core::ids::PartitionId;
use laneway_core::state::Clock;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, Running};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::api::{ErrorClass, RequestError};
use crate::dev::{Call, Link};
use crate::inspect::expiry::watch::find_upcoming;
use crate::messages::leader::Leader;
use crate::node::Node;
use crate::routing::AtLeader;

const CATCH_UP_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

impl Node {
    /// Returns the new time.
    pub fn advance<'a>(&'a self, link: &'a Link, ms: u64) -> BoxFuture<'a, Result<WallTime, RequestError>> {
        Box::pin(async move {
            let _turn = link.advancing.lock().await;
            let (messages, router) = (&self.inner.messages, &self.inner.router);
            let backoffs = messages.prepare_advance().await?;
            link.call::<()>(Call::Advance { ms }).await?;
            let now = messages.now();
            let catch_up = async {
                while messages.shorten_backoffs(&backoffs).await.is_err() {
                    sleep(POLL).await;
                }
                while !router
                    .ask_all(HasWorkDue(now))
                    .await
                    .is_ok_and(|due| !due.contains(&true))
                {
                    sleep(POLL).await;
                }
                while self.schedules().has_run_due(now).await != Ok(false) {
                    sleep(POLL).await;
                }
                while messages.expire_after_advance(&self.inner.access).await.is_err() {
                    sleep(POLL).await;
                }
            };
            timeout(CATCH_UP_MAX, catch_up).await.map(|()| now).map_err(|_| {
                let message = "the clock was moved, but not all that became due was released within 30 s";
                RequestError::new(ErrorClass::OutcomeUnknown, "outcome_unknown", message)
            })
        })
    }
}

/// Wakes a partition's timers, which sleep on the monotonic clock. Returns whether anything that was due at
/// this time is still waiting.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HasWorkDue(WallTime);

impl AtLeader for HasWorkDue {
    // A tick may be repeated.
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let partition = replicas.own_partition(group)?;
        // The tick must be stamped with the new time, which this node may not have been sent yet.
        let is_behind = partition.look(move |running| running.now().wall < self.0).await?;
        partition
            .ask(Ask::Command(Command::Tick, Bytes::new()), 0)
            .await?;
        partition.next_timer.send_modify(|_| ());
        partition.next_message_due.send_modify(|_| ());
        let leader = Leader::new(replicas, partition)?;
        // Expiry comes first, because it makes further work due.
        let is_due = is_behind
            || Box::pin(leader.has_expiry_due(self.0)).await?
            || partition
                .look(move |running| has_work_due(running, self.0))
                .await?;
        if !is_due {
            Box::pin(find_upcoming(replicas, partition)).await?;
        }
        Ok(is_due)
    }
}

fn has_work_due(running: &Running, now: WallTime) -> bool {
    let (machine, messages) = (&running.machine, running.machine.messages());
    let timer = machine.records_by_deadline(Clock::Due).next();
    timer.is_some_and(|timer| timer.id.deadline <= now.0)
        || machine.next_ripening().is_some_and(|due| due <= now)
        || messages.queues_due(now).next().is_some()
        || messages
            .queues()
            .any(|queue| messages.has_superseded(queue.queue_id(), now))
        || messages.needs_workflow_round(now)
        || messages.has_expired_pack(now)
        || messages.expired_lists(now).is_some()
        || running.has_trims_due()
}
