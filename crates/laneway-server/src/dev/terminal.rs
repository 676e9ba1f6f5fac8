//! `laneway dev` on a terminal: it prints a summary instead of its whole log, and stops with the terminal.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Signal, getpid, kill_process};

use crate::logging::{FILTER_VARIABLE, LogFormat};
use crate::run::watch_hangups;

/// Warnings, the notice of an unoptimized build, reloads and injected faults.
pub(crate) const BRIEF_FILTER: &str =
    "warn,openraft=off,laneway_server::cli=info,laneway_server::reload=info,laneway_node::node::dev=info";

/// A script redirects at least one output, or chooses the log's format or level.
pub(crate) fn is_read_by_person(format: LogFormat) -> bool {
    matches!(format, LogFormat::Text)
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && std::env::var_os(FILTER_VARIABLE).is_none_or(|filter| filter.is_empty())
}

/// It keeps the word "listening" and the console's line, which a script with a pseudo-terminal may wait for.
pub(super) fn summary(address: SocketAddr, data: &Path, has_demo: bool) -> String {
    let next = if has_demo {
        "open the console, and watch the sample jobs"
    } else {
        "open the console; to see it with sample jobs, start with --demo"
    };
    format!(
        "broker:  listening on http://{address}\nconsole: http://{address}/console/\ndata:    {}\nnext:    {next}",
        data.display()
    )
}

/// SIGHUP alone means "reload" to a node, so the broker would otherwise run on unseen, and keep its port.
///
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
