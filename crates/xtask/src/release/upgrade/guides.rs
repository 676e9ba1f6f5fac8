//! Runs the programs of the previous release's README and guides, unchanged, on today's broker.
//!
//! That release's own tests follow those pages. They run once with its libraries, and once with today's.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{failures, suites};
use crate::broker::scratch;
use crate::libraries::packages::{PIP_INSTALL, PYTHON, TYPESCRIPT, install_django, install_python};
use crate::libraries::without_settings;
use crate::release;
use crate::repo::run;

const PYTHON_TESTS: [&str; 6] = [
    "tests/test_manual.py",
    "tests/test_examples.py",
    "tests/test_any_language.py",
    "tests/test_django_project.py",
    "tests/test_outbox.py",
    "tests/slow_frameworks.py",
];
const TYPESCRIPT_TESTS: [&str; 2] = ["examples.test.mjs", "outbox.test.mjs"];

/// Returns the names of the tests that fail.
pub(super) fn compare(binary: &Path) -> Result<Vec<String>> {
    install_python()?;
    let mut differences = Vec::new();
    for age in ["old", "new"] {
        let root = scratch("upgrade-guides")?;
        release::unpack(&root)?;
        if age == "new" {
            suites::patch_tests(&root)?;
            suites::copy_library(&root, PYTHON, &["pyproject.toml"])?;
            suites::copy_library(&root, TYPESCRIPT, &suites::TYPESCRIPT_MANIFESTS)?;
        }
        suites::build_typescript(&root)?;
        let mut failed = python(&root, binary)?;
        failed.extend(suites::node_tests(&root, &TYPESCRIPT_TESTS, binary)?);
        differences.extend(
            failed
                .iter()
                .map(|name| format!("{name} with the {age} libraries")),
        );
        fs::remove_dir_all(root)?;
    }
    Ok(differences)
}

/// The pages start their own programs, so the library of `root` needs an environment of its own.
fn python(root: &Path, binary: &Path) -> Result<Vec<String>> {
    let (package, environment) = (root.join(PYTHON), root.join("target/python"));
    run(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
    let module = |name| {
        let mut python = without_settings(&environment.join("bin/python"));
        python.current_dir(&package).args(["-m", name]);
        python
    };
    let packages = ["--requirement", "requirements-dev.txt", "--editable", "."];
    run(module("pip").args(PIP_INSTALL).args(packages))?;
    let django = install_django(&package, &root.join("target/django"))?;
    let mut tests = module("pytest");
    tests
        .args(["--quiet", "--numprocesses", "2", "--dist", "loadfile"])
        .args(failures::PYTEST_OPTIONS)
        .args(PYTHON_TESTS)
        .envs(django.map(|python| ("DJANGO_PYTHON", python)))
        .env("LANEWAY_BINARY", binary);
    failures::run(&mut tests, &failures::PYTEST)
}
