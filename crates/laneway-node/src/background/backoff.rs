//! A pause that doubles.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pause: Duration,
    pause_max: Duration,
}

impl Backoff {
    pub(super) const fn new(pause: Duration, pause_max: Duration) -> Self {
        Self { pause, pause_max }
    }

    pub(super) fn next_pause(&mut self) -> Duration {
        let doubled = (self.pause * 2).min(self.pause_max);
        std::mem::replace(&mut self.pause, doubled)
    }
}
