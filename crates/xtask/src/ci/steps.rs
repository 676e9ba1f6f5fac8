//! What `.ci/run` and `cargo xtask release-check` run.

use super::Phase::{Background, Build, Heavy, Light, Lint, Package, Quiet, Source};
use super::Program::{Cargo, Disturb, FullTest, Inspect, Measure, Release, Test, Xtask};
use super::Step;
use super::inputs::Inputs::{self, All, Programs, Tests, Without};
use crate::dist;

/// For steps that run the manual's examples. The pages that give figures are written last, and have none.
const MANUAL: Inputs = Without(&[
    "CHANGELOG.md",
    "README.md",
    "docs/benchmarks",
    "docs/install.md",
    "docs/operations.md",
    "docs/releasing.md",
    "docs/testing.md",
    "docs/upgrading.md",
    "crates/xtask/mutants/",
]);
const CODE: Inputs = Without(&["CHANGELOG.md", "README.md", "docs/", "crates/xtask/mutants/"]);
/// For steps that compile every Rust target, and run none.
const RUST: Inputs = Without(&[
    "CHANGELOG.md",
    "README.md",
    "docs/",
    "crates/clients/",
    "crates/xtask/mutants/",
]);
/// For steps that run neither the Python nor the TypeScript library.
const BROKER: Inputs = Programs(
    &["laneway-server", "chaos-tests"],
    &["cluster-config/", "!chaos-tests/flood/"],
);
/// For steps that run those libraries, but no tests of them or of the Rust crates.
const LIBRARIES: Inputs = All(&[
    BROKER,
    files(&[
        "crates/clients/",
        "!crates/clients/python/tests/",
        "!crates/clients/typescript/test/",
    ]),
]);
const PYTHON_TESTS: Inputs = All(&[LIBRARIES, files(&["crates/clients/python/tests/"])]);
const TYPESCRIPT_TESTS: Inputs = All(&[
    LIBRARIES,
    files(&[
        "crates/clients/typescript/test/",
        "docs/",
        "!docs/adr/",
        "!docs/benchmarks",
    ]),
]);
/// Of the Python tests, `slow_celery.py` imports only Celery's and the shared modules.
const CELERY: Inputs = All(&[
    LIBRARIES,
    files(&[
        "crates/clients/python/tests/",
        "!crates/clients/python/tests/test_",
        "!crates/clients/python/tests/sim",
        "!crates/clients/python/tests/slow_",
    ]),
    files(&[
        "crates/clients/python/tests/slow_celery",
        "crates/clients/python/tests/test_celery",
        "docs/celery.md",
    ]),
]);
const FRAMEWORKS: Inputs = All(&[
    PYTHON_TESTS,
    files(&[
        "docs/bullmq.md",
        "docs/fastapi.md",
        "docs/long-jobs.md",
        "docs/nestjs.md",
        "docs/nextjs.md",
        "docs/typescript.md",
    ]),
]);
/// For steps that run the packaged binary. They read the recorded instructions, and a table of the tests.
const PACKAGED: Inputs = All(&[
    BROKER,
    dist::BINARY_INPUTS,
    files(&[
        "crates/laneway-server/tests/it/flood/",
        "docs/benchmarks/instructions.json",
    ]),
]);
const SIMULATION: Inputs = Programs(&["laneway-sim"], &[]);

const BUILD: Step = Step::new("build", Build, Test("--no-run")).reading(CODE);

/// What every change must pass.
pub(super) const CI: &[Step] = &[
    Step::new("tidy", Source, Xtask("tidy")),
    Step::new("scripts", Source, Xtask("lint-scripts")),
    Step::new("licenses", Source, Xtask("licenses")),
    BUILD,
    Step::new("test", Heavy, Test("--no-fail-fast")),
    // The release check's step `packages` runs the slow test files that this leaves out.
    Step::new(
        "libraries",
        Heavy,
        Xtask("libraries --sample --without celery,django,command"),
    ),
    // One run of the matrix. The release check has more faults and workloads.
    Step::new(
        "chaos",
        Light,
        Xtask("chaos --fault kill-all --hosts loopback --minutes 0.07 --seed 1"),
    ),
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
pub(super) const RELEASE: &[Step] = &[
    Step::new("binary", Package, Release("dist --binary-only")).reading(dist::BINARY_INPUTS),
    // It copies the manual into the packages, but checks nothing in it.
    Step::new("dist", Package, Release("dist --check")).reading(CODE),
    // It takes seconds, and the packages carry these licences.
    Step::new("licenses", Source, Xtask("licenses")),
    // Its pass lasts only until the end of the day.
    Step::new("advisories", Source, Xtask("advisories")),
    BUILD,
    Step::new("test", Heavy, FullTest("--no-fail-fast")).reading(MANUAL),
    Step::new("scenarios", Heavy, Xtask("libraries --only scenarios")).reading(LIBRARIES),
    Step::new("packages", Heavy, Xtask("libraries --only packages")).reading(All(&[
        PYTHON_TESTS,
        TYPESCRIPT_TESTS,
        files(&["README.md"]),
    ])),
    Step::new("older-celery", Heavy, Xtask("libraries --only older-celery")).reading(PYTHON_TESTS),
    Step::new("node24", Heavy, Xtask("libraries --only node24")).reading(TYPESCRIPT_TESTS),
    Step::new("clients", Heavy, Xtask("clients --nodes 3")).reading(LIBRARIES),
    // It mostly waits, so it runs beside the others.
    Step::new("celery", Light, Xtask("celery")).reading(CELERY),
    Step::new("frameworks", Heavy, Xtask("frameworks")).reading(FRAMEWORKS),
    Step::new("faults", Heavy, Xtask("libraries --only faults")).reading(PYTHON_TESTS),
    Step::new("rotations", Heavy, Xtask("libraries --only rotations")).reading(PYTHON_TESTS),
    Step::new("workers", Heavy, Xtask("libraries --only workers"))
        .reading(All(&[PYTHON_TESTS, files(&["docs/tutorial.md"])])),
    // Not `Light`, because it reinstalls the Python library that the steps above run.
    Step::new("any-language", Heavy, Xtask("libraries --only any-language"))
        .reading(All(&[PYTHON_TESTS, files(&["docs/any-language.md"])])),
    // It builds the old tests of the Rust client as a test of the server.
    Step::new("upgrade", Heavy, Xtask("upgrade")).reading(All(&[LIBRARIES, Tests("laneway-server", &[])])),
    Step::new("chaos", Heavy, Xtask("chaos --smoke")).reading(BROKER),
    Step::new("worst-day", Heavy, Xtask("chaos worst-day --handlers 25")).reading(BROKER),
    Step::new(
        "exactly-once",
        Heavy,
        Xtask("bench exactly-once --jobs 3000 --kills 9"),
    )
    .reading(LIBRARIES),
    Step::new("scale", Heavy, Xtask("chaos scale")).reading(BROKER),
    Step::new("backup", Heavy, Xtask("chaos backup")).reading(BROKER),
    Step::new("monitoring", Light, Xtask("monitoring")).reading(LIBRARIES),
    Step::new("sleeping", Heavy, Xtask("chaos sleeping")).reading(BROKER),
    Step::new("ageing", Light, Xtask("chaos ageing")).reading(LIBRARIES),
    // Every other build has test features on, which could hide an error in what the packages are built from.
    Step::new(
        "default-features",
        Lint,
        Cargo("check --profile ci --package laneway-server"),
    )
    .reading(BROKER),
    Step::new("platforms", Lint, Xtask("platforms")).reading(RUST),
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
    )
    .reading(RUST),
    // Each mutant has its own inputs.
    Step::new("mutants", Lint, Xtask("mutants --record")),
    Step::new("instructions", Quiet, Measure("bench instructions --check")).reading(PACKAGED),
    Step::new("flood", Quiet, Measure("flood")).reading(All(&[PACKAGED, files(&["chaos-tests/flood/"])])),
    Step::new("clock", Quiet, Disturb("chaos clock")).reading(PACKAGED),
    Step::new(
        "failover",
        Quiet,
        Disturb("bench failover --haproxy haproxy --node 1 --fault freeze,cut-link,deaf,disk-hang"),
    )
    .reading(All(&[PACKAGED, LIBRARIES])),
];

const fn files(paths: &'static [&'static str]) -> Inputs<'static> {
    Programs(&[], paths)
}

const fn simulation(name: &'static str, task: &'static str) -> Step {
    Step::new(name, Background, Xtask(task)).reading(SIMULATION)
}
