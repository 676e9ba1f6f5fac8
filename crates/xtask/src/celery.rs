//! Runs the Celery checks that are too slow for CI.
//!
//! Celery's source package is fetched into `target/`, and its tests run unmodified. Each release of Celery
//! and each application has its own Python environment, which `uv` installs.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use laneway_rig::{Process, free_port};

use crate::broker::{Broker, scratch};
use crate::release;
use crate::repo::{self, run, say};

/// Also pinned in the package's `requirements-dev.txt`.
const NEWEST: Release = Release {
    celery: "5.7.0",
    kombu: "5.7.0",
    redis: None,
};
/// What most applications pin.
const PINNED: Release = Release {
    celery: "5.6.3",
    kombu: "5.6.2",
    // The newest that its kombu supports. Version 8 times out the blocking reads of its tests.
    redis: Some("6.4.0"),
};

/// These tests of Celery 5.6 start their own worker, and two workers in a process would share one event loop.
const RUN_ALONE: [&str; 2] = [
    "t/integration/test_dedup_chain_dispatch.py",
    "t/integration/test_prefork_shutdown.py",
];

const UV: &str = "uv==0.14.0";
const AIRFLOW: [&str; 5] = [
    "apache-airflow==3.3.2",
    "apache-airflow-providers-celery==3.26.0",
    // The provider allows Celery 5.7, but imports a name that 5.7 has removed.
    "celery==5.6.3",
    "asyncpg==0.32.0",
    "psycopg2-binary==2.9.13",
];
const PRETIX: [&str; 1] = ["pretix==2026.10.1"];

const PACKAGE: &str = "crates/clients/python";

/// Has the scripts, their requirements, and the pytest plugin that leaves out some of Celery's tests.
const SUPPORT: &str = "chaos-tests/clients/celery";

#[derive(Args)]
pub(crate) struct CeleryArgs {
    /// This `laneway` instead of a release build made now.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// The parts to run.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "theirs,theirs-pinned,ours,scenarios,airflow"
    )]
    only: Vec<Part>,
    /// Further arguments for pytest, such as `-k chord`, or the names of scenarios.
    #[arg(last = true)]
    arguments: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// The integration tests of the newest Celery.
    Theirs,
    /// Those of Celery 5.6.
    TheirsPinned,
    /// Our slow tests.
    Ours,
    /// The same scenarios on Redis and on Laneway.
    Scenarios,
    /// Airflow, while each of three nodes is killed and then frozen.
    Airflow,
    /// pretix, under the same faults.
    Pretix,
}

#[derive(Clone, Copy)]
struct Release {
    celery: &'static str,
    kombu: &'static str,
    /// Replaces the version of redis-py in `requirements.txt`.
    redis: Option<&'static str>,
}

pub(crate) fn run_all(args: CeleryArgs) -> Result<()> {
    let tools = work().join("tools");
    if !tools.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&tools))?;
    }
    run(python(&tools).args(["-m", "pip", "install", "--quiet", UV]))?;
    let binary = args
        .binary
        .map_or_else(repo::release_binary, |path| Ok(path.canonicalize()?))?;
    let mut failed = Vec::new();
    for part in args.only {
        if let Err(error) = run_part(part, &binary, &args.arguments) {
            say(format_args!("{error:#}"));
            failed.push(part);
        }
    }
    ensure!(failed.is_empty(), "these parts failed: {failed:?}");
    Ok(())
}

fn run_part(part: Part, binary: &Path, arguments: &[String]) -> Result<()> {
    match part {
        Part::Theirs => run_suite(NEWEST, binary, arguments),
        Part::TheirsPinned => run_suite(PINNED, binary, arguments),
        Part::Ours => run(pytest(&install_celery(NEWEST)?, arguments)
            .current_dir(repo::root().join(PACKAGE))
            .arg("tests/slow_celery.py")
            .env("LANEWAY_BINARY", binary)),
        Part::Scenarios => {
            let mut compare = python(&install_celery(NEWEST)?);
            let previous = release::source()?.join(PACKAGE).join("src");
            compare.args(["compare.py", "--previous"]).arg(previous);
            run_script("scenarios", compare.args(arguments), binary)
        }
        Part::Airflow => run_application("airflow", &AIRFLOW, binary),
        Part::Pretix => run_application("pretix", &PRETIX, binary),
    }
}

fn work() -> PathBuf {
    repo::target_dir().join("xtask/celery")
}

fn python(venv: &Path) -> Command {
    let mut command = repo::command(venv.join("bin/python"));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("LANEWAY_") || text.starts_with("CELERY_") {
            command.env_remove(&name);
        }
    }
    command
        .current_dir(repo::root().join(SUPPORT))
        .env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
    command
}

fn pytest(venv: &Path, arguments: &[String]) -> Command {
    let mut pytest = python(venv);
    pytest
        .args(["-m", "pytest", "--quiet", "-p", "no:cacheprovider"])
        .args(arguments);
    pytest
}

fn pip_install(venv: &Path) -> Command {
    let mut uv = python(&work().join("tools"));
    uv.args(["-m", "uv", "pip", "install", "--quiet", "--python"])
        .arg(venv);
    uv
}

/// Returns an environment with the requirements and our package.
fn install(name: &str, requirements: &[&str]) -> Result<PathBuf> {
    let venv = work().join(name);
    run(Command::new("python3")
        .args(["-m", "venv", "--without-pip"])
        .arg(&venv))?;
    run(pip_install(&venv)
        .args(requirements)
        .args(["--reinstall-package", "laneway"])
        .arg(repo::root().join(format!("{PACKAGE}[celery]"))))?;
    Ok(venv)
}

fn install_celery(Release { celery, kombu, redis }: Release) -> Result<PathBuf> {
    let requirements = [
        "--requirement=requirements.txt",
        &format!("celery=={celery}"),
        &format!("kombu=={kombu}"),
    ];
    let venv = install(&format!("python-{celery}"), &requirements)?;
    if let Some(redis) = redis {
        run(pip_install(&venv).arg(format!("redis=={redis}")))?;
    }
    Ok(venv)
}

fn run_application(name: &str, requirements: &[&str], binary: &Path) -> Result<()> {
    let venv = install(name, requirements)?;
    run_script(name, python(&venv).args(["applications.py", name]), binary)
}

/// Keeps the logs only after a failure.
fn run_script(name: &str, script: &mut Command, binary: &Path) -> Result<()> {
    let folder = scratch(name)?;
    script.arg("--binary").arg(binary);
    run(script.arg("--logs").arg(folder.join("logs")))
        .with_context(|| format!("the logs are in {}", folder.display()))?;
    Ok(fs::remove_dir_all(folder)?)
}

fn fetch_source(version: &str) -> Result<PathBuf> {
    let source = work().join(format!("celery-{version}"));
    if !source.exists() {
        run(python(&work().join("tools"))
            .current_dir(work())
            .args(["-m", "pip", "download", "--quiet", "--no-deps"])
            .args(["--no-binary", "celery", &format!("celery=={version}")]))?;
        run(Command::new("tar")
            .current_dir(work())
            .args(["-xzf", &format!("celery-{version}.tar.gz")]))?;
    }
    Ok(source)
}

fn run_suite(release: Release, binary: &Path, arguments: &[String]) -> Result<()> {
    let venv = install_celery(release)?;
    let source = fetch_source(release.celery)?;
    // The tests' tasks keep their notes in Redis, whichever broker they use.
    let port = free_port()?;
    let mut redis = Command::new("redis-server");
    redis.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
    let mut redis = Process::spawn(redis.current_dir(work()), &work().join("redis.log"))
        .context("Celery's tests need redis-server on the path")?;
    redis.wait_until("Redis to listen", |_| {
        TcpStream::connect(("127.0.0.1", port)).ok()
    })?;

    let broker = Broker::start("celery", binary)?;
    let url = broker.url.replacen("http", "laneway", 1);
    let path = env::var_os("PATH").unwrap_or_default();
    let programs = [venv.join("bin")].into_iter().chain(env::split_paths(&path));
    let path = env::join_paths(programs)?;
    // A selection such as `-k` would leave those runs empty, which pytest takes for an error.
    let alone = RUN_ALONE
        .into_iter()
        .filter(|file| arguments.is_empty() && source.join(file).exists());
    for tests in alone.chain(["t/integration"]) {
        let others = RUN_ALONE.into_iter().filter(|file| *file != tests);
        run(pytest(&venv, arguments)
            .current_dir(&source)
            .args(["-p", "celery.contrib.pytest", "-p", "suite_plugin"])
            .args(["--timeout=300", tests])
            .args(others.map(|file| format!("--ignore={file}")))
            .envs([("TEST_BROKER", &url), ("TEST_BACKEND", &url)])
            .envs([("REDIS_HOST", "127.0.0.1"), ("REDIS_PORT", &port.to_string())])
            .env("PYTHONPATH", repo::root().join(SUPPORT))
            .env("PATH", &path)
            // Some tests read the log.
            .env("WORKER_LOGLEVEL", "INFO")
            // Some tests accept pickles, which Celery otherwise refuses for root.
            .env("C_FORCE_ROOT", "1"))
        .with_context(|| format!("log of the broker:\n{}", broker.log()))?;
    }
    Ok(())
}
