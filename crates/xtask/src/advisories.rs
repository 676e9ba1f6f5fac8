//! Checks the locked dependencies of all three languages against the OSV database, which includes the
//! advisories of RustSec, GitHub and PyPA.

use std::path::Path;

use anyhow::{Context, Result};
use clap::Args;

use crate::repo;

const ACCEPTED: &str = ".github/osv-scanner.toml";

#[derive(Args, Debug)]
pub(crate) struct AdvisoriesArgs {
    /// Use only the databases that osv-scanner has downloaded before.
    #[arg(long)]
    offline: bool,
}

pub(crate) fn check(args: &AdvisoriesArgs) -> Result<()> {
    let mut scanner = repo::command("osv-scanner");
    scanner.args(["scan", "source", "--config", ACCEPTED]);
    scanner.args(args.offline.then_some("--offline"));
    for path in repo::all_files()?.iter().filter(|path| is_lock_file(path)) {
        scanner.arg("--lockfile").arg(path);
    }
    repo::run(&mut scanner)
        .with_context(|| format!("the scan failed, or found an advisory that {ACCEPTED} does not accept"))
}

fn is_lock_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(&*name, "Cargo.lock" | "package-lock.json")
        || (name.starts_with("requirements") && name.ends_with(".txt"))
}
