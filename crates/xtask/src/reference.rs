//! Runs the generator of `docs/reference/` on the broker of this tree.

use anyhow::Result;

use crate::repo;

pub(crate) fn run(check: bool) -> Result<()> {
    let binary = match repo::prebuilt("laneway") {
        Some(binary) => binary,
        None => {
            // The build of `cargo run`, which a contributor already has.
            repo::run(repo::cargo().args(["build", "--bin", "laneway"]))?;
            repo::target_dir().join("debug/laneway")
        }
    };
    repo::run(
        repo::command("python3")
            .args(["-B", "crates/xtask/scripts/reference"])
            .arg(binary)
            .args(check.then_some("--check")),
    )
}
