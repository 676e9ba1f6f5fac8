//! What `.ci/run` and `cargo xtask release-check` run.

use super::Phase::{Background, Build, Heavy, Light, Lint, Source};
use super::Program::{Cargo, Measure, Xtask};
use super::Step;

/// Packages and features must match those of `test`, or cargo compiles again.
const BUILD: Step = Step::new(
    "build",
    Build,
    Cargo("test --workspace --features failpoints,queen-client --no-run"),
);

/// What every change must pass.
pub(crate) const CI: &[Step] = &[
    Step::new("tidy", Source, Xtask("tidy")),
    Step::new("scripts", Source, Xtask("lint-scripts")),
    Step::new("licenses", Source, Xtask("licenses")),
    BUILD,
    Step::new(
        "test",
        Heavy,
        Cargo("test --workspace --features failpoints,queen-client --no-fail-fast"),
    ),
    Step::new("libraries", Heavy, Xtask("libraries")),
    Step::new("chaos", Heavy, Xtask("chaos --smoke")),
    Step::new("walkthrough", Light, Xtask("walkthrough")),
    Step::new("clients", Light, Xtask("clients --nodes 1")),
    Step::new("deploy", Light, Xtask("deploy-check")),
    Step::new("dist", Light, Xtask("dist --check")),
    Step::new("console", Light, Xtask("console")),
    // Fixed seeds, so that a failure comes from the change and not from the draw.
    simulation(
        "overlap",
        "sim 4 --seed 1 --seconds 20 --overlap --skip-regressions",
    ),
    simulation(
        "topics",
        "sim 2 --seed 1 --seconds 20 --topics --skip-regressions",
    ),
    simulation(
        "archive",
        "sim 4 --seed 1 --seconds 20 --archive --skip-regressions",
    ),
    // Not first, because they hold the lock of the build directory, which `test` needs at its start.
    Step::new(
        "clippy",
        Lint,
        Cargo("clippy --workspace --all-targets --all-features -- -D warnings"),
    ),
    Step::new("api", Lint, Xtask("api")),
    Step::new("docs", Lint, Xtask("docs")),
    // Last, because it can use every core once the other series have ended, and a chain of crates cannot.
    simulation("sim", "sim 20 --seed 1 --seconds 20"),
];

/// What a release must pass besides: checks that take long, and seldom find a fault.
pub(crate) const RELEASE: &[Step] = &[
    BUILD,
    Step::new("clients", Heavy, Xtask("clients")),
    Step::new("celery", Heavy, Xtask("celery")),
    Step::new("faults", Heavy, Xtask("libraries --only faults")),
    Step::new("upgrade", Heavy, Xtask("upgrade")),
    Step::new("ageing", Light, Xtask("chaos ageing")),
    // Every other build has test features on, which could hide an error in what the packages are built from.
    Step::new("default-features", Lint, Cargo("check --package laneway-server")),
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
        "determinism",
        "sim 4 --seed 1 --seconds 10 --twice --skip-regressions",
    ),
    Step::new("instructions", Lint, Measure("bench instructions --check")),
    Step::new("mutants", Lint, Xtask("mutants")),
];

const fn simulation(name: &'static str, task: &'static str) -> Step {
    Step::new(name, Background, Xtask(task))
}
