//! Runs `chaos-tests/flood/` against a release build.

use anyhow::Result;
use clap::Args;

use crate::repo::{command, release_binary, run};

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
