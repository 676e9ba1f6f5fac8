//! `laneway ctl job delete --damaged`, and what other commands say when they have skipped damaged data.

use anyhow::Result;
use laneway_client::Client;
use laneway_client::wire::workflows::Damage;

use crate::ctl::{fail_after_printing, shown, terminal};

/// Prints the output and fails if damage was skipped, so that a script cannot take it for a complete one.
pub(super) fn check(output: String, damage: Option<&Damage>) -> Result<String> {
    let Some(damage) = damage else { return Ok(output) };
    let problem = format!("skipped {damage}; see laneway ctl job delete --damaged --dry-run");
    fail_after_printing(&output, &problem)
}

pub(super) async fn delete(client: &Client, dry_run: bool, json: bool, yes: bool) -> Result<String> {
    const WHAT: &str = "damaged record(s) of finished jobs, workflows and Celery tasks";
    if !dry_run && !yes {
        let count = client.delete_damaged_records(true).await?.deleted;
        terminal::confirm(&format!(
            "Delete {count} {WHAT} for good? A job or workflow that is sent again with one of their ids or \
             keys will then run again."
        ))?;
    }
    let result = client.delete_damaged_records(dry_run).await?;
    let verb = if dry_run { "would delete" } else { "deleted" };
    let output = shown(json, &result, |it| format!("{verb} {} {WHAT}\n", it.deleted))?;
    let Some(Damage { payloads, .. }) = result.damage else {
        return Ok(output);
    };
    let problem = format!(
        "{payloads} damaged payload(s) stay, because they belong to messages, KV entries, open or dead jobs, \
         workflows that are not packed, or another project; delete or overwrite those, and run this again"
    );
    fail_after_printing(&output, &problem)
}
