//! Builds and runs `laneway-bench`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::repo::{self, release_binary, run};

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

pub(crate) fn run_all(BenchArgs { options }: &BenchArgs) -> Result<()> {
    let mut bench = Command::new(binary()?);
    let skips_build = |option: &String| {
        option.starts_with("--binary") || ["help", "--help", "-h"].contains(&option.as_str())
    };
    if !options.is_empty() && !options.iter().any(skips_build) {
        bench.arg("--binary").arg(release_binary()?);
    }
    run(bench.args(options))
}

pub(crate) fn binary() -> Result<PathBuf> {
    repo::binary("laneway-bench", "laneway-bench", &["--features", "compare"])
}
