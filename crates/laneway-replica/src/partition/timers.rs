//! Makes an idle leader propose a *tick*, an empty command, when a lease or delay ends, because a machine's
//! time advances only with entries. It also proposes *sweeps*, which drop the rows of deleted queues in small
//! steps. The timer itself changes no state. See `docs/internals/time.md`.

use std::cell::LazyCell;
use std::time::Duration;

use laneway_core::command::{Command, Sweep};
use laneway_core::state;
use laneway_core::time::LeaseTime;
use ractor::MessagingErr;
use ractor::concurrency::JoinHandle;

use super::PartitionMsg;
use super::running::Running;
use crate::clock::Clock;
use crate::driver::Msg;

/// The longest time without an entry while a lease-time deadline is pending. It keeps followers' skew fresh.
const TICK_US_MAX: u64 = 4_000_000;

/// A timer that is this late is armed again.
const OVERDUE_US: u64 = 500_000;

/// Shortest sleep of the timer, so that a burst of deadlines makes few entries.
const TIMER_US_MIN: u64 = 2_000;

/// Longest sleep of the timer, because it stands still while the machine sleeps.
const TIMER_US_MAX: u64 = 5_000_000;

/// Expired KV entries are removed this late, so that many share one entry.
const EXPIRY_DELAY_US: u64 = 1_000_000;

/// Rows of deleted queues dropped in one entry.
const SWEEP_ROWS_MAX: u32 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Timers {
    armed: Option<Armed>,
    last_entry: u64,
}

/// The pending timer. Dropping it cancels it, because each extra timer would keep rearming itself.
#[derive(Debug)]
struct Armed {
    /// Monotonic time.
    at: u64,
    timer: JoinHandle<Result<(), MessagingErr<Msg<Running>>>>,
}

impl Drop for Armed {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

impl Timers {
    pub(super) fn entry_applied(&mut self, clock: &dyn Clock) {
        self.last_entry = clock.monotonic_us();
    }
}

impl Running {
    /// Arms the timer for the next deadline, unless it will already fire by then.
    pub(super) fn arm_timer(&mut self) {
        let Some(wait) = self.next_due_us() else { return };
        let now = self.context.clock.monotonic_us();
        let due = now + wait.clamp(TIMER_US_MIN, TIMER_US_MAX);
        let armed = self.timers.armed.as_ref();
        if armed.is_some_and(|armed| armed.at <= due && armed.at + OVERDUE_US > now) {
            return;
        }
        let wait = Duration::from_micros(due - now);
        self.timers.armed = Some(Armed {
            at: due,
            timer: self
                .driver
                .myself()
                .send_after(wait, || Msg::Custom(PartitionMsg::Tick)),
        });
    }

    /// The µs until the leader must propose a tick or sweep. `None` if nothing is pending.
    fn next_due_us(&self) -> Option<u64> {
        if !self.driver.is_serving() {
            return None;
        }
        if self.machine.sweepable() {
            return Some(0);
        }
        // Reading the clocks costs more than finding that nothing is pending.
        let now = LazyCell::new(|| self.now());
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
        let delay_end = self
            .machine
            .next_ripening()
            .map(|delay_end| delay_end.0.saturating_sub(now.wall.0));
        let heartbeat = deadline.map(|_| {
            let since = self
                .context
                .clock
                .monotonic_us()
                .saturating_sub(self.timers.last_entry);
            TICK_US_MAX.saturating_sub(since)
        });
        let expiry = first_deadline(state::Clock::Wall)
            .into_iter()
            .chain(self.machine.next_key_pack_expiry())
            .min()
            .map(|at| at.saturating_add(EXPIRY_DELAY_US).saturating_sub(now.wall.0));
        [lease, delay_end, heartbeat, expiry].into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self) {
        self.timers.armed = None;
        // Any other entry advances the time too, but only a sweep drops the rows of deleted queues.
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
