//! Backpressure for incoming requests: limits a peer's calls, request bytes and unwritten response bytes.
//!
//! Each of a peer's three connections has a [`Limiter`], which outlives it, so reconnecting gains
//! nothing. At a limit, the connection is no longer read. That cannot deadlock: only reading waits for a
//! [`Permit`], and each permit is released once its response is written or its connection ends.

use std::sync::Arc;

use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::{BODY_BYTES_MAX, SMALL_BODY_BYTES_MAX};
use super::handshake::Class;
use crate::runtime::watch;

/// Calls that are running, or whose response is not written yet.
const CALLS_MAX: usize = 1024;

/// Bytes of running requests on the entries and bulk connections.
const REQUEST_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;

/// The same on the control connection.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 20;

/// Each request counts as at least this size, which also bounds the number of small ones.
const REQUEST_BYTES_MIN: usize = 4 << 10;

/// No new call starts while this many response bytes wait to be written.
const RESPONSE_BYTES_PAUSE: usize = 64 << 20;

/// Beyond this many, the peer is disconnected for not reading. The pause alone is no bound: calls that
/// started before it still add their responses, whose size is not known in advance.
const RESPONSE_BYTES_MAX: usize = 4 * BODY_BYTES_MAX;

/// The size that is assumed for a response until it is known.
pub(super) const RESPONSE_BYTES_GUESS: usize = 64 << 10;

const _: () = {
    // The largest request can run beside others, and the largest response alone causes no disconnect.
    assert!(REQUEST_BYTES_MAX > BODY_BYTES_MAX && RESPONSE_BYTES_MAX > RESPONSE_BYTES_PAUSE + BODY_BYTES_MAX);
    // The byte limits allow `CALLS_MAX` small calls, in every class.
    assert!(SMALL_REQUEST_BYTES_MAX >= CALLS_MAX * REQUEST_BYTES_MIN);
    assert!(RESPONSE_BYTES_PAUSE >= CALLS_MAX * RESPONSE_BYTES_GUESS);
    assert!(SMALL_REQUEST_BYTES_MAX > SMALL_BODY_BYTES_MAX && REQUEST_BYTES_MAX <= u32::MAX as usize);
};

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) calls: usize,
    pub(super) request_bytes: u32,
    pub(super) response_bytes_pause: usize,
    pub(super) response_bytes: usize,
}

impl Limits {
    pub(super) fn of(class: Class, window_bytes: u64) -> Self {
        let share = usize::try_from(window_bytes).unwrap_or(usize::MAX);
        let window = share.clamp(SMALL_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX);
        let request_bytes = match class {
            Class::Control => SMALL_REQUEST_BYTES_MAX,
            Class::Entries | Class::Bulk => window,
        };
        Self {
            calls: CALLS_MAX,
            request_bytes: u32::try_from(request_bytes).expect("asserted above"),
            response_bytes_pause: RESPONSE_BYTES_PAUSE,
            response_bytes: RESPONSE_BYTES_MAX.min(RESPONSE_BYTES_PAUSE + BODY_BYTES_MAX + 2 * window),
        }
    }
}

#[derive(Debug)]
pub(super) struct Limiter {
    limits: Limits,
    calls: Arc<Semaphore>,
    request_bytes: Arc<Semaphore>,
    /// Bytes of unwritten responses, including the estimates for running calls.
    response_bytes: watch::Sender<usize>,
}

/// The peer does not read its responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unread;

impl Limiter {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            calls: Arc::new(Semaphore::new(limits.calls)),
            request_bytes: Arc::new(Semaphore::new(limits.request_bytes as usize)),
            response_bytes: watch::Sender::default(),
        })
    }

    /// Waits for a permit for a call. `response_bytes` is an estimate.
    pub(super) async fn call(self: &Arc<Self>, request_bytes: usize, response_bytes: usize) -> Permit {
        let call = Arc::clone(&self.calls).acquire_owned().await;
        let request = self.request(request_bytes).await;
        let pause = self.limits.response_bytes_pause;
        if *self.response_bytes.borrow_watched() >= pause {
            let mut used = self.response_bytes.subscribe();
            // The sender is `self`.
            let _ = used.wait_until(|used| *used < pause).await;
        }
        self.response_bytes.send_modify(|used| *used += response_bytes);
        Permit {
            _call: Some(call.expect("this semaphore is never closed")),
            request: Some(request),
            response_bytes,
            limiter: Arc::clone(self),
        }
    }

    /// Waits for a permit for one request of a stream. Its response is too small to count.
    pub(super) async fn item(self: &Arc<Self>, request_bytes: usize) -> Permit {
        Permit {
            _call: None,
            request: Some(self.request(request_bytes).await),
            response_bytes: 0,
            limiter: Arc::clone(self),
        }
    }

    async fn request(&self, bytes: usize) -> OwnedSemaphorePermit {
        // A request above the limit takes all of it, so that it does not wait for ever.
        let bytes = u32::try_from(bytes.max(REQUEST_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.request_bytes).acquire_many_owned(bytes.min(self.limits.request_bytes));
        permit.await.expect("this semaphore is never closed")
    }

    fn release_response(&self, bytes: usize) {
        self.response_bytes.send_if_modified(|used| {
            let paused = *used >= self.limits.response_bytes_pause;
            *used = used
                .checked_sub(bytes)
                .expect("a permit releases only what it took");
            paused && *used < self.limits.response_bytes_pause
        });
    }
}

/// A request's share of the limits. Drop it once the response is written or the connection has ended.
#[derive(Debug)]
pub(super) struct Permit {
    _call: Option<OwnedSemaphorePermit>,
    request: Option<OwnedSemaphorePermit>,
    response_bytes: usize,
    limiter: Arc<Limiter>,
}

impl Permit {
    /// Releases the request's bytes, and replaces the estimate with the response's real size.
    pub(super) fn complete(&mut self, bytes: usize) -> Result<(), Unread> {
        self.request = None;
        let estimate = std::mem::replace(&mut self.response_bytes, bytes);
        self.limiter.response_bytes.send_modify(|used| *used += bytes);
        self.limiter.release_response(estimate);
        if *self.limiter.response_bytes.borrow_watched() > self.limiter.limits.response_bytes {
            return Err(Unread);
        }
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.release_response(self.response_bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const KIB: usize = 1024;

    fn limiter() -> Arc<Limiter> {
        Limiter::new(Limits {
            calls: 4,
            request_bytes: 64 * 1024,
            response_bytes_pause: 100 * KIB,
            response_bytes: 200 * KIB,
        })
    }

    fn call(limiter: &Arc<Limiter>, request: usize, response: usize) -> Option<Permit> {
        limiter.call(request, response).now_or_never()
    }

    #[test]
    fn calls_count_until_their_responses_are_written() {
        let limiter = limiter();
        let mut permits: Vec<Permit> = (0..4).map(|_| call(&limiter, 1, 1).unwrap()).collect();
        assert!(call(&limiter, 1, 1).is_none());
        permits[0].complete(10).unwrap();
        assert!(call(&limiter, 1, 1).is_none(), "it is not written yet");
        permits.pop();
        assert!(call(&limiter, 1, 1).is_some());
    }

    #[test]
    fn requests_are_bounded_by_bytes_and_the_largest_is_let_in_alone() {
        let limiter = limiter();
        let half = call(&limiter, 32 * KIB, 0).unwrap();
        assert!(call(&limiter, 33 * KIB, 0).is_none());
        assert!(limiter.item(33 * KIB).now_or_never().is_none());
        let rest = limiter.item(32 * KIB).now_or_never().unwrap();
        assert!(limiter.item(1).now_or_never().is_none(), "small ones count too");
        drop((half, rest));
        let huge = call(&limiter, 1 << 40, 0).unwrap();
        assert!(limiter.item(1).now_or_never().is_none());
        drop(huge);
        assert!(limiter.item(1).now_or_never().is_some());
    }

    #[test]
    fn no_call_starts_while_too_many_response_bytes_wait() {
        let limiter = limiter();
        let mut first = call(&limiter, 1, KIB).unwrap();
        first.complete(100 * KIB).unwrap();
        let waiting = limiter.call(1, KIB);
        let mut waiting = std::pin::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert!(waiting.now_or_never().is_some(), "it is woken");
        assert_eq!(*limiter.response_bytes.borrow_watched(), 0);
    }

    #[test]
    fn responses_of_started_calls_are_bounded_too() {
        let limiter = limiter();
        let mut started: Vec<Permit> = (0..3).map(|_| call(&limiter, 1, KIB).unwrap()).collect();
        started[0].complete(100 * KIB).unwrap();
        started[1].complete(99 * KIB).unwrap();
        assert_eq!(started[2].complete(2 * KIB), Err(Unread));
    }
}
