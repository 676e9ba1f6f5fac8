//! Runs Celery's own integration tests on Laneway, and then ours that are too slow for CI.
//!
//! Celery's source package is fetched into `target/`, and its tests run unmodified.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use laneway_rig::{Process, free_port};

use crate::broker::Broker;
use crate::repo::{self, run};

/// Also pinned in the package's `requirements-dev.txt`.
const VERSION: &str = "5.7.0";

const PACKAGE: &str = "crates/clients/python";

/// Has the further requirements, a pytest plugin, and a `sitecustomize.py` that imports `laneway.celery`.
const SUPPORT: &str = "chaos-tests/clients/celery";

/// `suite_plugin.py` has the single tests that are left out.
const LEFT_OUT: [&str; 2] = [
    // It tests only Azure's backend, and cannot be imported without that SDK.
    "--ignore=t/integration/test_backend.py",
    // It uses no broker of the test run, but connects to a fixed address.
    "--ignore=t/integration/test_request_backend_down.py",
];

#[derive(Args)]
pub(crate) struct CeleryArgs {
    /// This `laneway` instead of a release build made now.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Only Celery's tests, or only ours.
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Further arguments for pytest, such as `-k chord`.
    #[arg(last = true)]
    pytest: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Theirs,
    Ours,
}

pub(crate) fn run_all(args: CeleryArgs) -> Result<()> {
    let work = repo::target_dir().join("xtask/celery");
    fs::create_dir_all(&work)?;
    install(&work)?;
    let binary = args
        .binary
        .map_or_else(repo::release_binary, |path| Ok(path.canonicalize()?))?;
    let pytest = || {
        let mut pytest = python(&work, "pytest");
        pytest
            .args(["--quiet", "-p", "no:cacheprovider"])
            .args(&args.pytest);
        pytest
    };
    let theirs = match args.only {
        Some(Part::Ours) => Ok(()),
        _ => run_suite(&work, &binary, &mut pytest()),
    };
    if args.only != Some(Part::Theirs) {
        run(pytest()
            .arg("tests/slow_celery.py")
            .env("LANEWAY_BINARY", &binary))?;
    }
    theirs
}

fn python(work: &Path, module: &str) -> Command {
    let mut command = repo::command(work.join("python/bin/python"));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("LANEWAY_") || text.starts_with("CELERY_") {
            command.env_remove(&name);
        }
    }
    command
        .current_dir(repo::root().join(PACKAGE))
        .args(["-m", module])
        .env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
    command
}

fn install(work: &Path) -> Result<()> {
    if !work.join("python").exists() {
        run(Command::new("python3")
            .args(["-m", "venv"])
            .arg(work.join("python")))?;
    }
    run(python(work, "pip")
        .args(["install", "--quiet", "--editable", ".[celery]"])
        .args(["--requirement", "requirements-dev.txt", "--requirement"])
        .arg(repo::root().join(SUPPORT).join("requirements.txt")))
}

fn fetch_source(work: &Path) -> Result<PathBuf> {
    let source = work.join(format!("celery-{VERSION}"));
    if !source.exists() {
        run(python(work, "pip")
            .current_dir(work)
            .args(["download", "--quiet", "--no-deps", "--no-binary", "celery"])
            .arg(format!("celery=={VERSION}")))?;
        run(Command::new("tar")
            .current_dir(work)
            .args(["-xzf", &format!("celery-{VERSION}.tar.gz")]))?;
    }
    Ok(source)
}

fn run_suite(work: &Path, binary: &Path, pytest: &mut Command) -> Result<()> {
    let source = fetch_source(work)?;
    // The tests' tasks keep their notes in Redis, whichever broker they use.
    let port = free_port()?;
    let mut redis = Command::new("redis-server");
    redis.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
    let mut redis = Process::spawn(redis.current_dir(work), &work.join("redis.log"))
        .context("Celery's tests need redis-server on the path")?;
    redis.wait_until("Redis to listen", |_| {
        TcpStream::connect(("127.0.0.1", port)).ok()
    })?;

    let broker = Broker::start("celery", binary)?;
    let url = broker.url.replacen("http", "laneway", 1);
    let path = env::var_os("PATH").unwrap_or_default();
    let programs = [work.join("python/bin")]
        .into_iter()
        .chain(env::split_paths(&path));
    pytest
        .current_dir(source)
        .args(["-p", "celery.contrib.pytest", "-p", "suite_plugin"])
        .args(["--timeout=300", "t/integration"])
        .args(LEFT_OUT)
        .envs([("TEST_BROKER", &url), ("TEST_BACKEND", &url)])
        .envs([("REDIS_HOST", "127.0.0.1"), ("REDIS_PORT", &port.to_string())])
        .env("PYTHONPATH", repo::root().join(SUPPORT))
        .env("PATH", env::join_paths(programs)?)
        // Some tests read the log.
        .env("WORKER_LOGLEVEL", "INFO")
        // Some tests accept pickles, which Celery otherwise refuses for root.
        .env("C_FORCE_ROOT", "1");
    run(pytest).with_context(|| format!("log of the broker:\n{}", broker.log()))
}
