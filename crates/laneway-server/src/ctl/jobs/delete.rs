//! `laneway ctl job delete` and `laneway ctl workflow delete`

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use laneway_client::wire::workflows::Damage;
use laneway_client::{Client, DeleteRecordsQuery};
use serde_json::json;

use super::damage;
use crate::ctl::retry::retrying;
use crate::ctl::{shown, terminal};
use crate::flags;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Jobs,
    Workflows,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Only those that used this queue, which may have been deleted [default: all of the project].
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Only those that ended at least this long ago, such as 1h.
    #[arg(long, value_name = "DURATION", value_parser = flags::seconds)]
    older_than: Option<u32>,
    /// Only count them.
    #[arg(long)]
    pub(super) dry_run: bool,
}

pub(super) async fn one_job(id: &str, client: &Client, json: bool, yes: bool) -> Result<String> {
    if !yes {
        terminal::confirm(&format!("Delete the job {id:?} with its result?"))?;
    }
    client.delete_job(id).await?;
    shown(json, &json!({"deleted": 1, "dryRun": false}), |_| {
        format!("deleted the job {id}\n")
    })
}

impl DeleteArgs {
    pub(super) async fn run(&self, kind: Kind, client: &Client, json: bool, yes: bool) -> Result<String> {
        let what = match kind {
            Kind::Jobs => "finished job(s)",
            Kind::Workflows => "finished workflow(s)",
        };
        if !self.dry_run && !yes {
            let (count, _) = self.all_batches(kind, client, true).await?;
            terminal::confirm(&format!("Delete {count} {what} with their results?"))?;
        }
        let (count, damage) = self.all_batches(kind, client, self.dry_run).await?;
        let verb = if self.dry_run { "would delete" } else { "deleted" };
        let report = json!({"deleted": count, "dryRun": self.dry_run});
        damage::check(
            shown(json, &report, |_| format!("{verb} {count} {what}\n"))?,
            damage.as_ref(),
        )
    }

    async fn all_batches(&self, kind: Kind, client: &Client, dry_run: bool) -> Result<(u64, Option<Damage>)> {
        let mut query = DeleteRecordsQuery::default();
        (query.queue, query.dry_run) = (self.queue.clone(), dry_run);
        query.older_than = Duration::from_secs(self.older_than.unwrap_or(0).into());
        let mut count = 0;
        loop {
            let request = || async {
                match kind {
                    Kind::Jobs => client.delete_jobs(&query).await,
                    Kind::Workflows => client.delete_workflows(&query).await,
                }
            };
            // The first batch is not retried, so that a wrong address fails at once.
            let batch = match &query.cursor {
                None => request().await?,
                Some(_) if dry_run => retrying(request).await?,
                Some(_) => retrying(request).await.inspect_err(|_| {
                    terminal::note(&format!(
                        "stopped after deleting {count}; run it again to continue"
                    ))
                })?,
            };
            count += batch.deleted;
            if batch.next_cursor.is_none() {
                return Ok((count, batch.damage));
            }
            query.cursor = batch.next_cursor;
        }
    }
}
