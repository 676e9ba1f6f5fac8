//! Runs the manual's pages for web frameworks, with the libraries installed from their packages.

use anyhow::Result;

use crate::broker::Broker;
use crate::repo::{self, command, run};

pub(crate) fn check(pages: &[String]) -> Result<()> {
    let broker = Broker::start("frameworks", &repo::release_binary()?)?;
    run(command("python3")
        .arg(repo::root().join("chaos-tests/clients/frameworks/pages.py"))
        .arg(&broker.url)
        .args(pages))
}
