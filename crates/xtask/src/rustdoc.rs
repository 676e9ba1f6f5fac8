//! Runs rustdoc on some packages of a workspace.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::ci::build;
use crate::repo;

/// Replaces the folder `output` with the documentation of `packages`, from the workspace at `root`.
pub(crate) fn write(root: &Path, packages: &[&str], flags: &str, output: &Path) -> Result<()> {
    if output.exists() {
        fs::remove_dir_all(output)?;
    }
    // rustdoc links to another crate only if its folder exists, and cargo may document that one later.
    for package in packages {
        fs::create_dir_all(output.join(package.replace('-', "_")))?;
    }
    let mut cargo;
    if root == repo::root() && build::is_ready() {
        // This gives rustdoc the compiled libraries, where `cargo doc` would type-check all of them again.
        cargo = build::cargo_test();
        cargo.arg("--doc");
    } else {
        // Cargo skips rustdoc if it finds the pages of an earlier `cargo doc`.
        let earlier = repo::target_dir().join("doc");
        if earlier.exists() {
            fs::remove_dir_all(earlier)?;
        }
        cargo = repo::cargo();
        cargo.args("doc --lib --no-deps --all-features --target-dir".split(' '));
        cargo.arg(repo::target_dir());
        cargo.args(packages.iter().map(|package| format!("--package={package}")));
    }
    cargo.env(
        "RUSTDOC",
        repo::root().join("crates/xtask/scripts/select-rustdoc"),
    );
    cargo.env("RUSTDOCFLAGS", flags);
    cargo
        .env("DOC_PACKAGES", packages.join(" "))
        .env("DOC_OUTPUT", output);
    repo::run(cargo.args(["--quiet", "--locked"]).current_dir(root))
}
