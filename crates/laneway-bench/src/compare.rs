//! Laneway beside NATS. Rounds alternate and each gives a ratio, so that slow phases of the machine affect both.

use std::path::Path;

use anyhow::{Context, Result};

use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::messages::MessageQueues;
use crate::workload::{PACED, Sample, Workload, median};
use crate::{Args, chart};

const WORKLOADS: [(&str, Workload); 7] = [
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

pub(crate) async fn run(args: &Args, nats_server: &Path, out: &Path) -> Result<String> {
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let mut rounds = Vec::new();
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        let nats = measure(args, Cluster::nats(nats_server).await?).await?;
        rounds.push([
            measure(args, Cluster::laneway(&args.binary, None).await?).await?,
            nats,
        ]);
    }
    let (table, bars) = tabulate(["Laneway", "NATS"], &rounds);
    std::fs::write(out.join("comparison.md"), &table)?;
    std::fs::write(out.join("comparison.svg"), chart::svg(&bars))?;
    Ok(table)
}

pub(crate) async fn messages(args: &Args) -> Result<String> {
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let (cluster, client) = Cluster::laneway(&args.binary, None).await?;
        rounds.push([
            measure(args, (cluster, MessageQueues(client))).await?,
            measure(args, Cluster::laneway(&args.binary, None).await?).await?,
        ]);
    }
    Ok(tabulate(["Message queue", "Lane queue"], &rounds).0)
}

/// The table, and each workload's ratio.
fn tabulate([ours, theirs]: [&str; 2], rounds: &[[Vec<Sample>; 2]]) -> (String, Vec<(&'static str, f64)>) {
    let mut table = format!(
        "| Workload | {ours} | {theirs} | Ratio (range) | CPU µs per message | Resident MiB |\n\
         | --- | --- | --- | --- | --- | --- |\n"
    );
    let mut bars = Vec::new();
    for (at, (name, workload)) in WORKLOADS.into_iter().enumerate() {
        let pairs: Vec<_> = rounds
            .iter()
            .map(|[ours, theirs]| [ours[at], theirs[at]])
            .collect();
        let (ratio, cells) = summarize(workload, &pairs);
        table += &format!("| {name} | {cells} |\n");
        bars.push((name, ratio));
    }
    (table, bars)
}

async fn measure(args: &Args, (cluster, broker): (Cluster, impl Broker)) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for (name, workload) in WORKLOADS {
        samples.push(
            workload
                .run(&cluster, &broker, args.window())
                .await
                .context(name)?,
        );
    }
    Ok(samples)
}

/// The median ratio, above 1 if Laneway is better, and the cells of the row.
fn summarize(workload: Workload, pairs: &[[Sample; 2]]) -> (f64, String) {
    let is_latency = matches!(workload, Workload::Cycle { rate: Some(_), .. });
    let medians =
        |figure: fn(Sample) -> f64| [0, 1].map(|side| median(pairs.iter().map(|pair| figure(pair[side]))));
    let ratios = pairs.iter().map(|[ours, nats]| {
        if is_latency {
            nats.latency_ms / ours.latency_ms
        } else {
            ours.per_second / nats.per_second
        }
    });
    let (min, max) = (
        ratios.clone().fold(f64::MAX, f64::min),
        ratios.clone().fold(0.0, f64::max),
    );
    let ratio = median(ratios);
    let [ours, nats] = if is_latency {
        medians(|sample| sample.latency_ms).map(|ms| format!("{ms:.1} ms"))
    } else {
        medians(|sample| sample.per_second).map(|rate| format!("{rate:.0}/s"))
    };
    let [cpu, memory] = [
        medians(|sample| sample.cpu_us),
        medians(|sample| sample.resident_mib),
    ]
    .map(|[ours, nats]| format!("{ours:.0}, {nats:.0}"));
    (
        ratio,
        format!("{ours} | {nats} | {ratio:.2} ({min:.2} to {max:.2}) | {cpu} | {memory}"),
    )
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
        let pairs = [[4.0, 1.0], [6.0, 6.0], [8.0, 4.0]].map(|pair| pair.map(sample));
        assert_eq!(
            summarize(WORKLOADS[0].1, &pairs).1,
            "6/s | 4/s | 2.00 (1.00 to 4.00) | 0, 0 | 0, 0"
        );
        assert_eq!(summarize(PACED, &pairs).0, 0.5);
        assert_eq!(summarize(PACED, &pairs[..2]).0, 0.625);
    }
}
