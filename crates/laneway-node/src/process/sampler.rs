//! Samples the process's memory for the account, and has free pages returned as it grows.

use std::time::Duration;

use laneway_storage::{ask_threads_to_release, release_if_asked};
use tokio::time::{Instant, sleep};

use crate::memory::MemoryAccount;

const INTERVAL: Duration = Duration::from_millis(250);

/// The interval while memory is changing quickly, and for [`SETTLE`] afterwards.
const SHORT_INTERVAL: Duration = Duration::from_millis(10);
const SETTLE: Duration = Duration::from_secs(5);

/// Free pages are returned whenever the process has grown by the watermark divided by this.
const STEP_DIVISOR: u64 = 16;

/// Never returns. Only a node that has the process to itself may run this.
pub async fn sample_memory(account: MemoryAccount, watermark: u64) {
    let (mut lowest, mut released_at, mut grew_at) = (u64::MAX, Instant::now(), None);
    loop {
        let bytes = super::anonymous_bytes();
        account.record_sample(bytes, watermark);
        lowest = lowest.min(bytes);
        let has_grown = bytes - lowest > watermark / STEP_DIVISOR;
        if has_grown {
            grew_at = Some(Instant::now());
        }
        if has_grown || bytes > watermark && released_at.elapsed() > SETTLE {
            ask_threads_to_release();
            release_if_asked();
            lowest = bytes;
            released_at = Instant::now();
        }
        let is_changing = grew_at.is_some_and(|at| at.elapsed() < SETTLE);
        sleep(if is_changing { SHORT_INTERVAL } else { INTERVAL }).await;
    }
}
