//! A pause that doubles.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pause: Duration,
    pause_max: Duration,
}

impl Backoff {
    pub(crate) const fn new(pause: Duration, pause_max: Duration) -> Self {
        Self { pause, pause_max }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        let doubled = (self.pause * 2).min(self.pause_max);
        std::mem::replace(&mut self.pause, doubled)
    }
}
