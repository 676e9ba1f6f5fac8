//! Runs the release check on a fixed commit, in a worktree of its own, so that main can move on.

use anyhow::{Context, Result, ensure};

use super::passes;
use crate::repo::{self, run, say};

/// Passes this process's arguments to the commit's own xtask, which records its passes in this checkout.
pub(super) fn check(revision: &str, only_lists: bool) -> Result<()> {
    let git = || repo::command("git");
    let name = format!("{revision}^{{commit}}");
    let commit = repo::output(git().args(["rev-parse", "--verify", "--quiet", "--end-of-options", &name]));
    let commit = commit.with_context(|| format!("there is no commit {revision}"))?;
    let commit = commit.trim();
    // One place for every commit, so that the builds of the last one are used again.
    let worktree = repo::target_dir().join("release-commit");
    if worktree.join(".git").exists() {
        let checkout = ["checkout", "--quiet", "--force", "--detach", commit];
        run(git().current_dir(&worktree).args(checkout))?;
    } else {
        let add = ["worktree", "add", "--quiet", "--force", "--detach"];
        run(git().args(add).arg(&worktree).arg(commit))?;
    }
    ensure!(
        worktree.join("crates/xtask/src/ci/commit.rs").exists(),
        "{revision} is older than --commit: check it out, and run its own release check"
    );
    say(format_args!("=== commit {commit}"));
    let mut command = if only_lists {
        let mut cargo = repo::cargo();
        cargo.arg("xtask");
        cargo
    } else {
        passes::name_commit(commit)?;
        // It installs the tools that the commit needs.
        repo::command(worktree.join(".ci/run"))
    };
    run(command
        .args(join_revision(std::env::args().skip(1)))
        .current_dir(&worktree)
        .env_remove("CARGO_TARGET_DIR")
        .env(passes::REDIRECT, passes::path()))
}

/// `.ci/run` would take a separate revision for a step, and install only the tools of that step.
fn join_revision(mut args: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    std::iter::from_fn(move || match args.next()? {
        arg if arg == "--commit" => Some(format!("{arg}={}", args.next()?)),
        arg => Some(arg),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_is_no_word_of_its_own() {
        let args = "release-check --commit main sim".split(' ').map(str::to_owned);
        assert!(join_revision(args).eq(["release-check", "--commit=main", "sim"]));
    }
}
