//! Runs the standard workloads and compares their results. Each round gives its own ratios, so that slow
//! phases of the machine affect all sides.

use anyhow::{Context, Result};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::workload::{PACED, Sample, Workload, median};

pub(crate) const WORKLOADS: [(&str, Workload); 7] = [
    (
        "push, batches of 100",
        Workload::Push {
            batch: 100,
            in_flight: 8,
        },
    ),
    (
        "push, single, 64 in flight",
        Workload::Push {
            batch: 1,
            in_flight: 64,
        },
    ),
    (
        "push, single, 8 in flight",
        Workload::Push {
            batch: 1,
            in_flight: 8,
        },
    ),
    (
        "push, pop and ack, 1 queue",
        Workload::Cycle {
            queues: 1,
            rate: None,
        },
    ),
    (
        "push, pop and ack, 16 queues",
        Workload::Cycle {
            queues: 16,
            rate: None,
        },
    ),
    ("median latency at 1,000/s", PACED),
    ("drain a backlog", Workload::Drain { messages: 100_000 }),
];

/// One sample for each workload.
pub(crate) async fn measure(args: &Args, (cluster, broker): (Cluster, impl Broker)) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for (name, workload) in WORKLOADS {
        let sample = workload
            .run(&cluster, &broker, args.window())
            .await
            .context(name)?;
        eprintln!("  {name}: {}", figure(workload, &[sample]));
        samples.push(sample);
    }
    Ok(samples)
}

pub(crate) struct Results {
    sides: &'static [&'static str],
    /// Indexed by round, side and workload.
    rounds: Vec<Vec<Vec<Sample>>>,
}

impl Results {
    pub(crate) fn new(sides: &'static [&'static str]) -> Self {
        Self {
            sides,
            rounds: Vec::new(),
        }
    }

    /// Takes the samples of each side.
    pub(crate) fn add_round(&mut self, samples: Vec<Vec<Sample>>) {
        self.rounds.push(samples);
    }

    /// The results with the ratios of these pairs of sides, and then what the nodes used.
    pub(crate) fn tables(&self, pairs: &[[usize; 2]]) -> String {
        let sides = self.sides.iter().map(ToString::to_string);
        let ratios = pairs
            .iter()
            .map(|[a, b]| format!("{} to {}", self.sides[*a], self.sides[*b]));
        let mut results = header("Workload", sides.clone().chain(ratios));
        let mut usage = header("CPU per message, and resident (proportional) memory", sides);
        for (at, (name, workload)) in WORKLOADS.into_iter().enumerate() {
            let samples = (0..self.sides.len()).map(|side| self.samples(side, at));
            let figures = samples.clone().map(|samples| figure(workload, &samples));
            results += &row(
                name,
                figures.chain(pairs.iter().map(|pair| spread(&self.ratios(*pair, at)))),
            );
            let used = |samples: Vec<Sample>| {
                let cpu = median(samples.iter().map(|sample| sample.cpu_us));
                let memory = median(samples.iter().map(|sample| sample.resident_mib));
                let proportional = median(samples.iter().map(|sample| sample.proportional_mib));
                format!("{cpu:.0} µs, {memory:.0} ({proportional:.0}) MiB")
            };
            usage += &row(name, samples.map(used));
        }
        format!("{results}\n{usage}")
    }

    #[cfg(feature = "compare")]
    pub(crate) fn median_ratios(&self, pair: [usize; 2]) -> Vec<(&'static str, f64)> {
        let named = |at: usize| (WORKLOADS[at].0, median(self.ratios(pair, at)));
        (0..WORKLOADS.len()).map(named).collect()
    }

    fn samples(&self, side: usize, workload: usize) -> Vec<Sample> {
        self.rounds.iter().map(|round| round[side][workload]).collect()
    }

    /// One for each round, above 1 if the first side is better.
    fn ratios(&self, [a, b]: [usize; 2], workload: usize) -> Vec<f64> {
        let ratio = |(a, b): (Sample, Sample)| {
            if is_latency(WORKLOADS[workload].1) {
                b.latency_ms / a.latency_ms
            } else {
                a.per_second / b.per_second
            }
        };
        let pairs = self
            .samples(a, workload)
            .into_iter()
            .zip(self.samples(b, workload));
        pairs.map(ratio).collect()
    }
}

fn is_latency(workload: Workload) -> bool {
    matches!(workload, Workload::Cycle { rate: Some(_), .. })
}

fn figure(workload: Workload, samples: &[Sample]) -> String {
    if is_latency(workload) {
        format!("{:.1} ms", median(samples.iter().map(|sample| sample.latency_ms)))
    } else {
        format!("{:.0}/s", median(samples.iter().map(|sample| sample.per_second)))
    }
}

/// The median, and the range in brackets.
pub(crate) fn spread(values: &[f64]) -> String {
    let values = values.iter().copied();
    let (min, max) = (
        values.clone().fold(f64::MAX, f64::min),
        values.clone().fold(0.0, f64::max),
    );
    format!("{:.2} ({min:.2} to {max:.2})", median(values))
}

fn header(first: &str, others: impl Iterator<Item = String> + Clone) -> String {
    row(first, others.clone()) + &row("---", others.map(|_| "---".to_owned()))
}

fn row(first: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {first} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_per_round_and_favour_high_rates_and_low_latency() {
        let sample = |value| Sample {
            per_second: value,
            latency_ms: value,
            ..Sample::default()
        };
        let mut results = Results::new(&["A", "B"]);
        for round in [[4.0, 1.0], [6.0, 6.0], [8.0, 4.0]] {
            results.add_round(round.map(|value| vec![sample(value); WORKLOADS.len()]).into());
        }
        let tables = results.tables(&[[0, 1]]);
        for line in [
            "| Workload | A | B | A to B |",
            "| push, batches of 100 | 6/s | 4/s | 2.00 (1.00 to 4.00) |",
            "| median latency at 1,000/s | 6.0 ms | 4.0 ms | 0.50 (0.25 to 1.00) |",
        ] {
            assert!(tables.contains(line), "{tables}");
        }
    }
}
