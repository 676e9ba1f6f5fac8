//! Recent totals and rates. The overview adds a point at each request, which is finer than the samples of
//! `history`.

use std::collections::{BTreeMap, VecDeque};

use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

const WINDOW_SECONDS: u64 = 600;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Depth {
    /// Messages that wait for a consumer, including delayed ones.
    pub backlog: u64,
    pub in_flight: u64,
    pub dead_letters: u64,
    pub oldest_age_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    pub at: WallTime,
    pub depth: Depth,
    /// Messages sent and completed per second since the previous point.
    pub rates: Option<(f64, f64)>,
}

/// Partitions count the traffic of lane queues, and nodes that of message queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counter {
    Partition(PartitionId),
    Node(u16),
}

/// Running totals of messages sent and completed.
pub(super) type Readings = BTreeMap<Counter, (u64, u64)>;

#[derive(Debug, Default)]
pub(super) struct Timeline {
    points: VecDeque<Point>,
    readings: Readings,
}

impl Timeline {
    /// Adds at most one point per second.
    pub(super) fn record(&mut self, at: WallTime, depth: Depth, readings: Readings) {
        self.points
            .retain(|point| point.at.0.abs_diff(at.0) <= WINDOW_SECONDS * 1_000_000);
        let previous = self.points.back().map(|point| point.at);
        if previous.is_some_and(|previous| at < previous.plus_seconds(1)) {
            return;
        }
        // Counters are compared one by one, so a node that restarts or returns causes no spike.
        let (mut sent, mut completed) = (0, 0);
        for (counter, now) in &readings {
            let before = self.readings.get(counter).unwrap_or(now);
            sent += now.0.saturating_sub(before.0);
            completed += now.1.saturating_sub(before.1);
        }
        let seconds = previous.map(|previous| (at.0 - previous.0) as f64 / 1e6);
        let rates = seconds.map(|seconds| (sent as f64 / seconds, completed as f64 / seconds));
        self.points.push_back(Point { at, depth, rates });
        self.readings = readings;
    }

    pub(super) fn points(&self) -> Vec<Point> {
        self.points.iter().copied().collect()
    }
}
