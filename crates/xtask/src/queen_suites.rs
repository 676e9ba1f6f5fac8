//! Runs the live tests in the source packages of Queen's Rust and Python clients against three nodes.
//!
//! The packages are fetched into `target/`, and their tests run unmodified.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use crate::broker::Cluster;
use crate::repo::{self, cargo, run};

/// The files of the Rust crate's `tests/` that need a broker.
const RUST_SUITES: [&str; 9] = [
    "admin",
    "core",
    "coverage",
    "docs",
    "kv_timers",
    "locks",
    "reads",
    "semantics",
    "streams",
];

const PYTHON_VERSION: &str = "2.6.0";

/// The source package lacks the `client` fixture that its tests use.
const FIXTURE: &str = "chaos-tests/clients/queen_suite/conftest.py";

#[derive(Args)]
pub(crate) struct QueenSuitesArgs {
    /// This `laneway` instead of a release build made now.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

pub(crate) fn run_all(args: QueenSuitesArgs) -> Result<()> {
    let work = repo::target_dir().join("xtask/queen-suites");
    fs::create_dir_all(&work)?;
    let (mut rust, mut python) = (rust_suite(&work)?, python_suite(&work)?);
    let binary = args
        .binary
        .map_or_else(repo::release_binary, |path| Ok(path.canonicalize()?))?;
    let cluster = Cluster::start("queen-suites", &binary, 3)?;
    let urls = cluster.urls();
    let of_rust = run(rust.env("QUEEN_TEST_URL", urls[0]).env("QUEEN_TEST_STRICT", "1"));
    let of_python = run(python.env("QUEEN_SERVER_URL", urls[1]).env("QUEEN_URL", urls[1]));
    of_rust
        .and(of_python)
        .with_context(|| format!("log of the nodes:\n{}", cluster.log()))
}

/// Builds the tests of the version that the workspace depends on, and returns the command that runs them.
fn rust_suite(work: &Path) -> Result<Command> {
    let source = work.join("rust");
    if !source.exists() {
        let metadata =
            repo::output(cargo().args(["metadata", "--format-version", "1", "--locked", "--all-features"]))?;
        let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
        let mut packages = metadata["packages"].as_array().into_iter().flatten();
        let manifest = packages
            .find(|package| package["name"] == "queen-mq")
            .and_then(|package| package["manifest_path"].as_str());
        let manifest = Path::new(manifest.context("the workspace does not depend on queen-mq")?);
        run(Command::new("cp")
            .arg("-R")
            .arg(manifest.with_file_name(""))
            .arg(&source))?;
        // Without this table, cargo would take the copy for a member of our workspace.
        fs::write(
            source.join("Cargo.toml"),
            fs::read_to_string(manifest)? + "\n[workspace]\n",
        )?;
    }
    let test = || {
        let mut test = cargo();
        test.current_dir(&source).env("CARGO_PROFILE_DEV_DEBUG", "false");
        test.args(["test", "--no-fail-fast", "--target-dir", "target"]);
        test.args(RUST_SUITES.iter().flat_map(|suite| ["--test", suite]));
        test
    };
    run(test().arg("--no-run"))?;
    let mut test = test();
    // Most of the tests wait rather than compute.
    test.args(["--", "--test-threads", "8"]);
    Ok(test)
}

fn python_suite(work: &Path) -> Result<Command> {
    let (environment, name) = (work.join("python"), format!("queen_mq-{PYTHON_VERSION}"));
    let python = |module: &str| {
        let mut command = Command::new(environment.join("bin/python"));
        command
            .current_dir(work)
            .args(["-m", module])
            .env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
        command
    };
    let tests = work.join(&name).join("tests");
    if !tests.exists() {
        let package = format!("queen-mq[zstd]=={PYTHON_VERSION}");
        run(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
        run(python("pip").args(["install", "--quiet", &package, "pytest", "pytest-asyncio"]))?;
        run(python("pip").args([
            "download",
            "--quiet",
            "--no-deps",
            "--no-binary",
            "queen-mq",
            &package,
        ]))?;
        run(Command::new("tar")
            .current_dir(work)
            .args(["-xzf", &format!("{name}.tar.gz")]))?;
    }
    fs::copy(repo::root().join(FIXTURE), tests.join("conftest.py"))?;
    let mut pytest = python("pytest");
    pytest.args(["--quiet", "--asyncio-mode=auto", "-rsf"]).arg(tests);
    Ok(pytest)
}
