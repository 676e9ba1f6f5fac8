//! Stops `laneway dev` when its terminal is closed.
//!
//! SIGHUP alone means "reload" to a node, so the broker would otherwise run on unseen, and keep its port.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result};
use rustix::process::{Signal, getpid, kill_process};

use crate::run::watch_hangups;

/// Does nothing unless the log goes to a terminal, so a broker under `nohup` or a script is not affected.
pub(crate) fn stop_with_terminal() -> Result<()> {
    if !io::stderr().is_terminal() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let runtime = runtime.context("cannot watch the terminal")?;
    let mut hangups = runtime.block_on(async { watch_hangups() })?;
    std::thread::spawn(move || {
        // A closed terminal no longer responds as one.
        while runtime.block_on(hangups.recv()).is_some() && io::stderr().is_terminal() {}
        kill_process(getpid(), Signal::TERM)
    });
    Ok(())
}
