//! Repository tasks: `cargo xtask --help`.
//!
//! The scripts of this repository are written in Rust, so that they need only the pinned toolchain and are
//! checked like all other code. Nothing shipped depends on this crate.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

mod advisories;
mod api;
mod bench;
mod broker;
mod celery;
mod chaos;
mod ci;
mod clients;
mod config_reference;
mod console;
mod deploy;
mod dist;
mod docs;
mod flood;
mod frameworks;
mod fuzz;
mod libraries;
mod licenses;
mod lint_scripts;
mod mutants;
mod platforms;
mod publish;
mod queen_suites;
mod reference;
mod release;
mod repo;
mod rustdoc;
mod sim;
mod tidy;
mod walkthrough;

/// Repository tasks of Laneway.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Checks what no compiler checks: format, dependency arrows, module layers, feature levels, exports,
    /// top-level folders, mutant patches, golden files, doc links, log-message style, the configuration
    /// reference, the shared build. Lists the largest files. Seconds.
    Tidy,
    /// Runs ruff and mypy on Python files, tsc and eslint on JavaScript files. Installs the tools under
    /// `target/`.
    LintScripts,
    /// Compares the public Rust API of `laneway-client` and `laneway-wire` with the previous release.
    ///
    /// That release's API is recorded in `crates/xtask/released-api.json.gz`. If the file is missing or out
    /// of date, the task writes it from the git history.
    Api,
    /// Builds the three client libraries' references in `target/reference/`, and fails on a broken link.
    ///
    /// Needs npm, and `python3` with `venv`. Tools are installed under `target/`.
    Docs,
    /// Runs the previous release's examples, `ctl` and library tests against this tree, and upgrades three
    /// nodes from it under load.
    ///
    /// Builds both versions, so it is not part of CI. Needs what `walkthrough` and `libraries` need.
    ///
    /// To avoid both builds, set `XTASK_PREBUILT` to a folder with today's `laneway` and `chaos`, and pass
    /// `--from-binary`.
    Upgrade(release::UpgradeArgs),
    /// Checks the licence of every crate that the broker is built from.
    Licenses,
    /// Type-checks the workspace for macOS on Arm. Needs `micromamba` and `pip`, and installs its tools under
    /// `target/`.
    Platforms,
    /// Builds the wheels, npm packages, archive and Debian package of one platform in `target/dist/`, and
    /// packs the libraries' references. Keeps the profile-guided binary in `target/packaged/`.
    ///
    /// Needs npm, `python3` with `venv`, what `pgo` needs, and on Linux `zig` and `dpkg-deb`. See
    /// docs/install.md.
    Dist(dist::DistArgs),
    /// Builds the profile-guided binary of the packages and the image. Needs `llvm-profdata`.
    Pgo {
        /// Where to write it.
        out: PathBuf,
    },
    /// Checks the Rust, npm and Python dependencies against security advisories. Needs `osv-scanner`.
    Advisories(advisories::AdvisoriesArgs),
    /// Checks a release, and uploads what the registries do not have yet. See docs/releasing.md.
    ///
    /// Needs curl, and credentials for cargo, uv, npm, docker, helm and gh.
    Publish(publish::PublishArgs),
    /// Lints and renders the Compose file, Helm chart and alert rules, and runs their commands as processes
    /// on loopback.
    ///
    /// Also lints the GitHub workflows. Needs helm, docker-compose 2 or later, promtool, actionlint and curl.
    DeployCheck(deploy::DeployArgs),
    /// Has Prometheus scrape a secure cluster with the shipped files, and runs every query of the dashboard.
    ///
    /// Needs `prometheus` and curl.
    Monitoring,
    /// Fuzzes one parser with libFuzzer until the time is up. Needs a C++ compiler.
    ///
    /// Starts from `crates/laneway-fuzz/corpus/TARGET/` and the golden files. A panic, a hang or an abort
    /// ends the run with exit code 1; the input is then in `target/fuzz/TARGET/`, and `--input FILE` runs it
    /// again.
    Fuzz(fuzz::FuzzArgs),
    /// Runs the published Python client (PyPI `queen-mq` 2.6.0) against a release build: one node, each node
    /// of three, one of them while another is killed every five seconds, and with the addresses of all three
    /// while each of them is killed once.
    ///
    /// Needs `python3` with `venv` and, the first time, the package index. The virtual environment stays
    /// under `target/`.
    Clients(clients::ClientsArgs),
    /// Runs the live tests of Queen's Rust and Python clients on three nodes. They are fetched into
    /// `target/`.
    ///
    /// Needs `python3` with `venv`. It takes about ten minutes, so it is not part of CI.
    QueenSuites(queen_suites::QueenSuitesArgs),
    /// Runs Celery's own integration tests, our slow ones, the comparison with Redis, and Airflow.
    ///
    /// Needs `redis-server`, `postgres`, and `python3` with `venv`. Celery's tests go into `target/`.
    Celery(celery::CeleryArgs),
    /// Tests Laneway's own Rust, Python and TypeScript libraries: one list of scenarios on three nodes, then
    /// each package's linters and tests, and an example after installing it from its archive and from the
    /// last commit.
    ///
    /// Needs curl, git, npm, and `python3` with `venv`. Tools are installed under `target/`.
    Libraries(libraries::LibrariesArgs),
    /// Runs the manual's code for web frameworks and Bun, with the libraries installed from their packages.
    ///
    /// Needs curl, npm, and `python3` with `venv`.
    Frameworks {
        /// Only these pages, such as `nextjs`.
        pages: Vec<String>,
    },
    /// Tests the web console in Chromium against three nodes. Needs `npm`, and `chromium` on the path or in
    /// `CHROMIUM`. `SCREENSHOTS=DIR` saves each view.
    Console,
    /// Faults against a release build under load: kills, losses of power, cut networks, bad disks, wrong
    /// clocks.
    ///
    /// Every fault runs with a workload, on hosts that are made for the nodes on this machine; that needs
    /// root. Without root, or without a program that a fault needs, it says what is missing and runs the
    /// rest. `--list` names faults and workloads, `--smoke` is a run of a few minutes that needs no rights.
    /// See docs/testing.md.
    #[command(disable_help_flag = true)]
    Chaos(chaos::ChaosArgs),
    /// Drives every route at its largest input against small nodes, and checks their memory and threads.
    ///
    /// Needs Linux and `python3`. See docs/testing.md.
    #[command(disable_help_flag = true)]
    Flood(flood::FloodArgs),
    /// Benchmarks a release build, alone or beside NATS JetStream. See docs/benchmarks.md.
    #[command(disable_help_flag = true)]
    Bench(bench::BenchArgs),
    /// Applies each patch in `crates/xtask/mutants/` to a scratch copy and expects the test that it names to
    /// fail.
    Mutants(mutants::MutantsArgs),
    /// Runs simulated clusters of real nodes, deterministically, under faults: one process for each seed.
    ///
    /// Begins with the seeds of `crates/laneway-sim/seeds.txt`. A seed that fails is printed with the command
    /// that runs it again.
    ///
    /// Seeds 1, 6, 11, … also cover payloads on disk, a short log and slow snapshots. Seeds 1, 5, 9, … add
    /// results and workflows. Seeds 2, 6, 10, … add KV, locks, timers and transactions. Seeds 3, 7, 11, … add
    /// delays, priorities, limits, unique keys and schedules.
    Sim(sim::SimArgs),
    /// Runs the `sh` blocks of the manual, verbatim, in a fresh directory and compares what they print.
    ///
    /// A block after `<!-- walkthrough: skip -->` is left out. A `json` or `text` block after an `sh` block
    /// is the expected output; ids and times in it are placeholders. Needs bash, curl, `python3` with
    /// `venv`, PyPI, and the ports 6632 to 6634 and 7632 to 7634.
    Walkthrough {
        /// Print what each block printed.
        #[arg(long)]
        show: bool,
        /// Run only these pages, such as docs/production.md.
        pages: Vec<String>,
    },
    /// Writes docs/configuration.md from the doc comments of the configuration keys.
    ConfigReference,
    /// Writes docs/reference/ from the broker's OpenAPI document and `--help`. Needs `python3`.
    Reference {
        /// Write nothing, and fail if a page is out of date.
        #[arg(long)]
        check: bool,
    },
    /// Runs the steps of `.ci/run`, or only those named.
    Ci(ci::CiArgs),
    /// Fails if rustc or clippy warned during the build of `ci`.
    #[command(hide = true)]
    Warnings,
    /// Runs the slow checks that a release must pass besides `.ci/run`, or only those named. Takes hours on
    /// two cores.
    ///
    /// Records each pass in `.ci/passes.txt`, and skips it until its inputs change.
    ///
    /// Needs the git history. `.ci/run release-check` installs the tools, and then runs this task.
    ReleaseCheck(ci::plan::ReleaseArgs),
}

fn main() -> ExitCode {
    let result = match Args::parse().task {
        Task::Tidy => tidy::run(),
        Task::Api => api::check(),
        Task::Docs => docs::build(),
        Task::Upgrade(args) => release::test_upgrade(args),
        Task::Licenses => licenses::check(),
        Task::Platforms => platforms::check(),
        Task::Dist(args) => dist::run(&args),
        Task::Pgo { out } => dist::pgo::write(&out),
        Task::Advisories(args) => advisories::check(&args),
        Task::Publish(args) => publish::run(&args),
        Task::DeployCheck(args) => deploy::check(&args),
        Task::Monitoring => deploy::prometheus::check(),
        Task::Fuzz(args) => fuzz::run(&args),
        Task::Clients(args) => clients::run_all(&args),
        Task::QueenSuites(args) => queen_suites::run_all(args),
        Task::Celery(args) => celery::run_all(args),
        Task::Libraries(args) => libraries::run_all(&args),
        Task::Frameworks { pages } => frameworks::check(&pages),
        Task::Console => console::run_all(),
        Task::Chaos(args) => chaos::run_all(&args),
        Task::Flood(args) => flood::run_all(&args),
        Task::Bench(args) => bench::run_all(&args),
        Task::Mutants(args) => mutants::run_all(&args),
        Task::Sim(args) => sim::run(&args),
        Task::Walkthrough { show, pages } => walkthrough::run_all(&pages, show),
        Task::ConfigReference => config_reference::write(),
        Task::Reference { check } => reference::run(check),
        Task::Ci(args) => ci::run_all(&args),
        Task::ReleaseCheck(args) => ci::plan::release_check(&args),
        Task::Warnings => ci::build::deny_warnings(),
        Task::LintScripts => lint_scripts::run_all(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// One breach of a rule, as `path:line: what is wrong`.
#[derive(Debug, PartialEq, Eq)]
struct Breach {
    path: PathBuf,
    /// From 1; 0 = the file as a whole.
    line: usize,
    text: String,
}

impl std::fmt::Display for Breach {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.path.display())?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        write!(f, ": {}", self.text)
    }
}
