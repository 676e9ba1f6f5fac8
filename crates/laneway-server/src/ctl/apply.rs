//! `laneway ctl apply` and `export`: queues, topics and schedules as a file whose fields are those of the
//! API.
//!
//! **Invariants.** Nothing is changed until the whole file is checked and the secrets that it needs are read.
//! A setting that the file leaves out keeps its value. Nothing is deleted without `--prune`. No secret is
//! printed.

mod broker;
mod check;
mod check_schedule;
mod definitions;
mod document;
mod export;
mod group_limits;
mod plan;
mod secrets;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use laneway_client::{Client, ClientError};

pub(crate) use self::definitions::Definitions;
pub(super) use self::export::ExportArgs;
use self::plan::{Action, Change};
use super::retry::{POLL_INTERVAL, is_transient};
use super::{printed, shown, terminal};
use crate::flags;

const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// A TOML, YAML or JSON file, such as `export` writes; - reads standard input.
    #[arg(long, short = 'f', value_name = "FILE", value_parser = flags::path())]
    file: PathBuf,
    /// Only check the file and print the differences.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Also delete everything in the project that the file does not have, after asking.
    #[arg(long)]
    prune: bool,
    /// Replace the webhooks that have secrets. A changed secret cannot be detected, as the broker never
    /// returns it.
    #[arg(long)]
    rotate_secrets: bool,
}

impl ApplyArgs {
    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        let definitions = Definitions::load(&self.file)?;
        ensure!(
            !self.prune || !definitions.resources.is_empty(),
            "the file defines nothing, so --prune would delete everything; nothing was changed"
        );
        let live = broker::read(client, Some(&definitions), self.prune).await?;
        let changes = plan::plan(&definitions, &live, self.prune, self.rotate_secrets)?;
        let deletions = changes.iter().filter(|change| change.action == Action::Delete);
        let deletions: String = deletions.map(Change::to_string).collect();
        if !deletions.is_empty() && !yes && !self.dry_run {
            terminal::confirm(&format!("{deletions}Delete these?"))?;
        }
        let report = |count: usize| {
            let report = serde_json::json!({"dryRun": self.dry_run, "changes": changes[..count]});
            shown(json, &report, |_| match count {
                0 => "no changes\n".to_owned(),
                _ if self.dry_run => format!("would make {count} change(s)\n"),
                _ => format!("made {count} of {} change(s)\n", changes.len()),
            })
        };
        for (done, change) in changes.iter().enumerate() {
            if !self.dry_run
                && let Err(error) = carry_out(client, &definitions, change).await
            {
                printed(terminal::print(&report(done)?))?;
                return Err(error);
            }
            if !json {
                printed(terminal::print(&change.to_string()))?;
            }
        }
        report(changes.len())
    }
}

/// Applies definitions to a cluster that may still be starting, and returns the number of changes.
pub(crate) async fn apply_at_start(client: &Client, definitions: &Definitions) -> Result<usize> {
    let started = Instant::now();
    loop {
        // Each attempt plans again, so a change whose outcome was unknown is not made twice.
        match apply_all(client, definitions).await {
            Err(error)
                if error.downcast_ref().is_some_and(is_transient) && started.elapsed() < START_TIMEOUT =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn apply_all(client: &Client, definitions: &Definitions) -> Result<usize> {
    let live = broker::read(client, Some(definitions), false).await?;
    let changes = plan::plan(definitions, &live, false, false)?;
    for change in &changes {
        carry_out(client, definitions, change).await?;
    }
    Ok(changes.len())
}

/// Adds the file's line to what the broker rejects.
async fn carry_out(client: &Client, definitions: &Definitions, change: &Change) -> Result<()> {
    Box::pin(broker::write(client, change))
        .await
        .map_err(|error| match error.downcast_ref() {
            Some(ClientError::Refused(refusal)) if refusal.status != 401 => {
                let place = definitions.place(&change.key, &refusal.message);
                error.context(place)
            }
            _ => error,
        })
}
