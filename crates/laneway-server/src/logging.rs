//! The log: standard error, text or JSON, filtered by `log_level` or `LANEWAY_LOG`.

pub(crate) mod output;

use std::io::{self, IsTerminal};
use std::panic;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use tracing::error;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::config::values::unquoted;

/// Environment variable of the filter, such as `laneway_node=debug,info`.
pub const FILTER_VARIABLE: &str = "LANEWAY_LOG";

/// Without it: our own state changes, and what others warn of; but openraft warns of races that it then
/// handles itself, and tells of errors that it also returns.
pub const FILTER_DEFAULT: &str = "info,openraft=off,sled=warn,ractor=warn";

/// Changes the filter of the process-wide subscriber.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Log format.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Installs the subscriber and a panic hook that logs; once per process.
pub fn install(format: LogFormat) -> Result<()> {
    let (filter, handle) = reload::Layer::new(environment_filter()?);
    let _ = FILTER.set(handle);
    let registry = Registry::default().with(filter);
    // Internal errors would be reported on standard error directly, which can block or panic.
    let output = fmt::layer()
        .with_writer(output::stderr)
        .log_internal_errors(false);
    match format {
        LogFormat::Text => registry.with(output.with_ansi(io::stderr().is_terminal())).init(),
        LogFormat::Json => registry.with(output.json()).init(),
    }
    panic::set_hook(Box::new(|info| {
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let reason = info.payload_as_str().unwrap_or("no reason given");
        error!(location, reason, "panic");
    }));
    Ok(())
}

/// Applies the `log_level` setting. An empty one restores the filter from the environment.
pub(crate) fn set_level(level: &str) -> Result<()> {
    let filter = match level {
        "" => environment_filter()?,
        level => parse_level(level).context("invalid log_level")?,
    };
    if let Some(handle) = FILTER.get() {
        handle.reload(filter)?;
    }
    Ok(())
}

/// Parses the `log_level` setting, which overrides parts of the default filter.
pub(crate) fn parse_level(level: &str) -> Option<EnvFilter> {
    let mut filter = EnvFilter::new(FILTER_DEFAULT);
    for part in with_replica(level)
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        filter = filter.add_directive(match part {
            _ if part.contains('=') => part.parse().ok()?,
            _ if part.eq_ignore_ascii_case("warning") => LevelFilter::WARN.into(),
            // `EnvFilter` would take a misspelled level for a module name.
            _ => part.parse::<LevelFilter>().ok()?.into(),
        });
    }
    Some(filter)
}

fn environment_filter() -> Result<EnvFilter> {
    match unquoted(&std::env::var(FILTER_VARIABLE).unwrap_or_default()) {
        "" => Ok(EnvFilter::new(FILTER_DEFAULT)),
        filter => EnvFilter::try_new(with_replica(filter)).map_err(|error| {
            anyhow!("{FILTER_VARIABLE}={filter}: {error}: expected a filter such as laneway_node=debug,info")
        }),
    }
}

/// Makes the directives for `laneway_node` also cover `laneway_replica`, unless the filter names that crate.
fn with_replica(filter: &str) -> String {
    if filter.contains("laneway_replica") {
        return filter.to_owned();
    }
    format!("{filter},{}", filter.replace("laneway_node", "laneway_replica"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_level_covers_replicas_and_keeps_libraries_quiet() {
        let filter = parse_level("Warn, laneway_node=debug").unwrap().to_string();
        let directives: Vec<_> = filter.split(',').collect();
        assert!(
            ["warn", "laneway_replica=debug", "openraft=off"]
                .iter()
                .all(|one| directives.contains(one)),
            "{filter}"
        );
        assert!(!directives.contains(&"info"), "{filter}");
    }
}
