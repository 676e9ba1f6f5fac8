//! Rejects sends before their bodies are parsed, while the cluster does not keep up with them.
//!
//! A partition's leader rejects too, but only after the gateway has spent most of a request's CPU time on it.
//! As in CoDel, the sign of overload is that *no* send is fast: a burst, or one partition without a quorum,
//! leaves others fast.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::error::ApiError;

/// A send that takes longer is slow.
pub(super) const SLOW: Duration = Duration::from_millis(500);

/// Nothing is rejected while the sends in progress weigh less than this.
const BACKLOG_BYTES: usize = 16 << 20;

/// Bounds of one send's weight, so that a backlog has 64 to 4,096 of them.
const WEIGHT_MIN: usize = 4 << 10;
const WEIGHT_MAX: usize = 256 << 10;

/// The small sends in a backlog.
pub(super) const BACKLOG_SENDS: usize = BACKLOG_BYTES / WEIGHT_MIN;

/// One send is let through this often, to notice when they are fast again.
const PROBE_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Shedder(Mutex<State>);

#[derive(Debug)]
struct State {
    in_progress: usize,
    /// When a send last succeeded in time, or none was in progress.
    last_healthy: Instant,
    last_admitted: Instant,
}

/// A send in progress.
#[derive(Debug)]
pub(crate) struct Admitted<'a> {
    shedder: &'a Shedder,
    weight: usize,
    since: Instant,
}

impl Shedder {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(State {
            in_progress: 0,
            last_healthy: now,
            last_admitted: now,
        }))
    }

    pub(crate) fn admit(&self, body_bytes: usize, now: Instant) -> Result<Admitted<'_>, ApiError> {
        let mut state = self.state();
        if state.in_progress == 0 {
            state.last_healthy = now;
        }
        let is_overloaded = state.in_progress >= BACKLOG_BYTES && now > state.last_healthy + SLOW;
        if is_overloaded && now < state.last_admitted + PROBE_EVERY {
            return Err(overloaded());
        }
        let weight = body_bytes.clamp(WEIGHT_MIN, WEIGHT_MAX);
        state.in_progress += weight;
        state.last_admitted = now;
        Ok(Admitted {
            shedder: self,
            weight,
            since: now,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Admitted<'_> {
    pub(crate) fn succeeded(self, now: Instant) {
        if now <= self.since + SLOW {
            // Its start, or a queue that is nearly too long would be taken for a short one.
            let mut state = self.shedder.state();
            state.last_healthy = state.last_healthy.max(self.since);
        }
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.shedder.state().in_progress -= self.weight;
    }
}

pub(super) fn overloaded() -> ApiError {
    ApiError::overloaded(
        "messages arrive faster than the cluster stores them; nothing was done: retry after a moment",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(shedder: &Shedder, now: Instant) -> Vec<Admitted<'_>> {
        (0..64).map(|_| shedder.admit(usize::MAX, now).unwrap()).collect()
    }

    #[test]
    fn standing_backlog_is_shed_until_it_shrinks() {
        let start = Instant::now();
        let shedder = Shedder::new(start);
        let mut slow = backlog(&shedder, start);
        let late = start + SLOW * 2;
        drop(shedder.admit(1, late).expect("the probe"));
        assert!(shedder.admit(1, late).is_err());
        slow.pop().unwrap().succeeded(late);
        assert!(shedder.admit(1, late).is_ok());
    }

    #[test]
    fn burst_after_a_pause_is_admitted() {
        let start = Instant::now();
        let shedder = Shedder::new(start);
        let later = start + SLOW * 10;
        let _burst = backlog(&shedder, later);
        assert_eq!(backlog(&shedder, later + SLOW).len(), 64);
    }

    #[test]
    fn one_fast_send_ends_shedding_while_others_are_stuck() {
        let start = Instant::now();
        let shedder = Shedder::new(start);
        let _stuck = backlog(&shedder, start);
        let late = start + SLOW * 2;
        let probe = shedder.admit(1, late).unwrap();
        assert!(shedder.admit(1, late).is_err());
        probe.succeeded(late);
        assert!(shedder.admit(1, late).is_ok());
    }
}
