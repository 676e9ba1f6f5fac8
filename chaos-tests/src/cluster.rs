//! Faults against several nodes under load; [`Fault`] lists them.
//!
//! The load is one of the workloads, spread over all nodes. Beside it probes measure the time from each fault
//! to the next acked push. At the end everything is drained, the replicas' digests are compared, and the
//! history is judged.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_sim::oracle::history::{self, Promises, Record};
use laneway_sim::workload::QueuePlan;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::clock::find_libfaketime;
use crate::host::Hosts;
use crate::judge::judge;
use crate::sched::SchedulingDelay;
use crate::server::Settings;
use crate::stats::{millis, say};
use crate::workload::named::Workload;
use crate::workload::setup::Fleet;

use bulk::BULK;
use nodes::{Nodes, Site};
use probe::{Lanes, PROBE};
use thaw::STALE;

pub use report::{Report, Tally};
pub use table::Fault;

mod bulk;
mod damage;
mod disks;
mod faults;
mod lag;
mod members;
mod network;
pub(crate) mod nodes;
mod power;
pub(crate) mod probe;
pub(crate) mod replicas;
mod report;
mod table;
mod thaw;

/// Longest wait for nodes that were started.
pub(crate) const READY_MAX: Duration = Duration::from_secs(60);

/// Longest wait of a client for an answer.
pub(crate) const DEADLINE: Duration = Duration::from_secs(3);

/// Longest wait for a success between two faults.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// What the judge holds the nodes to.
const PROMISES: Promises = Promises {
    election_us: 1_000_000,
    silence_us: 15_000_000,
};

/// Between two looks for one.
const SILENCE_POLL: Duration = Duration::from_millis(20);

/// Failures that each drain may meet: leadership may still move while it is spread.
const DRAIN_PATIENCE: u32 = 50;

/// Queues besides those of the load.
const EXTRA: &[QueuePlan] = &[PROBE, STALE, BULK];

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `laneway` binary.
    pub binary: PathBuf,
    /// The nodes' settings.
    pub settings: Settings,
    /// How many nodes.
    pub nodes: u16,
    /// Where they run; a fault may need hosts of their own.
    pub hosts: Hosts,
    /// What is done to them.
    pub fault: Fault,
    /// What the clients do meanwhile.
    pub workload: Workload,
    /// How often, or for how long.
    pub length: Length,
    /// The load runs for up to so long before each fault.
    pub seconds_per_round: f64,
    /// A frozen node stays so for so long.
    pub stop_seconds: f64,
    /// Pushed while a node is down, in MiB.
    pub lag_mib: u32,
    /// Nodes keep journals, which are taken at the end and judged.
    pub journals: bool,
    /// Of the clients' choices and of the moments of the faults.
    pub seed: u64,
    /// Data, logs and history go here; it must be empty.
    pub dir: PathBuf,
}

/// When a run has had enough of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// After so many rounds.
    Rounds(u32),
    /// With the round that ends after so long; there is one at least.
    Time(Duration),
}

impl Length {
    /// Whether another round follows after so many, so long after the first began.
    fn goes_on(self, rounds: u32, since: Duration) -> bool {
        match self {
            Self::Rounds(wanted) => rounds < wanted,
            Self::Time(wanted) => rounds == 0 || since < wanted,
        }
    }

    fn half_over(self, rounds: u32, since: Duration) -> bool {
        match self {
            Self::Rounds(wanted) => rounds >= wanted / 2,
            Self::Time(wanted) => since >= wanted / 2,
        }
    }
}

/// Runs load and faults, drains, compares, judges. Errors: the run itself could not be done (which fails it
/// as well).
pub async fn run(options: &Options) -> anyhow::Result<Report> {
    let delay = SchedulingDelay::start();
    let mut run = Run::start(options).await?;
    let outcome = run.rounds_and_drain(options).await;
    let faults = run.fleet.shared.recorder.finish().context("history")?;
    let path = run.fleet.shared.recorder.path().to_owned();
    let (bad_lines, bad_lines_shown) = run.nodes.bad_log_lines(5);
    let panics = run.nodes.panics();
    for line in &bad_lines_shown {
        say(format_args!("LOG {line}"));
    }
    if outcome.is_err()
        && let Ok(judgement) = judge(&path)
        && judgement.violations() > 0
    {
        // A run that could not be done may have seen what no run may see.
        judgement.print();
    }
    let replicas = outcome.with_context(|| format!("history so far: {}", path.display()))?;
    // The oracle must not wait behind the broker, nor count as its scheduling delay.
    let scheduling = delay.finish();
    Ok(Report {
        fault: options.fault,
        workload: options.workload,
        counts: run.fleet.shared.recorder.counts(),
        tally: run.tally,
        replicas,
        faults,
        bad_lines,
        panics,
        journals: options.journals,
        scheduling,
        judgement: judge(&path)?,
    })
}

struct Run {
    nodes: Nodes,
    fleet: Fleet,
    probes: Lanes,
    stale: Lanes,
    rng: StdRng,
    tally: Tally,
    /// The nodes of the fault that is going on, and when it began.
    going_on: Option<(Vec<u16>, u64)>,
}

impl Run {
    /// Starts the nodes and prepares queues, groups and lanes.
    async fn start(options: &Options) -> anyhow::Result<Self> {
        let site = Site {
            dir: &options.dir,
            binary: &options.binary,
            nodes: options.nodes,
            settings: options.settings,
            hosts: options.hosts,
            relayed: options.fault.relayed(),
        };
        let mut nodes = Nodes::on(site).await?;
        if options.journals {
            nodes.keep_journals();
        }
        if options.fault.turns_clocks() {
            nodes.give_clocks(&find_libfaketime(None)?, &options.dir)?;
        }
        nodes.start_all()?;
        let took = nodes.ready_all(READY_MAX).await?;
        say(format_args!(
            "{} nodes ready after {:.0} ms",
            options.nodes,
            millis(took)
        ));
        let load = options.workload.queues();
        let mut fleet = Fleet::new(
            &options.dir,
            nodes.addresses(),
            options.seed,
            DEADLINE,
            load,
            EXTRA,
        )?;
        fleet.shared.recorder.record(&Record::Promises(PROMISES));
        fleet.prepare().await?;
        let probes = Lanes::find(&mut fleet.client(), &PROBE).await?;
        let stale = Lanes::find(&mut fleet.client(), &STALE).await?;
        Ok(Self {
            nodes,
            fleet,
            probes,
            stale,
            rng: StdRng::seed_from_u64(options.seed),
            tally: Tally::default(),
            going_on: None,
        })
    }

    /// Gives what the comparison of the replicas found.
    async fn rounds_and_drain(&mut self, options: &Options) -> anyhow::Result<Result<Duration, String>> {
        self.fleet.start_load();
        let terms = self.nodes.terms().await;
        let (started, mut late_groups) = (Instant::now(), false);
        for round in 0.. {
            if !options.length.goes_on(round, started.elapsed()) {
                break;
            }
            if !late_groups && options.length.half_over(round, started.elapsed()) {
                late_groups = true;
                self.fleet.start_late_groups();
            }
            let share = self.rng.random_range(0.3..1.0);
            self.work(Duration::from_secs_f64(options.seconds_per_round * share))
                .await
                .with_context(|| format!("round {round}"))?;
            let done = self.fault(options, round).await;
            self.note_fault(options.fault, done.is_ok());
            done.with_context(|| format!("round {round}"))?;
            replicas::sample(&self.nodes, &self.fleet.shared.recorder).await;
            self.tally.rounds += 1;
        }
        if !late_groups {
            self.fleet.start_late_groups();
        }
        tokio::time::sleep(Duration::from_secs_f64(options.seconds_per_round * 0.5)).await;
        let now = self.nodes.terms().await;
        self.tally.elections = now
            .iter()
            .map(|(group, term)| term - terms.get(group).unwrap_or(&0))
            .sum();
        // Clients that finish what they are doing are silent too, but no fault of the nodes.
        self.tally.silence = Duration::from_micros(self.fleet.shared.recorder.counts().silence_max);
        self.fleet.end_load().await?;
        self.nodes.ready_all(READY_MAX).await?;
        self.fleet.drain_all(DRAIN_PATIENCE).await?;
        let replicas = replicas::converge(&self.nodes, &self.fleet.shared.recorder).await;
        if options.journals {
            self.nodes.take_journals(&options.dir).await?;
        }
        self.nodes.kill(&self.nodes.all())?;
        Ok(replicas)
    }

    /// Lets the clients work for so long, and longer until something succeeded.
    async fn work(&self, length: Duration) -> anyhow::Result<()> {
        let before = self.fleet.shared.recorder.counts().ok;
        let started = Instant::now();
        tokio::time::sleep(length).await;
        while self.fleet.shared.recorder.counts().ok == before {
            ensure!(
                started.elapsed() < length + SILENCE_MAX,
                "no operation succeeded in {:.1} s with no fault going on",
                started.elapsed().as_secs_f64()
            );
            tokio::time::sleep(SILENCE_POLL).await;
        }
        Ok(())
    }

    fn note(&self, text: String) {
        self.fleet.shared.recorder.note(text);
    }

    /// A fault of these nodes begins, or takes in more of them.
    fn begins(&mut self, nodes: &[u16]) {
        let now = self.fleet.shared.recorder.now();
        let (of, _) = self.going_on.get_or_insert((Vec::new(), now));
        of.extend(
            nodes
                .iter()
                .filter(|node| !of.contains(node))
                .copied()
                .collect::<Vec<_>>(),
        );
    }

    /// Writes down which nodes had the fault, from when to when: nodes are ready again.
    fn note_fault(&mut self, fault: Fault, healed: bool) {
        let end = self.fleet.shared.recorder.now();
        let Some((nodes, begin)) = self.going_on.take() else {
            return;
        };
        if !healed {
            self.note(format!("{} was not undone", fault.name()));
        }
        let record = history::Fault {
            kind: fault.kind(),
            name: fault.name(),
            nodes: nodes.into_iter().map(u64::from).collect(),
            from: begin,
            until: healed.then_some(end),
            quorum: fault.leaves_quorum(),
        };
        self.fleet.shared.recorder.record(&Record::Fault(record));
    }

    async fn pause(&mut self, from_ms: u64, to_ms: u64) {
        let ms = self.rng.random_range(from_ms..=to_ms);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}
