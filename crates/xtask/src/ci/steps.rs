//! What `.ci/run` and `cargo xtask release-check` run.

use super::Phase::{Background, Build, Heavy, Light, Lint, Source};
use super::Program::{Cargo, FullTest, Inspect, Measure, Test, Xtask};
use super::Step;

const BUILD: Step = Step::new("build", Build, Test("--no-run"));

/// What every change must pass.
pub(crate) const CI: &[Step] = &[
    Step::new("tidy", Source, Xtask("tidy")),
    Step::new("scripts", Source, Xtask("lint-scripts")),
    Step::new("licenses", Source, Xtask("licenses")),
    BUILD,
    Step::new("test", Heavy, Test("--no-fail-fast")),
    Step::new("libraries", Heavy, Xtask("libraries --sample")),
    // First, so that little of it runs beside `libraries`, which starts the most processes.
    Step::new("chaos", Light, Xtask("chaos --smoke")),
    Step::new("walkthrough", Light, Xtask("walkthrough")),
    Step::new("reference", Light, Xtask("reference --check")),
    Step::new("deploy", Light, Xtask("deploy-check")),
    Step::new("clients", Light, Xtask("clients --nodes 1")),
    Step::new("console", Light, Xtask("console")),
    // Short forms of two release checks. Neither bounds a time, because other steps load the machine.
    Step::new(
        "failover",
        Light,
        Xtask(
            "chaos failover --untimed --client rust --rate 1 --node 1 --fault kill,freeze,restart --seconds 3",
        ),
    ),
    Step::new(
        "worst-day",
        Light,
        Xtask("chaos worst-day --short --memory-mib 8 --attempts 2 --handlers 25"),
    ),
    // Fixed seeds, so that a failure comes from the change and not from the draw. The step `test` simulates
    // topics and the archive.
    simulation(
        "overlap",
        "sim 1 --seed 1 --seconds 20 --overlap --skip-regressions",
    ),
    // Not first, because they take the lock of the build directory, which `test` needs at its start.
    Step::new("clippy", Background, Inspect("warnings")),
    Step::new("api", Background, Inspect("api")),
    Step::new("docs", Background, Inspect("docs")),
    // Last, because it can use every core once the other series have ended. Four seeds cover every workload.
    simulation("sim", "sim 4 --seed 1 --seconds 20"),
];

/// What a release must pass besides: checks that take long, and seldom find a fault.
pub(crate) const RELEASE: &[Step] = &[
    BUILD,
    Step::new("test", Heavy, FullTest("--no-fail-fast")),
    Step::new("scenarios", Heavy, Xtask("libraries --only scenarios")),
    Step::new("older-celery", Heavy, Xtask("libraries --only older-celery")),
    Step::new("clients", Heavy, Xtask("clients --nodes 3")),
    Step::new("celery", Heavy, Xtask("celery")),
    Step::new("frameworks", Heavy, Xtask("frameworks")),
    Step::new("faults", Heavy, Xtask("libraries --only faults")),
    Step::new("rotations", Heavy, Xtask("libraries --only rotations")),
    Step::new("workers", Heavy, Xtask("libraries --only workers")),
    Step::new("upgrade", Heavy, Xtask("upgrade")),
    Step::new("worst-day", Heavy, Xtask("chaos worst-day --handlers 25")),
    Step::new(
        "exactly-once",
        Heavy,
        Xtask("bench exactly-once --jobs 3000 --kills 9"),
    ),
    Step::new("scale", Heavy, Xtask("chaos scale")),
    Step::new("backup", Heavy, Xtask("chaos backup")),
    Step::new("monitoring", Light, Xtask("monitoring")),
    Step::new("sleeping", Heavy, Xtask("chaos sleeping")),
    Step::new("ageing", Light, Xtask("chaos ageing")),
    // Every other build has test features on, which could hide an error in what the packages are built from.
    Step::new(
        "default-features",
        Lint,
        Cargo("check --profile ci --package laneway-server"),
    ),
    Step::new("platforms", Lint, Xtask("platforms")),
    // With 100 seeds, it also fails if some kind of fault never occurred.
    simulation("sim", "sim 100 --seed 1 --seconds 30"),
    simulation(
        "splits",
        "sim 3 --seed 0 --nodes 3 --seconds 10 --splits --skip-regressions",
    ),
    simulation(
        "overlap",
        "sim 24 --seed 1 --seconds 20 --overlap --skip-regressions",
    ),
    simulation(
        "topics",
        "sim 12 --seed 1 --seconds 20 --topics --skip-regressions",
    ),
    simulation(
        "archive",
        "sim 12 --seed 1 --seconds 20 --archive --skip-regressions",
    ),
    simulation(
        "levels",
        "sim 10 --seed 1 --nodes 3 --seconds 15 --upgrade --skip-regressions",
    ),
    simulation(
        "determinism",
        "sim 4 --seed 1 --seconds 10 --twice --skip-regressions",
    ),
    // Also lints the features that the shared build leaves out.
    Step::new(
        "clippy",
        Lint,
        Cargo("clippy --profile ci --workspace --all-targets --all-features -- -D warnings"),
    ),
    Step::new("instructions", Lint, Measure("bench instructions --check")),
    Step::new("flood", Lint, Measure("flood")),
    Step::new("mutants", Lint, Xtask("mutants")),
    // These two are late, because their bounds need a quiet machine.
    Step::new("clock", Background, Measure("chaos clock")),
    Step::new(
        "failover",
        Background,
        Measure("bench failover --haproxy haproxy --node 1 --fault freeze,cut-link,deaf,disk-hang"),
    ),
    // Last, because the brokers that record its profile need a quiet machine.
    Step::new("dist", Lint, Measure("dist --check")),
];

const fn simulation(name: &'static str, task: &'static str) -> Step {
    Step::new(name, Background, Xtask(task))
}
