//! The WAL's counters and sync latency histogram, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the latency buckets, in microseconds; one more bucket holds what is slower.
pub(crate) const LATENCY_BOUNDS_US: [u64; 14] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
];

/// A histogram of the duration of `fdatasync` calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// Pairs of an inclusive upper bound in µs (`u64::MAX` for the last) and a count. Not cumulative.
    pub buckets: Vec<(u64, u64)>,
    /// Total duration, in µs.
    pub sum_us: u64,
}

/// Counters since the log was opened, and its current size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Batches written.
    pub drains: u64,
    /// The writer's `fdatasync` calls: one per batch, and one per new segment.
    pub fsyncs: u64,
    /// Bytes written to segments.
    pub bytes_written: u64,
    pub entries_written: u64,
    pub fsync_latency: LatencyHistogram,
    /// Segments in the log.
    pub segments: u64,
    /// Spare segment files.
    pub segments_free: u64,
    /// Bytes of all segment files, spares included.
    pub file_bytes: u64,
    /// Unpurged entries.
    pub entries: u64,
    /// Bytes of cached bodies, with their overhead.
    pub cached_bytes: u64,
    /// Whether the log has failed permanently.
    pub failed: bool,
}

/// Counters that the writer keeps. A *drain* is one written batch.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) drains: AtomicU64,
    pub(crate) bytes_queued: AtomicU64,
    pub(crate) bytes_started: AtomicU64,
    pub(crate) bytes_written: AtomicU64,
    pub(crate) entries_written: AtomicU64,
    fsyncs: AtomicU64,
    sum_us: AtomicU64,
    buckets: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
}

impl Counters {
    pub(crate) fn synced(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_US.partition_point(|&bound| bound < us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
    }

    /// Fills in the fields that come from counters, and leaves the others at their defaults.
    pub(crate) fn stats(&self) -> WalStats {
        let bounds = LATENCY_BOUNDS_US.iter().copied().chain([u64::MAX]);
        let counts = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        WalStats {
            drains: self.drains.load(Ordering::Relaxed),
            fsyncs: self.fsyncs.load(Ordering::Relaxed),
            bytes_written: self.bytes_written.load(Ordering::Relaxed),
            entries_written: self.entries_written.load(Ordering::Relaxed),
            fsync_latency: LatencyHistogram {
                buckets: bounds.zip(counts).collect(),
                sum_us: self.sum_us.load(Ordering::Relaxed),
            },
            ..WalStats::default()
        }
    }
}
