//! Waiting for a condition.

use std::time::{Duration, Instant};

/// The longest wait for a process to start, respond or stop. It is generous, because tests share their
/// machine.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Polls until `probe` returns a value, or returns `None` after `timeout`. It polls at least once.
pub fn wait_for<T>(timeout: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let (started, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        let value = probe();
        if value.is_some() || started.elapsed() >= timeout {
            return value;
        }
        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(pause * 2);
    }
}
