//! Lets a thread that has nothing else to do write the log, which saves waking the writer's thread and being
//! woken by it.

use std::sync::Weak;
use std::time::Duration;

use super::Wal;

/// Copying more would keep the thread from its own work for longer than a hand-over takes.
pub(super) const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Asked when a small write is queued while the writer's thread sleeps. `true` promises a call of
/// [`Wal::write_inline`] or [`Wal::wake_writer`] soon, and the thread is left asleep.
pub(super) type TakesWrite = Box<dyn Fn() -> bool + Send + Sync>;

#[doc(hidden)]
impl Wal {
    /// Offers small writes to `takes_write` from now on. Only the first call has an effect.
    pub fn offer_writes(&self, takes_write: impl Fn() -> bool + Send + Sync + 'static) {
        drop(self.handle.shared.takes_write.set(Box::new(takes_write)));
    }

    /// Writes and syncs what is queued, on this thread. Blocks, but never waits for the writer's thread: if
    /// that is at work, it looks at the queue again before it sleeps.
    pub fn write_inline(&self) {
        let writer = self.handle.threaded.get().and_then(Weak::upgrade);
        match writer.as_ref().and_then(|writer| writer.try_lock()) {
            Some(mut writer) => drop(writer.step()),
            None => self.wake_writer(),
        }
    }

    /// Has the writer's thread write what is queued.
    pub fn wake_writer(&self) {
        self.handle.shared.wake.notify_one();
    }

    /// The number of syncs since the log was opened, and their total duration.
    pub fn syncs(&self) -> (u64, Duration) {
        self.handle.shared.counters.syncs()
    }
}
