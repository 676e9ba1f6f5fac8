//! Samples the process's memory for the account, and has free pages returned as it grows.

use std::time::Duration;

use laneway_storage::{ask_threads_to_release, release_if_asked};
use tokio::time::{Instant, sleep};

use crate::memory::MemoryAccount;

/// Free pages are returned whenever the process has grown by the watermark divided by this.
const STEP_DIVISOR: u64 = 16;

/// Far below the watermark, free pages are returned at most this often.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Above it, they are returned at least this often.
const SETTLE: Duration = Duration::from_secs(5);

/// Never returns. Only a node that has the process to itself may run this.
pub async fn sample_memory(account: MemoryAccount, watermark: u64) {
    let (mut lowest, mut released_at) = (u64::MAX, Instant::now());
    loop {
        let bytes = super::anonymous_bytes();
        account.record_sample(bytes, watermark);
        lowest = lowest.min(bytes);
        // The closer the watermark, the smaller the steps.
        let (room, step_max) = (watermark.saturating_sub(bytes), watermark / STEP_DIVISOR);
        let has_grown = bytes - lowest > (room / 4).clamp(step_max / 4, step_max);
        if has_grown || is_release_due(bytes, lowest, watermark, released_at.elapsed()) {
            ask_threads_to_release();
            release_if_asked();
            lowest = bytes;
            released_at = Instant::now();
        }
        // A burst can take about 1 MiB per millisecond, so it is seen within a quarter of the room.
        sleep(Duration::from_millis(((room >> 20) / 4).clamp(10, 250))).await;
    }
}

/// A release visits every page, so the growth that justifies one is in proportion to the process's size.
fn is_release_due(bytes: u64, lowest: u64, watermark: u64, since_release: Duration) -> bool {
    bytes - lowest > lowest / STEP_DIVISOR && since_release > RELEASE_INTERVAL
        || bytes > watermark && since_release > SETTLE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_grew_or_is_too_large_releases_pages() {
        for (bytes, lowest, since_ms, expected) in [
            (18, 16, 1_100, true),
            (18, 16, 900, false),
            (16, 16, 60_000, false),
            (802, 800, 60_000, false),
            (1_001, 1_001, 1_100, false),
            (1_001, 1_001, 5_100, true),
        ] {
            let is_due = is_release_due(bytes, lowest, 1_000, Duration::from_millis(since_ms));
            assert_eq!(is_due, expected, "{lowest} to {bytes} in {since_ms} ms");
        }
    }
}
