//! Runs the manual's pages for web frameworks, with the libraries installed from their packages.

use anyhow::Result;

use crate::libraries::packages::{install_python, python_module};
use crate::repo::{self, run};

pub(crate) fn check(pages: &[String]) -> Result<()> {
    install_python()?;
    run(python_module("pytest")
        .args(["--quiet", "-p", "no:cacheprovider", "tests/slow_frameworks.py"])
        .args(["-k", &pages.join(" or ")])
        .env("LANEWAY_BINARY", repo::release_binary()?))
}
