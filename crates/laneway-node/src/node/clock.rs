//! What operators can see of a wrong clock, and do about it.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Node;
use crate::messages::controls::deliver_at::clock_offset;

/// A partition that is slower to respond is left out of [`Node::clock_offset_seconds`].
const OFFSET_TIMEOUT: Duration = Duration::from_millis(500);

impl Node {
    /// How far timestamps are ahead of the cluster clock, or behind it if negative: the largest offset among
    /// the partitions that this node leads.
    pub async fn clock_offset_seconds(&self) -> i64 {
        let replicas = &self.inner.replicas;
        let partitions = replicas.partitions();
        let led = partitions.iter().filter(|partition| replicas.leads(partition.id));
        let reads =
            Vec::from_iter(led.map(|partition| timeout(OFFSET_TIMEOUT, clock_offset(replicas, partition))));
        let offsets = join_all(reads).await.into_iter().flatten().flatten();
        let seconds =
            offsets.map(|offset| offset.wall.0.wrapping_sub(offset.clock.0).cast_signed() / 1_000_000);
        seconds.max_by_key(|seconds| seconds.abs()).unwrap_or(0)
    }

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
