//! What the operating system says of this process.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
pub(crate) mod sampler;

use laneway_storage::wal::WalStats;

pub use self::sampler::sample_memory;
use crate::api::Histogram;
#[cfg(target_os = "linux")]
pub use linux::anonymous_bytes;
#[cfg(target_os = "linux")]
pub(crate) use linux::{cpu_seconds, memory_bytes};
#[cfg(target_os = "macos")]
pub use macos::anonymous_bytes;
#[cfg(target_os = "macos")]
pub(crate) use macos::{cpu_seconds, memory_bytes};

/// The WAL's sync times.
pub(crate) fn wal_histogram(stats: &WalStats) -> Histogram {
    let latency = &stats.fsync_latency;
    let bounds = latency
        .buckets
        .iter()
        .map(|(bound, _)| *bound)
        .filter(|bound| *bound < u64::MAX);
    Histogram {
        bounds: bounds.map(seconds).collect(),
        counts: latency.buckets.iter().map(|(_, count)| *count).collect(),
        sum: seconds(latency.sum_us),
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a display value; 2^53 µs are 285 years"
)]
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    #[test]
    fn process_figures_are_read() {
        assert!(super::memory_bytes() > 0);
        let (user, system) = super::cpu_seconds();
        assert!(user >= 0.0 && system >= 0.0);
    }
}
