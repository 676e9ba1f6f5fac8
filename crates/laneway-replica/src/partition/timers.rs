//! When the leader proposes of its own accord. A timer proposes, it never mutates.

use std::time::Duration;

use laneway_core::command::{Command, Sweep};
use laneway_core::internal::state;
use laneway_core::time::LeaseTime;
use ractor::MessagingErr;
use ractor::concurrency::JoinHandle;

use super::PartitionMsg;
use super::running::Running;
use crate::clock::Clock;
use crate::driver::Msg;

/// While a deadline is outstanding the log gets an entry at least this often, so that a successor knows the time.
const TICK_US_MAX: u64 = 500_000;

/// Shortest sleep of the timer, so that a burst of deadlines makes few entries.
const TIMER_US_MIN: u64 = 2_000;

/// Expired KV entries are removed this late, so that many share one entry.
const EXPIRY_DELAY_US: u64 = 1_000_000;

/// Rows of deleted queues dropped in one entry.
const SWEEP_ROWS_MAX: u32 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Timers {
    armed: Option<Armed>,
    last_entry: u64,
}

/// A tick that is to come. There is one at most: each would be followed by another.
#[derive(Debug)]
struct Armed {
    /// Monotonic time.
    at: u64,
    sending: JoinHandle<Result<(), MessagingErr<Msg<Running>>>>,
}

impl Drop for Armed {
    fn drop(&mut self) {
        self.sending.abort();
    }
}

impl Timers {
    pub(super) fn entry_applied(&mut self, clock: &dyn Clock) {
        self.last_entry = clock.monotonic_us();
    }
}

impl Running {
    /// Makes sure that a tick comes when the next deadline does.
    pub(super) fn arm_timer(&mut self) {
        let Some(wait) = self.next_due_us() else { return };
        let now = self.context.clock.monotonic_us();
        let due = now + wait.max(TIMER_US_MIN);
        let armed = self.timers.armed.as_ref();
        if armed.is_some_and(|armed| armed.at <= due && armed.at + TICK_US_MAX > now) {
            return;
        }
        let wait = Duration::from_micros(due - now);
        self.timers.armed = Some(Armed {
            at: due,
            sending: self
                .driver
                .myself()
                .send_after(wait, || Msg::Custom(PartitionMsg::Tick)),
        });
    }

    /// µs until something is due on the leader; `None` when nothing is outstanding.
    fn next_due_us(&self) -> Option<u64> {
        if !self.driver.is_serving() {
            return None;
        }
        if self.machine.sweepable() {
            return Some(0);
        }
        let now = self.now();
        let first_deadline = |clock| {
            self.machine
                .records_by_deadline(clock)
                .next()
                .map(|record| record.id.deadline)
        };
        let deadline = [
            first_deadline(state::Clock::Lease).map(LeaseTime),
            self.machine.next_lease_deadline(),
            self.machine.messages().next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min();
        let lease = deadline.map(|deadline| deadline.0.saturating_sub(now.lease.0));
        let ripe = self
            .machine
            .next_ripening()
            .map(|ripe| ripe.0.saturating_sub(now.wall.0));
        let heartbeat = deadline.map(|_| {
            let since = self
                .context
                .clock
                .monotonic_us()
                .saturating_sub(self.timers.last_entry);
            TICK_US_MAX.saturating_sub(since)
        });
        let expiry = first_deadline(state::Clock::Wall)
            .map(|at| at.saturating_add(EXPIRY_DELAY_US).saturating_sub(now.wall.0));
        [lease, ripe, heartbeat, expiry].into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self) {
        self.timers.armed = None;
        // Other entries bring the time along, but sweep nothing.
        let sweep = self.machine.sweepable();
        let is_wanted = self.driver.is_idle() || sweep && !self.driver.has_internal_queued();
        if is_wanted && self.next_due_us().is_some_and(|wait| wait < TIMER_US_MIN) {
            self.propose_internal(if sweep {
                Command::Sweep(Sweep {
                    rows_max: SWEEP_ROWS_MAX,
                })
            } else {
                Command::Tick
            });
        }
        self.arm_timer();
    }
}
