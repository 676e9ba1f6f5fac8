//! How many handlers run at once, which can change while a worker runs.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::task::unconstrained;

use crate::LanewayError;

const CONCURRENCY_MAX: usize = 10_000;

/// Changes the concurrency of running workers. Pass it to [`crate::Worker::adjustable_concurrency`].
#[derive(Clone, Debug)]
pub struct Concurrency(pub(super) watch::Sender<usize>);

impl Concurrency {
    /// Starts at `handlers`, from 1 to 10,000. A worker refuses to run with any other number.
    pub fn new(handlers: usize) -> Self {
        Self(watch::Sender::new(handlers))
    }

    /// The number that was last set.
    pub fn get(&self) -> usize {
        *self.0.borrow()
    }

    /// Sets how many handlers each worker runs at once. Lowering it interrupts no running handler.
    pub fn set(&self, handlers: usize) -> Result<(), LanewayError> {
        Self::check(handlers)?;
        self.0.send_replace(handlers);
        Ok(())
    }

    pub(super) fn check(handlers: usize) -> Result<(), LanewayError> {
        if !(1..=CONCURRENCY_MAX).contains(&handlers) {
            return Err(LanewayError::invalid("concurrency must be between 1 and 10,000"));
        }
        Ok(())
    }
}

/// One slot for each handler that may run.
pub(super) struct Slots {
    free: Semaphore,
    limit: AtomicUsize,
    /// Slots in use beyond a lowered limit. They vanish when they are dropped.
    excess: AtomicUsize,
}

pub(super) struct Slot(Arc<Slots>);

/// A place in the queue for a free slot.
pub(super) type Turn = BoxFuture<'static, Slot>;

impl Slots {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Semaphore::new(limit),
            limit: AtomicUsize::new(limit),
            excess: AtomicUsize::new(0),
        })
    }

    /// Takes the place at once, because tasks do not start in the order in which they were spawned.
    pub(super) fn queue(self: &Arc<Self>) -> Turn {
        let slots = Arc::clone(self);
        let mut turn: Turn = Box::pin(async move {
            slots.free.acquire().await.expect("it is never closed").forget();
            Slot(slots)
        });
        match unconstrained(&mut turn).now_or_never() {
            Some(slot) => std::future::ready(slot).boxed(),
            None => turn,
        }
    }

    pub(super) fn resize(&self, limit: usize) {
        let before = self.limit.swap(limit, SeqCst);
        (before..limit).for_each(|_| self.release());
        let fewer = before.saturating_sub(limit);
        self.excess
            .fetch_add(fewer - self.free.forget_permits(fewer), SeqCst);
    }

    pub(super) fn has_excess(&self) -> bool {
        self.excess.load(SeqCst) > 0
    }

    fn release(&self) {
        if self
            .excess
            .fetch_update(SeqCst, SeqCst, |excess| excess.checked_sub(1))
            .is_err()
        {
            self.free.add_permits(1);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_get_a_handler_in_order_whichever_task_starts_first() {
        let slots = Slots::new(1);
        let [first, second, mut third] = std::array::from_fn(|_| slots.queue());
        for earlier in [first, second] {
            assert!((&mut third).now_or_never().is_none());
            assert!(earlier.now_or_never().is_some());
        }
        assert!(third.now_or_never().is_some());
    }

    #[test]
    fn a_new_limit_applies_to_runs_that_already_wait() {
        let slots = Slots::new(2);
        let [first, _second, mut third, fourth] = std::array::from_fn(|_| slots.queue());
        slots.resize(1);
        drop(first);
        assert!((&mut third).now_or_never().is_none());
        slots.resize(2);
        assert!(fourth.now_or_never().is_none());
        assert!(third.now_or_never().is_some());
    }
}
