//! The command line of the matrix: which faults, which workloads, where, and what of that this machine can
//! do.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};

use super::{Options, pairs};
use crate::cluster::Fault;
use crate::host::Hosts;
use crate::host::machine::Machine;
use crate::host::tools::{OWN_HOSTS, missing};
use crate::server::Settings;
use crate::stats::say;
use crate::workload::named::Workload;

/// Faults of `--smoke`: what kills, stops, delays and damages without any rights, then what needs hosts of
/// their own.
const SMOKE: [Fault; 10] = [
    Fault::KillLeader,
    Fault::KillAll,
    Fault::StopLeader,
    Fault::RollingRestart,
    Fault::Delay,
    Fault::Reorder,
    Fault::BitFlip,
    Fault::PowerMinority,
    Fault::IsolateLeader,
    Fault::DiskFull,
];

/// How long each of them goes on.
const SMOKE_LENGTH: Duration = Duration::from_secs(4);

/// Longest time of one run's faults.
const MINUTES_MAX: f64 = 600.0;

/// The options of `chaos matrix`.
#[derive(Debug, Args)]
pub struct MatrixArgs {
    /// Only these faults; may be given again [default: all].
    #[arg(long = "fault", value_enum)]
    faults: Vec<Fault>,
    /// Only these workloads; may be given again [default: each fault takes the next one in turn].
    #[arg(long = "workload", value_enum)]
    workloads: Vec<Workload>,
    /// Every fault with every workload.
    #[arg(long)]
    every_pair: bool,
    /// How long the faults of one run go on.
    #[arg(long, default_value_t = 0.5)]
    minutes: f64,
    /// Where the nodes run [default: on hosts of their own, if the machine can; else what loopback can].
    #[arg(long, value_enum)]
    hosts: Option<Hosts>,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=7))]
    nodes: u16,
    /// Of the clients' choices and the moments of the faults [default: a random one, printed].
    #[arg(long)]
    seed: Option<u64>,
    /// Run the nodes with default storage settings, instead of tiny WAL segments and frequent checkpoints.
    #[arg(long)]
    roomy_storage: bool,
    /// A few faults, a small run of `messages`, and `state`; without root or what else hosts need, those that
    /// loopback can.
    #[arg(long, conflicts_with_all = ["faults", "workloads", "every_pair", "minutes", "hosts"])]
    smoke: bool,
    /// Say what there is and what it needs, and run nothing.
    #[arg(long)]
    list: bool,
}

/// What is to be run.
#[derive(Debug)]
pub struct Plan {
    pairs: Vec<(Fault, Workload)>,
    hosts: Hosts,
    nodes: u16,
    length: Duration,
    settings: Settings,
    seed: u64,
    /// None of the faults that were asked for by name is left out.
    pub all_there: bool,
}

impl MatrixArgs {
    /// Whether `--smoke` was given.
    pub fn is_smoke(&self) -> bool {
        self.smoke
    }

    /// Says what is left out for want of something; `None` when there is nothing more to do than to list.
    pub fn plan(&self) -> anyhow::Result<Option<Plan>> {
        ensure!(
            self.minutes.is_finite() && (0.01..=MINUTES_MAX).contains(&self.minutes),
            "minutes must be from 0.01 to {MINUTES_MAX}"
        );
        let hosts = self.hosts.unwrap_or_else(|| {
            let can_be_made = missing(OWN_HOSTS).is_empty() && (!self.smoke || can_make_hosts());
            if can_be_made { Hosts::Own } else { Hosts::Loopback }
        });
        if self.list {
            list(hosts);
            return Ok(None);
        }
        let (faults, all_there) = self.possible_faults(hosts);
        let workloads = match self.workloads.is_empty() {
            true => Workload::value_variants(),
            false => &self.workloads[..],
        };
        let every_pair = self.every_pair || !self.workloads.is_empty();
        Ok(Some(Plan {
            pairs: pairs(&faults, workloads, every_pair),
            hosts,
            nodes: self.nodes,
            length: match self.smoke {
                true => SMOKE_LENGTH,
                false => Duration::from_secs_f64(self.minutes * 60.0),
            },
            settings: match self.roomy_storage {
                true => Settings::Default,
                false => Settings::TightStorage,
            },
            seed: self.seed.unwrap_or_else(rand::random),
            all_there,
        }))
    }

    /// The faults to run, and whether none that was asked for by name is left out.
    fn possible_faults(&self, hosts: Hosts) -> (Vec<Fault>, bool) {
        let named = match (self.smoke, self.faults.is_empty()) {
            (true, _) => &SMOKE,
            (false, true) => Fault::value_variants(),
            (false, false) => &self.faults[..],
        };
        let (mut possible, mut all_there) = (Vec::new(), true);
        for fault in named {
            let mut lacking = fault.missing(fault.hosts().unwrap_or(hosts));
            if lacking.is_empty() && fault.hosts().is_some_and(|needed| needed != hosts) {
                lacking.push("--hosts own".to_owned());
            }
            if lacking.is_empty() {
                possible.push(*fault);
                continue;
            }
            all_there &= self.faults.is_empty();
            say(format_args!(
                "left out: {} needs {}",
                fault.name(),
                lacking.join("; ")
            ));
        }
        (possible, all_there)
    }
}

impl Plan {
    /// With how to start it again.
    pub fn options(self, binary: PathBuf, dir: &Path, keep: bool) -> Options {
        let (nodes, seed, minutes) = (self.nodes, self.seed, self.length.as_secs_f64() / 60.0);
        let hosts = self.hosts.to_possible_value();
        let hosts = hosts.as_ref().map_or("", |value| value.get_name());
        let roomy = match self.settings {
            Settings::Default => " --roomy-storage",
            Settings::TightStorage | Settings::ManyPartitions => "",
        };
        let replay = format!(
            "chaos matrix --binary {} --hosts {hosts} --nodes {nodes} --minutes {minutes:.3} --seed {seed}{roomy}",
            binary.display()
        );
        say(format_args!("{replay}"));
        Options {
            binary,
            settings: self.settings,
            nodes,
            hosts: self.hosts,
            pairs: self.pairs,
            length: self.length,
            seed,
            dir: dir.to_owned(),
            keep,
            replay,
        }
    }
}

/// Whether a host can be made here: a container may have root and all programs, and yet not the right.
fn can_make_hosts() -> bool {
    let dir = std::env::temp_dir().join(format!("laneway-hosts-{}", std::process::id()));
    let made = std::fs::create_dir(&dir)
        .map_err(anyhow::Error::from)
        .and_then(|()| Machine::make(&dir, 1));
    let can = match made {
        Ok(_machine) => true,
        Err(error) => {
            say(format_args!("no hosts can be made here: {error:#}"));
            false
        }
    };
    if let Err(error) = std::fs::remove_dir_all(&dir) {
        say(format_args!("{} is left: {error}", dir.display()));
    }
    can
}

/// Names and words of everything, and what is missing for it.
fn list(hosts: Hosts) {
    for fault in Fault::value_variants() {
        let lacking = fault.missing(fault.hosts().unwrap_or(hosts));
        let needs = match lacking.is_empty() {
            true => String::new(),
            false => format!(" [missing: {}]", lacking.join("; ")),
        };
        say(format_args!("fault {}: {}{needs}", fault.name(), fault.words()));
    }
    for workload in Workload::value_variants() {
        let value = workload.to_possible_value();
        let help = value.as_ref().and_then(|value| value.get_help());
        let help = help.map(ToString::to_string).unwrap_or_default();
        say(format_args!("workload {}: {help}", workload.name()));
    }
}
