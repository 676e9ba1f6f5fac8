//! Faults and workloads against each other: a run for each pair, and a table.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::cluster::{self, Fault, Length, Report};
use crate::host::Hosts;
use crate::server::Settings;
use crate::stats::say;
use crate::workload::named::Workload;

pub mod args;

/// The load runs for up to so long before each fault.
const SECONDS_PER_ROUND: f64 = 1.5;

/// Pushed while a node is down.
const LAG_MIB: u32 = 48;

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `laneway` binary.
    pub binary: PathBuf,
    /// The nodes' settings.
    pub settings: Settings,
    /// How many nodes.
    pub nodes: u16,
    /// Where they run.
    pub hosts: Hosts,
    /// Each is a run.
    pub pairs: Vec<(Fault, Workload)>,
    /// Faults of each run go on for so long.
    pub length: Duration,
    /// Of the clients' choices and the moments of the faults, in every run.
    pub seed: u64,
    /// A folder for each run is made here.
    pub dir: PathBuf,
    /// Keep it also of a run that passed.
    pub keep: bool,
    /// How to start the same again, but for the pair.
    pub replay: String,
}

/// One line of the table.
#[derive(Debug)]
struct Line {
    text: String,
    passed: bool,
}

/// All pairs, or each fault with the next workload in turn.
pub fn pairs(faults: &[Fault], workloads: &[Workload], every_pair: bool) -> Vec<(Fault, Workload)> {
    let every = faults
        .iter()
        .flat_map(|fault| workloads.iter().map(|workload| (*fault, *workload)));
    if every_pair {
        return every.collect();
    }
    let in_turn = faults.iter().copied().zip(workloads.iter().copied().cycle());
    in_turn.collect()
}

/// Runs every pair, also after one failed, and prints the table; false when one failed. A run that was
/// stopped by a signal ends with what was printed by then.
pub async fn run(options: &Options) -> anyhow::Result<bool> {
    ensure!(!options.pairs.is_empty(), "there is nothing to run");
    let mut lines = Vec::new();
    for (number, (fault, workload)) in options.pairs.iter().enumerate() {
        let (fault_name, workload_name) = (fault.name(), workload.name());
        say(format_args!(
            "=== {} of {}: {fault_name} x {workload_name}",
            number + 1,
            options.pairs.len()
        ));
        let dir = options.dir.join(format!("{fault_name}-{workload_name}"));
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        let line = match cluster::run(&of_pair(options, *fault, *workload, dir.clone())).await {
            Ok(mut report) => {
                report.print();
                Line {
                    text: report.row(),
                    passed: report.passed(),
                }
            }
            Err(error) => {
                say(format_args!("FAILED {fault_name} x {workload_name}: {error:#}"));
                Line {
                    text: format!(
                        "| {fault_name} | {workload_name} | | | | | | | | FAILED: {} |",
                        first_line(&error)
                    ),
                    passed: false,
                }
            }
        };
        match line.passed {
            true if options.keep => {}
            true => forget(&dir),
            false => say(format_args!(
                "history and logs: {}; again: {} --fault {fault_name} --workload {workload_name}",
                dir.display(),
                options.replay
            )),
        }
        lines.push(line);
    }
    let failed = lines.iter().filter(|line| !line.passed).count();
    say(format_args!("\n{}", Report::HEAD));
    say(format_args!(
        "{}",
        "| --- ".repeat(Report::HEAD.matches(" | ").count() + 1) + "|"
    ));
    for line in &lines {
        say(format_args!("{}", line.text));
    }
    say(format_args!("{} runs, {failed} failed", lines.len()));
    Ok(failed == 0)
}

fn of_pair(options: &Options, fault: Fault, workload: Workload, dir: PathBuf) -> cluster::Options {
    cluster::Options {
        binary: options.binary.clone(),
        settings: options.settings,
        nodes: options.nodes,
        hosts: options.hosts,
        fault,
        workload,
        length: Length::Time(options.length),
        seconds_per_round: SECONDS_PER_ROUND,
        stop_seconds: 3.0,
        lag_mib: LAG_MIB,
        journals: fault.keeps_data(),
        seed: options.seed,
        dir,
    }
}

fn first_line(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    text.lines().next().unwrap_or_default().replace('|', "/")
}

/// Of a run that passed nothing is kept.
fn forget(dir: &Path) {
    if let Err(error) = std::fs::remove_dir_all(dir) {
        say(format_args!("cannot remove {}: {error}", dir.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_run_with_the_next_workload_or_with_all() {
        let faults = [Fault::KillAll, Fault::Wipe, Fault::Lag];
        let workloads = [Workload::Dedup, Workload::LongPoll];
        let in_turn = pairs(&faults, &workloads, false);
        assert_eq!(
            in_turn,
            [
                (Fault::KillAll, Workload::Dedup),
                (Fault::Wipe, Workload::LongPoll),
                (Fault::Lag, Workload::Dedup)
            ]
        );
        assert_eq!(pairs(&faults, &workloads, true).len(), 6);
    }
}
