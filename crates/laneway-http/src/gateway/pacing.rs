//! Gives consumers the CPU before a flood of sends.
//!
//! The runtime polls its tasks in turn, so each step of a receive or ack would wait behind every send in
//! progress. So sends beyond a window wait here, unparsed. A few of them start in each turn of the runtime
//! even if none ends. Turns are short while a core is free, so a slow disk or a lost quorum delays no other.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use laneway_node::access::Permission;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::shedding::{BACKLOG_SENDS, SLOW, overloaded};
use crate::error::ApiError;

/// So many sends may always run. Fewer would share too little of each commit.
const WINDOW: usize = 64;

/// Sends are paced for this long after a consumer's request.
const CONSUMER_IDLE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(crate) struct Pacer(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    running: usize,
    waiting: usize,
    /// The waiting sends, by a hash of their caller and destination. No flow is empty.
    flows: HashMap<u64, VecDeque<Waiter>>,
    /// The keys of `flows`, which are served round-robin. A task releases sends while it has any.
    order: VecDeque<u64>,
    last_consumer: Option<Instant>,
    /// Other requests since the last turn. Each lets one more send start, so that they cannot starve sends.
    credit: usize,
}

#[derive(Debug)]
struct Waiter {
    since: Instant,
    start: oneshot::Sender<Paced>,
}

/// A running send.
#[derive(Debug)]
pub(crate) struct Paced(Pacer);

impl Pacer {
    /// Takes note of a request that is not paced.
    pub(crate) fn note(&self, permission: Permission) {
        let mut state = self.0.lock();
        if matches!(permission, Permission::Receive | Permission::Settle) {
            state.last_consumer = Some(Instant::now());
        }
        // An ack's receive has been counted.
        state.credit += usize::from(state.waiting > 0 && permission != Permission::Settle);
    }

    /// Waits until a send may start. Cancel safe.
    pub(crate) async fn admit(&self, flow: impl Hash) -> Result<Paced, ApiError> {
        match self.enter(flow)? {
            None => Ok(Paced(self.clone())),
            Some(turn) => turn.await.map_err(|_| overloaded()),
        }
    }

    /// Returns `None` if the send counts as running already.
    fn enter(&self, flow: impl Hash) -> Result<Option<oneshot::Receiver<Paced>>, ApiError> {
        let mut state = self.0.lock();
        if state.waiting == 0 && (state.running < WINDOW || !state.has_consumers()) {
            state.running += 1;
            return Ok(None);
        }
        let key = state.flows.hasher().hash_one(flow);
        let turn = state.enqueue(key)?;
        let is_first = state.waiting == 1;
        drop(state);
        if is_first {
            tokio::spawn(self.clone().release_all());
        }
        Ok(Some(turn))
    }

    async fn release_all(self) {
        let threads = Handle::current().metrics().num_workers();
        loop {
            // This returns after the thread has run other ready tasks, and polled the sockets.
            yield_now().await;
            if !self.release_some(threads) {
                return;
            }
        }
    }

    /// Starts the sends of one turn, and returns whether more wait.
    fn release_some(&self, threads: usize) -> bool {
        let mut state = self.0.lock();
        let least = threads + std::mem::take(&mut state.credit);
        let count = if state.has_consumers() {
            WINDOW.saturating_sub(state.running).max(least)
        } else {
            state.waiting
        };
        let released: Vec<_> = std::iter::from_fn(|| state.dequeue()).take(count).collect();
        let has_more = state.waiting > 0;
        drop(state);
        for waiter in released {
            // If its client has disconnected, this ends the send, which takes the lock.
            drop(waiter.start.send(Paced(self.clone())));
        }
        has_more
    }
}

impl State {
    fn has_consumers(&self) -> bool {
        self.last_consumer.is_some_and(|at| at.elapsed() < CONSUMER_IDLE)
    }

    /// Rejects the send if the backlog is full, and its own flow is slow.
    fn enqueue(&mut self, key: u64) -> Result<oneshot::Receiver<Paced>, ApiError> {
        let flow = self.flows.entry(key).or_default();
        match flow.front() {
            None => self.order.push_back(key),
            Some(first) if self.waiting >= BACKLOG_SENDS && first.since.elapsed() > SLOW => {
                return Err(overloaded());
            }
            Some(_) => {}
        }
        let (start, turn) = oneshot::channel();
        flow.push_back(Waiter {
            since: Instant::now(),
            start,
        });
        self.waiting += 1;
        Ok(turn)
    }

    fn dequeue(&mut self) -> Option<Waiter> {
        let key = self.order.pop_front()?;
        let flow = self.flows.get_mut(&key)?;
        let waiter = flow.pop_front()?;
        if flow.is_empty() {
            self.flows.remove(&key);
        } else {
            self.order.push_back(key);
        }
        self.waiting -= 1;
        self.running += 1;
        Some(waiter)
    }
}

impl Drop for Paced {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// It has a consumer, and sends that never end.
    fn busy() -> Pacer {
        let pacer = Pacer::default();
        pacer.note(Permission::Receive);
        for _ in 0..WINDOW {
            assert!(pacer.enter("stuck").unwrap().is_none());
        }
        pacer
    }

    fn flood(pacer: &Pacer, count: usize) -> Vec<oneshot::Receiver<Paced>> {
        (0..count)
            .map(|_| pacer.enter("flood").unwrap().unwrap())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_without_consumers() {
        let pacer = busy();
        tokio::time::advance(CONSUMER_IDLE).await;
        assert!(pacer.enter("q").unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn burst_starts_whole_and_at_once_although_no_send_ends() {
        let (pacer, start) = (busy(), Instant::now());
        let mut running = Vec::new();
        for turn in flood(&pacer, 2 * BACKLOG_SENDS) {
            running.push(turn.await.unwrap());
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert_eq!(pacer.0.lock().running, WINDOW + running.len());
    }

    #[tokio::test(start_paused = true)]
    async fn standing_flood_is_rejected_and_another_queue_overtakes_it() {
        let pacer = busy();
        let _flood = flood(&pacer, BACKLOG_SENDS + 100);
        tokio::time::advance(SLOW * 2).await;
        drop(pacer.admit("other").await.unwrap());
        assert!(pacer.enter("flood").is_err());
        while pacer.0.lock().waiting >= BACKLOG_SENDS {
            yield_now().await;
        }
        assert!(pacer.enter("flood").is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn each_other_request_lets_a_send_start() {
        let pacer = busy();
        let mut turns = flood(&pacer, 100);
        (0..50).for_each(|_| pacer.note(Permission::Receive));
        turns.remove(0).await.unwrap();
        assert!(turns[49].try_recv().is_ok());
        assert!(turns[60].try_recv().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn one_turn_refills_the_window() {
        let pacer = busy();
        let _flood = flood(&pacer, 100);
        (0..30).for_each(|_| drop(Paced(pacer.clone())));
        assert!(pacer.release_some(1));
        assert_eq!(pacer.0.lock().waiting, 70);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_send_leaves_nothing() {
        let pacer = busy();
        assert!(pacer.admit("q").now_or_never().is_none());
        drop(pacer.admit("q").await.unwrap());
        let state = pacer.0.lock();
        assert_eq!((state.running, state.waiting, state.flows.len()), (WINDOW, 0, 0));
    }
}
