//! Where nodes run: on loopback, or each on a host of its own that is made for it on this machine.
//!
//! A made host is a network namespace with one cable to a bridge, and a file system of its own in a file.
//! Making them needs root and a few programs; [`tools`] says what is missing. All of it goes when it is
//! dropped, and what a killed run has left behind goes at the start of the next one: names begin with the
//! run's own mark, and only such are touched.

use std::process::{Command, Stdio};

use anyhow::{Context, bail};

pub(crate) mod disk;
pub(crate) mod freezer;
pub(crate) mod leftovers;
pub(crate) mod machine;
pub mod tools;
pub(crate) mod tracer;
pub(crate) mod wire;

/// Where the nodes of a run are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Hosts {
    /// All on loopback, with data in the run's folder. Needs no rights.
    Loopback,
    /// Each in a network namespace and on a file system of its own. Needs root.
    Own,
}

/// Runs a program to its end and gives what it printed. Errors: it cannot be started or failed, with what it
/// said.
pub(crate) fn run(program: &str, words: &[&str]) -> anyhow::Result<String> {
    let shown = || format!("{program} {}", words.join(" "));
    let output = Command::new(program)
        .args(words)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", shown()))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{}: {}: {}", shown(), output.status, said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
