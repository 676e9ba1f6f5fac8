//! `laneway ctl job count`, and `cancel`, `run-now` and `replay` by a filter.

use anyhow::{Result, bail};
use clap::Args;
use indicatif::ProgressBar;
use laneway_client::wire::workflows::MatchedJobs;
use laneway_client::{Client, ClientError, JobAction, JobQuery};
use serde_json::json;

use super::list::FilterArgs;
use crate::ctl::retry::retrying;
use crate::ctl::shown;
use crate::ctl::terminal::{self, Exit};

#[derive(Debug, Args)]
pub(crate) struct ActionArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Act on the jobs of the whole project, without a filter.
    #[arg(long)]
    all: bool,
    /// Only count them.
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Clone, Copy)]
enum Pass {
    Count,
    DryRun(JobAction),
    Act(JobAction),
}

pub(super) async fn count(filter: &FilterArgs, client: &Client, json: bool) -> Result<String> {
    let (pass, bar) = (Pass::Count, terminal::progress_of("jobs", None));
    let count = pass.run(client, filter.query(), &bar).await?.matched;
    shown(json, &json!({"matched": count}), |_| format!("{count}\n"))
}

impl ActionArgs {
    pub(super) async fn run(
        &self,
        action: JobAction,
        client: &Client,
        json: bool,
        yes: bool,
    ) -> Result<String> {
        if !self.all && self.filter == FilterArgs::default() {
            bail!(Exit::Usage(
                "say which jobs: give a filter such as --queue, or --all"
            ));
        }
        let (verb, past, what) = match action {
            JobAction::RunNow => ("end", "ended", "job backoff(s)"),
            JobAction::Replay => ("replay", "replayed", "dead job(s)"),
            _ => ("cancel", "cancelled", "job(s)"),
        };
        let (mut query, bar) = (self.filter.query(), terminal::progress_of("jobs", None));
        let mut total = Pass::DryRun(action).run(client, query.clone(), &bar).await?;
        drop(bar);
        let count = total.matched;
        if !self.dry_run && count > 0 {
            if !yes {
                terminal::confirm(&format!("This will {verb} {count} {what}. Continue?"))?;
            }
            // Jobs that come after the count are not among those that the user agreed to.
            query.until = total.newest_at;
            let bar = terminal::progress_of("jobs", Some(count));
            total = Pass::Act(action).run(client, query, &bar).await?;
        }
        let (done, left) = (total.done, count.saturating_sub(total.done));
        let report = json!({"matched": count, "done": done, "dryRun": self.dry_run});
        shown(json, &report, |_| match left {
            _ if self.dry_run => format!("would {verb} {count} {what}\n"),
            0 => format!("{past} {done} {what}\n"),
            _ => format!("{past} {done} {what}; {left} had changed meanwhile or could not be changed\n"),
        })
    }
}

impl Pass {
    async fn batch(self, client: &Client, query: &JobQuery) -> Result<MatchedJobs, ClientError> {
        match self {
            Self::Count => client.count_jobs(query).await,
            Self::DryRun(action) => client.act_on_jobs(action, query, true).await,
            Self::Act(action) => client.act_on_jobs(action, query, false).await,
        }
    }

    /// The sum of all batches.
    async fn run(self, client: &Client, mut query: JobQuery, bar: &ProgressBar) -> Result<MatchedJobs> {
        let (mut total, acts) = (MatchedJobs::default(), matches!(self, Self::Act(_)));
        loop {
            // The first request is not retried, so that a wrong address fails at once.
            let batch = if acts || query.cursor.is_some() {
                retrying(|| self.batch(client, &query)).await
            } else {
                self.batch(client, &query).await
            };
            if acts && batch.is_err() {
                bar.finish_and_clear();
                terminal::note(&format!(
                    "stopped after {} job(s); run it again to continue",
                    total.done
                ));
            }
            let batch = batch?;
            total.matched += batch.matched;
            total.done += batch.done;
            total.newest_at = total.newest_at.or(batch.newest_at);
            bar.set_position(total.matched);
            query.cursor = batch.next_cursor;
            if query.cursor.is_none() {
                return Ok(total);
            }
        }
    }
}
