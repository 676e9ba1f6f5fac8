//! Builds and runs `laneway-bench`, or `chaos` for the benchmarks that need its faults.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::repo::{self, command, release_binary, run};

const CHAOS_BENCHMARKS: [&str; 3] = ["failover", "exactly-once", "round-trips"];
const TYPESCRIPT: &str = "crates/clients/typescript";

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

pub(crate) fn run_all(BenchArgs { options }: &BenchArgs) -> Result<()> {
    let has = |flag: &str| {
        options
            .iter()
            .any(|option| option.split('=').next() == Some(flag))
    };
    let shows_help = options.is_empty() || ["help", "--help", "-h"].into_iter().any(has);
    let needs = |flag| !shows_help && !has(flag);
    let mut bench;
    if let Some(name) = CHAOS_BENCHMARKS.into_iter().find(|name| has(name)) {
        bench = Command::new(repo::chaos_binary()?);
        bench
            .arg(name)
            .args(options.iter().filter(|option| *option != name));
        if needs("--python") {
            bench.arg("--python").arg(install_python()?);
        }
        if needs("--typescript") {
            // The package's `prepare` script compiles it.
            let package = repo::root().join(TYPESCRIPT);
            run(command("npm").current_dir(&package).args([
                "install",
                "--no-audit",
                "--no-fund",
                "--no-update-notifier",
                "--no-save",
            ]))?;
            bench.arg("--typescript").arg(package);
        }
    } else {
        // Without the feature, this is the build that has trained the packaged binary.
        let features = (shows_help || has("compare")).then_some("--features=compare");
        bench = Command::new(repo::binary(
            "laneway-bench",
            "laneway-bench",
            features.as_slice(),
        )?);
        bench.args(options);
    }
    if needs("--binary") {
        bench.arg("--binary").arg(release_binary()?);
    }
    run(&mut bench)
}

pub(crate) fn install_python() -> Result<PathBuf> {
    let venv = repo::target_dir().join("xtask/bench-python");
    if !venv.join("bin/pip").exists() {
        run(command("python3").args(["-m", "venv"]).arg(&venv))?;
    }
    run(command(venv.join("bin/pip"))
        .args(["install", "--quiet", "--disable-pip-version-check"])
        .args([
            "boto3==1.45.8",
            "nats-py==2.17.0",
            "--editable",
            "crates/clients/python[celery]",
        ]))?;
    Ok(venv.join("bin/python"))
}
