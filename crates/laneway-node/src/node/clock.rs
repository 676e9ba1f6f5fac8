//! What operators can see of a clock jump, and do about it.

use std::time::Duration;

use super::Node;

impl Node {
    /// How far the system clock is ahead of the time in use, while a jump beyond
    /// [`NodeSettings::clock_jump_ms_max`](crate::NodeSettings::clock_jump_ms_max) is unconfirmed.
    pub fn clock_jump(&self) -> Option<Duration> {
        self.inner.cluster.clock_guard.jump()
    }

    /// Accepts the system clock, here and on every peer whose clock agrees, and returns the jump if there was
    /// one.
    ///
    /// This cannot be undone: timestamps move forward, and retention deletes what is too old by them.
    pub async fn confirm_clock(&self) -> Option<Duration> {
        self.inner.cluster.clock_guard.confirm().await
    }
}

#[cfg(test)]
mod tests;
