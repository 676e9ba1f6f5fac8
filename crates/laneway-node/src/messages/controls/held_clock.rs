//! `deliverAt` while a clock jump is unconfirmed, as after a long shutdown.
//!
//! The cluster's time then lags the senders' clocks by days, and a message for two seconds later would wait
//! that long. So a time near the system clock becomes a delay. A majority of the nodes must have the same
//! system clock, so that a single wrong one delivers nothing early.

use std::time::Duration;

use laneway_core::messages::controls::Due;
use laneway_replica::clock::Clock;
use parking_lot::Mutex;

use crate::cluster::clock_guard::PEER_TOLERANCE_US;
use crate::messages::Messages;
use crate::routing::{AtNode, unit_body};

/// A time further off stays as it is, because confirming the jump ends every delay at once.
const NEAR_US: u64 = 900_000_000;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the last jump that a majority had too, in µs.
#[derive(Debug, Default)]
pub(in crate::messages) struct SharedJump(Mutex<Option<u64>>);

impl SharedJump {
    fn is(&self, jump_us: u64) -> bool {
        self.0
            .lock()
            .is_some_and(|shared| shared.abs_diff(jump_us) <= PEER_TOLERANCE_US)
    }
}

/// Asks a node for its system clock, if it ignores that.
#[derive(Debug)]
pub(crate) struct ReadHeldClock;
unit_body!(ReadHeldClock);

/// A due time that is near the ignored system clock.
struct Near {
    system_us: u64,
    jump_us: u64,
    delay: Due,
}

impl Messages {
    fn near(&self, due: Due) -> Option<Near> {
        let Due::At(time) = due else { return None };
        let clock = &self.replicas.clock;
        let system_us = clock
            .unconfirmed_us()
            .filter(|us| us.abs_diff(time.0) <= NEAR_US)?;
        let seconds = time.0.saturating_sub(system_us).div_ceil(1_000_000);
        Some(Near {
            system_us,
            jump_us: system_us.saturating_sub(clock.own_wall_us()),
            delay: Due::AfterSeconds(seconds.try_into().ok()?),
        })
    }

    /// What to store for `due`. Call [`Self::compare_clocks`] first.
    pub(in crate::messages) fn in_cluster_time(&self, due: Due) -> Due {
        let near = self.near(due).filter(|near| self.shared_jump.is(near.jump_us));
        near.map_or(due, |near| near.delay)
    }

    /// Finds out whether a majority has this node's clock jump, if that matters to an item.
    pub(in crate::messages) async fn compare_clocks<T: Sync>(&self, items: &[T], due: fn(&T) -> Option<Due>) {
        let near = items.iter().find_map(|item| self.near(due(item)?));
        if let Some(near) = near
            && !self.shared_jump.is(near.jump_us)
            && Box::pin(self.majority_has(near.system_us)).await
        {
            *self.shared_jump.0.lock() = Some(near.jump_us);
        }
    }

    async fn majority_has(&self, system_us: u64) -> bool {
        let Some(peers) = &self.router.peers else {
            return true;
        };
        let responding = self.router.responding_peers();
        let responses = self
            .router
            .ask_nodes(responding, PEER_TIMEOUT, &ReadHeldClock)
            .await;
        let clocks = responses.received().flatten();
        let agreeing = clocks.filter(|us| us.abs_diff(system_us) <= PEER_TOLERANCE_US);
        agreeing.count() >= peers.nodes().count().div_ceil(2)
    }
}

impl AtNode for ReadHeldClock {
    type Host = Messages;
    type Answer = Option<u64>;

    async fn run(self, messages: &Messages, _: u16) -> Result<Option<u64>, String> {
        Ok(messages.replicas.clock.unconfirmed_us())
    }
}
