//! One request's view of the board.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use rand::seq::IteratorRandom;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::board::{Entry, Place, Topic};
use super::{Board, Interest};

/// After a failed claim, its partition is skipped for this long or until the next update.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A request that looks for work. Dropping it passes an unused wake-up on.
#[derive(Debug)]
pub(crate) struct Waiter<'a> {
    board: &'a Board,
    id: u64,
    interest: Interest,
    notify: Arc<Notify>,
    pub(super) arrived: Instant,
}

/// Reserves one unit of ready work against the other requests of this gateway, while it is claimed.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    pub(crate) queue: QueueId,
    pub(crate) partition: PartitionId,
    /// The ready work that the board showed there.
    pub(crate) count: usize,
    /// The board's version when the ticket was taken.
    pub(crate) version: u64,
    waiter: &'a Waiter<'a>,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Cancelled,
    Claimed,
    Empty,
    Failed,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(board: &'a Board, interest: Interest) -> Self {
        let notify = Arc::new(Notify::new());
        let mut state = board.lock();
        let id = state.next_version();
        state
            .topic(&interest.consumer)
            .add_waiter(id, interest.clone(), Arc::clone(&notify));
        Self {
            board,
            id,
            interest,
            notify,
            arrived: Instant::now(),
        }
    }

    pub(crate) fn interest(&self) -> &Interest {
        &self.interest
    }

    fn with_topic<T>(&self, act: impl FnOnce(&mut Topic) -> T) -> T {
        act(self.board.lock().topic(&self.interest.consumer))
    }

    /// Picks a queue with ready work at random, so that none starves, and then one of its partitions, a
    /// preferred one if possible. `accept` is given each candidate, and the version since which it has been
    /// ready.
    pub(crate) fn take(
        &self,
        accept: impl Fn(Place, u64) -> bool,
        prefer: impl Fn(PartitionId) -> bool,
    ) -> Option<Ticket<'_>> {
        let mut state = self.board.lock();
        let version = state.next_version();
        let topic = state.topic(&self.interest.consumer);
        let queues = &*self.interest.queues;
        let (before, after) = queues.split_at(rand::random_range(0..queues.len().max(1)));
        let accepted = |(place, entry): &(Place, &Entry)| accept(*place, entry.since);
        let first = topic
            .available(after)
            .chain(topic.available(before))
            .find(accepted);
        let place = first.and_then(|((queue, _), _)| {
            let queue = [queue];
            let places = || topic.available(&queue).filter(accepted).map(|(place, _)| place);
            let preferred = places().filter(|place| prefer(place.1)).choose(&mut rand::rng());
            preferred.or_else(|| places().choose(&mut rand::rng()))
        });
        let mut count = 0;
        if let Some(place) = place {
            topic.update(place, |entry| {
                entry.reserved += 1;
                count = entry.count;
            });
        }
        topic.pass_on(self.id);
        place.map(|(queue, partition)| Ticket {
            queue,
            partition,
            count,
            version,
            waiter: self,
            outcome: Outcome::Cancelled,
        })
    }

    /// Returns when there is work to take, or the catalog has changed. Cancel safe.
    pub(crate) async fn changed(&self) {
        struct Sleep<'a>(&'a Waiter<'a>);
        impl Drop for Sleep<'_> {
            fn drop(&mut self) {
                self.0
                    .with_topic(|topic| topic.end_sleep(self.0.id, &self.0.interest));
            }
        }
        let _sleep = Sleep(self);
        while self.with_topic(|topic| topic.try_sleep(self.id, &self.interest)) {
            self.notify.notified().await;
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.board.lock();
        state.topic(&self.interest.consumer).remove_waiter(self.id);
        state.prune(&self.interest.consumer);
    }
}

impl Ticket<'_> {
    /// The leader responded, with work or without.
    pub(crate) fn finish(mut self, claimed: bool) {
        self.outcome = if claimed { Outcome::Claimed } else { Outcome::Empty };
    }

    /// The claim failed; the work may still be there.
    pub(crate) fn fail(mut self) {
        self.outcome = Outcome::Failed;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let release = |entry: &mut Entry| {
            entry.reserved -= 1;
            match self.outcome {
                _ if entry.version > self.version => {}
                Outcome::Cancelled => {}
                Outcome::Claimed => entry.count = entry.count.saturating_sub(1),
                Outcome::Empty => entry.count = 0,
                Outcome::Failed => entry.retry_at = Some(Instant::now() + RETRY_PAUSE),
            }
        };
        self.waiter
            .with_topic(|topic| topic.update((self.queue, self.partition), release));
    }
}
