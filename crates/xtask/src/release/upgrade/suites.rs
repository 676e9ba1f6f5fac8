//! Runs the previous release's library tests and type checks against today's libraries.
//!
//! Each function returns the names of the tests that fail, and the type errors.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::failures;
use crate::broker::scratch;
use crate::ci::build;
use crate::libraries::packages::{AGENTS, PYTHON, TYPESCRIPT, install_python, npm, pytest, python_module};
use crate::libraries::without_settings;
use crate::release;
use crate::repo::{self, run};

/// The tests of the Rust client need a broker, so they are among the server's.
const RUST_TESTS: &str = "crates/laneway-server/tests/it";
const RUST_PREFIX: &str = "library";
const RUST_HELPERS: [&str; 3] = ["ctl_lanes.rs", "http.rs", "proxy.rs"];
const PATCH: &str = "crates/xtask/src/release/upgrade/old-tests.patch";

pub(super) const TYPESCRIPT_MANIFESTS: [&str; 3] = ["package.json", "package-lock.json", "tsconfig.json"];

pub(super) fn python(binary: &Path) -> Result<Vec<String>> {
    install_python()?;
    let root = tree_with_current_libraries()?;
    let package = root.join(PYTHON);
    let mut mypy = python_module("mypy");
    // A type that accepts more is no break.
    mypy.args([
        "--strict",
        "--no-warn-unused-ignores",
        "--no-warn-redundant-casts",
    ]);
    mypy.arg("examples").arg(format!("../../../{AGENTS}/agent.py"));
    mypy.args(Some("tests/typed_program.py").filter(|file| package.join(file).exists()));
    let mut failed = failures::run(mypy.current_dir(&package), &failures::MYPY)?;
    let mut tests = pytest(binary)?;
    tests.args(failures::PYTEST_OPTIONS);
    failed.extend(failures::run(tests.current_dir(&package), &failures::PYTEST)?);
    fs::remove_dir_all(root)?;
    Ok(failed)
}

pub(super) fn typescript(binary: &Path) -> Result<Vec<String>> {
    let root = tree_with_current_libraries()?;
    let package = root.join(TYPESCRIPT).canonicalize()?;
    let mut tsc = Command::new(package.join("node_modules/.bin/tsc"));
    tsc.args(["--project", "test", "--pretty", "false", "--diagnostics"]);
    let mut failed = failures::run(tsc.current_dir(&package), &failures::TSC)?;
    // This reports an unused `@ts-expect-error`, and a type that accepts more is no break.
    failed.retain(|error| !error.contains("error TS2578:"));
    let files = file_names(&package.join("test"), |name| name.ends_with(".test.mjs"))?;
    failed.extend(node_tests(&root, &files, binary)?);
    fs::remove_dir_all(root)?;
    Ok(failed)
}

/// Runs these files of the TypeScript tests under `root`.
pub(super) fn node_tests(root: &Path, files: &[impl Display], binary: &Path) -> Result<Vec<String>> {
    let package = root.join(TYPESCRIPT).canonicalize()?;
    let mut tests = without_settings(Path::new("node"));
    tests
        .args(["--test", "--test-concurrency=1", "--test-reporter=tap"])
        .args(files.iter().map(|name| format!("test/{name}")))
        .current_dir(&package)
        .env("LANEWAY_BINARY", binary);
    // A file that fails as a whole is named by its path.
    let folder = format!("{}/", package.display());
    let names = failures::run(&mut tests, &failures::TAP)?;
    Ok(names.iter().map(|name| name.replace(&folder, "")).collect())
}

/// These tests link the broker, so they use the shared build if there is one, or else the debug build.
pub(super) fn rust() -> Result<Vec<String>> {
    let root = scratch("upgrade-rust")?;
    release::unpack(&root)?;
    patch_tests(&root)?;
    let folder = root.join(RUST_TESTS);
    let files = file_names(&folder, |name| {
        name.starts_with(RUST_PREFIX) || RUST_HELPERS.contains(&name)
    })?;
    let declare = |name: &String| Some(format!("mod {};\n", name.strip_suffix(".rs")?));
    let modules = folder.join("modules.in");
    fs::write(&modules, files.iter().filter_map(declare).collect::<String>())?;
    let mut cargo = release::cargo();
    if build::is_ready() {
        cargo = build::test_with(cargo);
    } else {
        cargo.args(["test", "--package", "laneway-server"]);
    }
    cargo
        .args(["--test", "previous_release", RUST_PREFIX])
        .env("PREVIOUS_RELEASE_MODULES", modules);
    let failed = failures::run(&mut cargo, &failures::CARGO)?;
    fs::remove_dir_all(root)?;
    Ok(failed)
}

/// A whole copy of the previous release, because its tests read its manual and examples. It has today's
/// TypeScript library, which Python's tests use too, and no Python library that could shadow today's.
fn tree_with_current_libraries() -> Result<PathBuf> {
    let root = scratch("upgrade-suites")?;
    release::unpack(&root)?;
    patch_tests(&root)?;
    fs::remove_dir_all(root.join(PYTHON).join("src"))?;
    copy_library(&root, TYPESCRIPT, &TYPESCRIPT_MANIFESTS)?;
    build_typescript(&root)?;
    Ok(root)
}

/// Fits the tests under `root` to what today's libraries have moved or removed on purpose.
pub(super) fn patch_tests(root: &Path) -> Result<()> {
    run(Command::new("git")
        .args(["apply", "--allow-empty", "--unidiff-zero"])
        .arg(repo::root().join(PATCH))
        // Inside our repository, git would skip every path of the patch in silence.
        .env("GIT_DIR", root.join("no-repository"))
        .current_dir(root))
}

/// Replaces a library under `root` with today's, and leaves its tests alone.
pub(super) fn copy_library(root: &Path, package: &str, manifests: &[&str]) -> Result<()> {
    fs::remove_dir_all(root.join(package).join("src"))?;
    run(Command::new("cp")
        .args(["-R", "src"])
        .args(manifests)
        .arg(root.join(package))
        .current_dir(repo::root().join(package)))
}

pub(super) fn build_typescript(root: &Path) -> Result<()> {
    let package = root.join(TYPESCRIPT);
    run(npm(&package).args(["ci", "--ignore-scripts"]))?;
    run(npm(&package).args(["run", "prepare"]))
}

fn file_names(folder: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| is_wanted(name));
    names.sort();
    Ok(names)
}
