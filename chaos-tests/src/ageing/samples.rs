//! What the nodes use at one time, and whether that levels off.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use laneway_rig::{DevCluster, Signal, Usage, WAIT_MAX};

use crate::http::{Call, Connection};
use crate::stats::{median, say};

const MIB: f64 = 1_048_576.0;

/// From the second quarter to the last, what grows steadily from nothing more than doubles.
const GROWTH_MAX: f64 = 1.25;

/// Each figure's name, and by how much it may exceed [`GROWTH_MAX`], since it moves in steps or is noisy.
const FIGURES: [(&str, f64); 11] = [
    ("lanes", 0.0),
    ("state MiB", 0.25),
    ("resident MiB", 8.0),
    ("disk MiB", 4.0),
    ("files", 10.0),
    ("open files", 10.0),
    ("archive MiB", 4.0),
    ("archive files", 30.0),
    ("series", 0.0),
    ("start CPU ms", 50.0),
    ("start ms", 1_000.0),
];

pub(super) struct Sample([f64; FIGURES.len()]);

impl Sample {
    /// Measures node 1 and the archive. Then it kills `victim`, and measures its start.
    pub(super) async fn take(
        cluster: &mut DevCluster,
        nodes: &[Arc<str>],
        dir: &Path,
        victim: u64,
    ) -> Result<Self> {
        let metrics =
            scrape(&nodes[0], "/metrics/prometheus").await? + &scrape(&nodes[0], "/metrics/detailed").await?;
        let sum = |prefix: &str| {
            let values = metrics
                .lines()
                .filter_map(|line| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse::<f64>().ok());
            values
                .reduce(|sum, value| sum + value)
                .with_context(|| format!("the metrics lack {prefix}"))
        };
        let memory = |kind| sum(&format!("laneway_memory_bytes{{kind=\"{kind}\""));
        let pid = cluster.nodes[&1].pid;
        let resident = Usage::of([pid])?.rss_bytes;
        let open_files = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
        let data = file_sizes(&dir.join("data/node-1"));
        let archive = file_sizes(&dir.join("archive"));

        cluster.signal(victim, Signal::KILL)?;
        cluster.wait_for_start(victim)?;
        let started = Instant::now();
        cluster.wait_until_ready()?;
        Ok(Self([
            sum("laneway_queue_lanes{")?,
            (memory("partitions")? + memory("catalog")? + memory("topics")?) / MIB,
            resident as f64 / MIB,
            data.iter().sum::<u64>() as f64 / MIB,
            data.len() as f64,
            open_files as f64,
            archive.iter().sum::<u64>() as f64 / MIB,
            archive.len() as f64,
            metrics.lines().filter(|line| !line.starts_with('#')).count() as f64,
            Usage::of([cluster.nodes[&victim].pid])?.cpu_seconds * 1e3,
            started.elapsed().as_secs_f64() * 1e3,
        ]))
    }

    pub(super) fn print(&self, day: u32) {
        let cells = self.0.map(|value| ((value * 10.0).round() / 10.0).to_string());
        say(format_args!("| {day} | {} |", cells.join(" | ")));
    }
}

pub(super) fn print_header() {
    say(format_args!(
        "| day | {} |",
        FIGURES.map(|(name, _)| name).join(" | ")
    ));
    say(format_args!("|{}", " --- |".repeat(FIGURES.len() + 1)));
}

/// Compares the median of the last quarter with that of the second. The first one fills the retention.
pub(super) fn judge(samples: &[Sample]) -> Result<()> {
    let quarters: Vec<_> = samples.chunks(samples.len() / 4).collect();
    let mut growing = Vec::new();
    for (at, (name, slack)) in FIGURES.into_iter().enumerate() {
        let [early, late] = [quarters[1], quarters[3]]
            .map(|quarter| median(&Vec::from_iter(quarter.iter().map(|sample| sample.0[at]))));
        if late > early * GROWTH_MAX + slack {
            growing.push(format!("{name} from {early:.1} to {late:.1}"));
        }
    }
    ensure!(growing.is_empty(), "still growing: {}", growing.join(", "));
    say(format_args!("PASS every figure levels off"));
    Ok(())
}

async fn scrape(node: &Arc<str>, path: &str) -> Result<String> {
    let response = Connection::new(Arc::clone(node))
        .call(Call::get(path, WAIT_MAX))
        .await?;
    ensure!(response.status == 200, "{path}: {}", response.brief());
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// The allocated bytes of each file below `path`. Files may be deleted meanwhile.
fn file_sizes(path: &Path) -> Vec<u64> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| file_sizes(&entry.path()))
            .collect(),
        Err(_) => Vec::from_iter(path.metadata().map(|file| file.blocks() * 512)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_fails_and_a_plateau_with_one_spike_passes() {
        let passes =
            |months: [u32; 12]| judge(&months.map(|value| Sample([value.into(); FIGURES.len()]))).is_ok();
        assert!(passes([1, 3, 5, 5, 5, 5, 5, 5, 5, 5, 90, 5]));
        assert!(!passes([11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22]));
    }
}
