//! The deterministic simulation: real nodes, with Raft, storage and actors, in one process and one thread, on
//! simulated disks, clocks and network. A seed fixes everything.
//!
//! Time, order of tasks, network and latencies are turmoil's; files are [`laneway_storage::vfs::SimVfs`]'s,
//! which keeps only what was synced; clocks run fast, slow, and jump; randomness is `entropy`'s. First
//! clients work while faults happen, then all faults end and everything must work again, be drained, and
//! agree; then the oracle judges what the clients saw.

mod clock;
mod data_loss;
mod entropy;
mod faults;
mod load;
mod machine;
#[cfg(test)]
mod moves;
mod net;
mod options;
mod pipeline;
mod report;
mod steps;
mod trace;

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::BufWriter;
use std::rc::Rc;
use std::time::Duration;

use rand::Rng;
use tokio::sync::watch;

pub use self::options::RunOptions;
pub use self::report::{Report, RunError};

use self::clock::micros;
use self::data_loss::DataLoss;
use self::faults::Nemesis;
use self::load::archive::Bucket;
use self::load::growth::SplitFaults;
use self::load::overlap::Overlap;
use self::load::{Phase, Shared};
use self::machine::{Machine, Process};
use self::net::{Streams, host_name};
use self::options::{Mode, Settings};
use self::steps::Steps;
use self::trace::Trace;
use crate::oracle::history::{History, Record};
use crate::oracle::judge;

/// A run that takes longer has hung.
const AFTER_FAULTS_MAX: Duration = Duration::from_secs(400);

/// Share of the entries proposed behind another that are rejected while there are faults.
const REJECTED_PERCENT: u32 = 3;

/// Runs one seed to its end. Once per process: it takes the place of the process's randomness and of its log.
pub fn run(options: &RunOptions) -> Result<Report, RunError> {
    run_seed(options, Mode::Plain)
}

/// Like [`run`], while partitions are split.
pub fn run_with_splits(options: &RunOptions) -> Result<Report, RunError> {
    run_seed(options, Mode::Splits)
}

/// Like [`run`], with three replicas on four or five nodes, while all long operations overlap.
pub fn run_with_overlap(options: &RunOptions) -> Result<Report, RunError> {
    run_seed(options, Mode::Overlap)
}

/// Like [`run`], while topics fan out to queues.
pub fn run_with_topics(options: &RunOptions) -> Result<Report, RunError> {
    run_seed(options, Mode::Topics)
}

/// Archives under faults, promotes a standby, and checks restores and the fence. It has a workload of its
/// own.
pub fn run_with_archive(options: &RunOptions) -> Result<Report, RunError> {
    run_seed(options, Mode::Archive)
}

/// Like [`run`], from the previous release's feature level and through a rolling upgrade.
pub fn run_with_upgrade(options: &RunOptions) -> Result<Report, RunError> {
    // A node restarts a background task that panics, which would hide a call above the cluster's level.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        tracing::error!(invariant = "no task panics", %info);
    }));
    run_seed(options, Mode::Upgrade)
}

fn run_seed(options: &RunOptions, mode: Mode) -> Result<Report, RunError> {
    entropy::seed(options.seed);
    let (settings, mut rng) = Settings::draw(options, mode);
    let splits = (mode == Mode::Splits).then(|| SplitFaults::of(options.seed));
    let trace = Trace::new(options.deep, options.show, options.trace.as_deref())?;
    tracing::subscriber::set_global_default(trace.clone()).map_err(|_| RunError::SecondRun)?;
    trace.add(&format!("seed {} {settings:?}", options.seed));
    let (streams, steps) = (Streams::default(), Steps::watched());
    let machines: Vec<Rc<Machine>> = (1..=settings.nodes)
        .map(|node| {
            Machine::new(
                node,
                settings.nodes,
                settings.partitions,
                options.seed,
                streams.clone(),
                steps.clone(),
            )
        })
        .collect();
    let bucket = (mode == Mode::Archive).then(|| Bucket::new(options.seed, options.seconds));
    for (machine, drift) in machines.iter().zip(&settings.drift_ppm) {
        machine.drift_ppm.set(*drift);
        configure(machine, options.seed, mode, bucket.as_ref());
    }
    let (phase, phase_seen) = watch::channel(Phase::Setup);
    let shared = Rc::new(Shared {
        upgrades: mode == Mode::Upgrade,
        load_time: Duration::from_secs(options.seconds),
        machines,
        history: RefCell::new(History::default()),
        odd: RefCell::default(),
        phase: phase_seen,
        seed: rng.random(),
        steps: steps.clone(),
        splits,
        bucket,
        overlap: (mode == Mode::Overlap).then(|| Overlap::new(options.seconds, settings.victim)),
        // Its workload makes a run about a quarter more expensive.
        uses_state_store: options.seed % 4 == 2,
        uses_jobs: options.seed % 4 == 3,
        uses_topics: mode == Mode::Topics,
        // Never with the state store, whose model does not count the results that share its value lanes.
        uses_workflows: options.seed % 4 == 1 && mode != Mode::Topics,
        data_loss: DataLoss::default(),
        scripted: Cell::new(splits.is_some_and(|faults| faults != SplitFaults::Random)),
        answers_lost: Cell::new(0),
        counts: RefCell::new([("answer lost", 0)].into()),
        missing: Cell::new(None),
        changing: Rc::new(()),
    });
    let nemesis = Nemesis::new(rng, settings.clone(), Rc::clone(&shared), streams, steps);
    let mut run = Run {
        options,
        settings,
        shared,
        nemesis,
        trace,
        phase,
    };
    let outcome = run.simulate();
    run.finish(outcome)
}

fn configure(machine: &Machine, seed: u64, mode: Mode, bucket: Option<&Bucket>) {
    machine.archive.replace(bucket.map(Bucket::for_node));
    machine.has_topics.set(mode == Mode::Topics);
    if mode == Mode::Upgrade {
        machine.level_max.set(laneway_node::FeatureLevel::FLOOR);
    }
    if seed % 5 == 1 {
        machine.spill_locations();
    }
    if let Some(bucket) = bucket {
        machine.has_small_memory.set(bucket.fills_memory);
        machine.pipelines.delay_exports();
    }
}

struct Run<'o> {
    options: &'o RunOptions,
    settings: Settings,
    shared: Rc<Shared>,
    nemesis: Nemesis,
    trace: Trace,
    phase: watch::Sender<Phase>,
}

impl Run<'_> {
    fn simulate(&mut self) -> Result<Duration, String> {
        let latency = Duration::from_millis(self.settings.latency_ms_max);
        // Longer steps cost less, and blur the timing of leases, which the other modes check.
        let is_coarse = self.shared.overlap.is_some() || self.shared.bucket.is_some();
        let step_ms = if is_coarse { 5 } else { 1 };
        let mut sim = turmoil::Builder::new()
            .tick_duration(Duration::from_millis(step_ms))
            .epoch(std::time::UNIX_EPOCH + Duration::from_micros(clock::EPOCH_US))
            .simulation_duration(Duration::from_secs(100_000))
            .rng_seed(self.options.seed)
            .min_message_latency(Duration::from_micros(100))
            .max_message_latency(latency)
            .tcp_capacity(64 * 1024)
            .enable_random_order()
            .build();
        for machine in &self.shared.machines {
            let machine = Rc::clone(machine);
            sim.host(host_name(machine.node), move || Rc::clone(&machine).run());
        }
        let loaded = Rc::new(Cell::new(false));
        let (shared, told) = (Rc::clone(&self.shared), Rc::clone(&loaded));
        sim.client("clients", async move { Ok(load::run(shared, told).await?) });
        let mut faults_end = Duration::MAX;
        loop {
            self.trace.set_now(micros(sim.elapsed()));
            let finished = sim.step().map_err(|error| error.to_string())?;
            for machine in &self.shared.machines {
                self.trace.add_figure(machine.vfs.operations());
            }
            let now = sim.elapsed();
            if finished {
                return Ok(now);
            }
            let phase = *self.phase.borrow();
            if phase == Phase::Setup && loaded.get() {
                faults_end = now + Duration::from_secs(self.options.seconds);
                self.shared.answers_lost.set(self.settings.answers_lost);
                for machine in &self.shared.machines {
                    machine.pipelines.set_rejected_percent(REJECTED_PERCENT);
                }
                self.phase.send_replace(Phase::Load);
            }
            if self
                .shared
                .overlap
                .as_ref()
                .is_some_and(|overlap| overlap.ends_faults.take())
            {
                self.nemesis.heal(&mut sim);
            }
            let scripted = self.shared.scripted.get();
            if scripted {
                faults_end = faults_end.max(now);
            } else if phase == Phase::Load && now >= faults_end {
                self.nemesis.heal(&mut sim);
                self.phase.send_replace(Phase::Healed);
            }
            self.nemesis.tick(&mut sim, phase == Phase::Load && !scripted);
            if now.saturating_sub(faults_end) > AFTER_FAULTS_MAX {
                return Err(format!(
                    "not at its end {AFTER_FAULTS_MAX:?} after the last fault"
                ));
            }
        }
    }

    fn finish(mut self, outcome: Result<Duration, String>) -> Result<Report, RunError> {
        self.nemesis.finish();
        let lost_at = self.shared.data_loss.at.get();
        if lost_at.is_none() {
            self.shared.read_journals();
        }
        let mut history = std::mem::take(&mut *self.shared.history.borrow_mut());
        if let Some(at) = lost_at {
            data_loss::cut_history(&mut history, at);
        }
        if self.shared.bucket.is_some() {
            // That workload checks its own results and drains nothing, so the oracle judges only the
            // journals.
            history.faults.clear();
        }
        if let Some(path) = &self.options.history {
            write_history(path, &history)?;
        }
        let mut failures = Vec::new();
        let verdict = judge(&history);
        for operation in &history.operations {
            self.trace.add(&format!("{operation:?}"));
        }
        self.nemesis.counts.extend(self.shared.counts.take());
        let violations = verdict.violations.iter();
        failures.extend(
            violations.map(|violation| format!("invariant {}: {}", violation.invariant, violation.what)),
        );
        let must_decide = |rule| lost_at.is_none() || data_loss::DECIDABLE_RULES.contains(&rule);
        for row in verdict
            .rules
            .iter()
            .filter(|row| row.undecided > 0 && must_decide(row.rule))
        {
            let (rule, undecided, why) = (row.rule, row.undecided, row.reasons.join("; "));
            failures.push(format!("invariant {rule}: {undecided} undecided: {why}"));
        }
        failures.extend(self.shared.odd.borrow().iter().map(|what| format!("odd: {what}")));
        failures.extend(self.trace.broken_invariant());
        let simulated = match outcome {
            Ok(simulated) => simulated,
            Err(why) => {
                failures.push(why);
                Duration::ZERO
            }
        };
        for machine in &self.shared.machines {
            if let Process::Ended(why) = &*machine.process.borrow() {
                failures.push(format!(
                    "node {} ended and was not started again: {why}",
                    machine.node
                ));
            }
        }
        let (hash, lines) = self.trace.digest();
        Ok(Report {
            seed: self.options.seed,
            settings: serde_json::to_value(&self.settings).unwrap_or_default(),
            simulated_ms: u64::try_from(simulated.as_millis()).unwrap_or(u64::MAX),
            trace_hash: format!("{hash:016x}"),
            trace_lines: lines,
            faults: self.nemesis.counts,
            steps: self.nemesis.cut_at,
            judged: verdict.rules.iter().map(|row| (row.rule, row.judged)).collect(),
            counts: verdict.counts,
            failures,
        })
    }
}

fn write_history(path: &std::path::Path, history: &History) -> std::io::Result<()> {
    let records = (history.queues.iter().cloned().map(Record::Queue))
        .chain(history.operations.iter().cloned().map(Record::Operation))
        .chain(history.digests.iter().cloned().map(Record::Digest))
        .chain(history.faults.iter().cloned().map(Record::Fault))
        .chain(history.promises.map(Record::Promises))
        .chain(history.lease_ends.iter().cloned().map(Record::LeaseEnd))
        .chain(history.leftovers.iter().cloned().map(Record::Leftovers));
    let (mut output, mut count) = (BufWriter::new(File::create(path)?), 0);
    for record in records {
        record.write(&mut output)?;
        count += 1;
    }
    Record::End(count).write(&mut output)?;
    std::io::Write::flush(&mut output)
}
