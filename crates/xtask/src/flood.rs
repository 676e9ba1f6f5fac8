//! Runs `chaos-tests/flood/` against a release build.

use anyhow::Result;
use clap::Args;

use crate::repo::{command, output, release_binary, run};

#[derive(Debug, Args)]
pub(crate) struct FloodArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

pub(crate) fn run_all(FloodArgs { options }: &FloodArgs) -> Result<()> {
    let mut flood = command("python3");
    flood.args(["-B", "chaos-tests/flood/main.py"]).args(options);
    let needs_no_build =
        |option: &String| option.starts_with("--binary") || option == "--help" || option == "-h";
    if !options.iter().any(needs_no_build) {
        flood.arg("--binary").arg(release_binary()?);
    }
    run(&mut flood)
}

pub(crate) fn part_names() -> Result<Vec<String>> {
    let script = "import sys; sys.path.insert(0, 'chaos-tests/flood'); import main; print(*main.PARTS)";
    let names = output(command("python3").args(["-B", "-c", script]))?;
    Ok(names.split_whitespace().map(str::to_owned).collect())
}
