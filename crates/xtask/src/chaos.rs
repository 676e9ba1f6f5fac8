//! Faults against real processes: builds broker and `chaos`, and has `chaos matrix` do the rest.

use std::process::{Command, Stdio};

use anyhow::Result;
use clap::Args;

use crate::bench::install_python;
use crate::repo::{chaos_binary, release_binary, run, say};

#[derive(Debug, Args)]
pub(crate) struct ChaosArgs {
    /// As `chaos matrix` takes them: --fault F, --workload W, --minutes M, --smoke, --list, --seed N, --nodes
    /// N, --hosts loopback|own, --every-pair, --keep, --binary FILE. Or a scenario, which has its own --help:
    /// `ageing`, `backup`, `clock`, `failover`, `scale`, `sleeping` or `worst-day`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

/// Fails when a run does, or when a fault that was asked for by name cannot be done here.
pub(crate) fn run_all(args: &ChaosArgs) -> Result<()> {
    let chaos = chaos_binary()?;
    if args.options.first().is_some_and(|first| !first.starts_with('-')) {
        return run_scenario(Command::new(chaos), &args.options);
    }
    let mut matrix = Command::new(&chaos);
    matrix.arg("matrix");
    let named = |option: &String| option == "--binary" || option.starts_with("--binary=");
    let builds = !args
        .options
        .iter()
        .any(|option| named(option) || ["--list", "--help", "-h"].contains(&option.as_str()));
    if builds {
        // A wrong option is told before the broker is built, which takes minutes.
        let mut checked = Command::new(&chaos);
        checked.arg("matrix").args(&args.options).arg("--list");
        run(checked.stdout(Stdio::null()))?;
        matrix.arg("--binary").arg(release_binary()?);
    }
    matrix.args(&args.options);
    say("=== chaos");
    run(&mut matrix)
}

fn run_scenario(mut chaos: Command, options: &[String]) -> Result<()> {
    let has = |flag: &str| {
        options
            .iter()
            .any(|option| option.split('=').next() == Some(flag))
    };
    let needs = |flag| !has(flag) && !has("--help") && !has("-h");
    chaos.args(options);
    if options[0] == "ageing" && needs("--python") {
        chaos.arg("--python").arg(install_python()?);
    }
    if needs("--binary") {
        chaos.arg("--binary").arg(release_binary()?);
    }
    run(&mut chaos)
}
