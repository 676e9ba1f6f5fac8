//! What a run is made of: a seed fixes all of it.

use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

/// How a run is started.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// Fixes everything.
    pub seed: u64,
    /// Nodes; drawn from the seed when `None`.
    pub nodes: Option<u16>,
    /// Simulated seconds of load and faults.
    pub seconds: u64,
    /// Where the trace goes, if it is wanted.
    pub trace: Option<PathBuf>,
    /// The trace holds openraft's events, too. They tell the machine's own time, so that traces of one seed
    /// differ.
    pub deep: bool,
    /// Where the history goes, if it is wanted.
    pub history: Option<PathBuf>,
    /// Log events of at least this level go to standard error.
    pub show: Option<tracing::Level>,
}

/// What happens besides the usual load and faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    Splits,
    Overlap,
    Topics,
    Archive,
    Upgrade,
}

/// What was drawn from the seed before the run began.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Settings {
    pub(super) nodes: u16,
    pub(super) partitions: u16,
    /// Longest time of a message on its way while nothing is wrong, in ms.
    pub(super) latency_ms_max: u64,
    /// By how much each node's clocks run fast, in millionths.
    pub(super) drift_ppm: Vec<i64>,
    /// The node whose data may be wiped or damaged, and that may leave the cluster: the others hold
    /// everything.
    pub(super) victim: u16,
    /// Mean pause between two faults, in ms.
    pub(super) fault_pause_ms: u64,
    /// Share of answers lost between node and client, in thousandths.
    pub(super) answers_lost: u32,
}

impl Settings {
    pub(super) fn draw(options: &RunOptions, mode: Mode) -> (Self, StdRng) {
        let mut rng = StdRng::seed_from_u64(options.seed);
        let five = rng.random_range(0..4) == 0;
        let fewest = if mode == Mode::Overlap { 4 } else { 3 };
        let nodes = options.nodes.unwrap_or(if five { 5 } else { fewest });
        let settings = Self {
            nodes,
            partitions: rng.random_range(1..=3),
            latency_ms_max: rng.random_range(1..=10),
            // Leases may be judged within 0.1 % of clock rate, so two clocks may differ by that.
            drift_ppm: (0..nodes).map(|_| rng.random_range(-450..=450)).collect(),
            victim: rng.random_range(1..=nodes),
            fault_pause_ms: rng.random_range(800..=4_000),
            answers_lost: rng.random_range(0..=20),
        };
        (settings, rng)
    }
}
