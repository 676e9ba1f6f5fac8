//! What came of all runs.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::seeds::Seed;
use super::tell_one;
use crate::repo::say;

/// The number of that rule in the history checker.
const LEASE_SURVIVES_FAILOVER: u8 = 10;

/// What the simulation reports of one run.
#[derive(Debug, Deserialize)]
pub(super) struct Report {
    pub(super) settings: serde_json::Value,
    pub(super) simulated_ms: u64,
    pub(super) trace_hash: String,
    pub(super) faults: BTreeMap<String, u64>,
    pub(super) counts: Counts,
    /// How many cases each rule of the history checker judged.
    #[serde(default)]
    judged: BTreeMap<u8, u64>,
    failures: Vec<String>,
}

impl Report {
    pub(super) fn nodes(&self) -> u64 {
        self.settings["nodes"].as_u64().unwrap_or(0)
    }
}

/// What the oracle judged.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Counts {
    pub(super) operations: u64,
    unknown: u64,
    messages_pushed: u64,
    messages_delivered: u64,
}

/// How one run ended.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) report: Option<Report>,
    pub(super) failures: Vec<String>,
}

impl Outcome {
    pub(super) fn of(mut report: Report) -> Self {
        // Counted with the faults, so that a long run fails if it never judged one.
        if let Some(&leases) = report.judged.get(&LEASE_SURVIVES_FAILOVER) {
            report
                .faults
                .insert("lease held over a failover".to_owned(), leases);
        }
        Self {
            failures: std::mem::take(&mut report.failures),
            report: Some(report),
        }
    }

    pub(super) fn failed(why: String) -> Self {
        Self {
            report: None,
            failures: vec![why],
        }
    }

    pub(super) fn forget_unmet_faults(&mut self) {
        if let Some(report) = &mut self.report {
            report.faults.retain(|_, count| *count > 0);
        }
    }

    pub(super) fn hash(&self) -> Option<&str> {
        self.report.as_ref().map(|report| report.trace_hash.as_str())
    }
}

/// Of all runs.
#[derive(Debug, Default)]
pub(super) struct Sums {
    pub(super) runs: usize,
    pub(super) failed: Vec<Seed>,
    simulated_ms: u64,
    faults: BTreeMap<String, u64>,
    counts: Counts,
}

impl Sums {
    pub(super) fn add(&mut self, seed: &Seed, outcome: Outcome) {
        tell_one(seed, &outcome);
        self.runs += 1;
        if !outcome.failures.is_empty() {
            self.failed.push(seed.clone());
        }
        let Some(report) = outcome.report else { return };
        self.simulated_ms += report.simulated_ms;
        for (kind, count) in report.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        self.counts.operations += report.counts.operations;
        self.counts.unknown += report.counts.unknown;
        self.counts.messages_pushed += report.counts.messages_pushed;
        self.counts.messages_delivered += report.counts.messages_delivered;
    }

    /// Kinds of fault that did not happen.
    pub(super) fn never_met(&self) -> Vec<&str> {
        let never = self.faults.iter().filter(|(_, count)| **count == 0);
        never.map(|(kind, _)| kind.as_str()).collect()
    }

    pub(super) fn tell(&self) {
        say(format_args!(
            "{} seeds, {} failed; {:.2} simulated hours; {} operations, {} of unknown outcome; {} messages pushed, {} delivered",
            self.runs,
            self.failed.len(),
            self.simulated_ms as f64 / 3_600_000.0,
            self.counts.operations,
            self.counts.unknown,
            self.counts.messages_pushed,
            self.counts.messages_delivered,
        ));
        for (kind, count) in &self.faults {
            say(format_args!("  {count:>7}  {kind}"));
        }
        for seed in &self.failed {
            say(format_args!("failed: {}", seed.replay()));
        }
    }
}
