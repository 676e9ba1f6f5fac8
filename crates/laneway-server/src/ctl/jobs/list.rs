//! `laneway ctl job list`, `laneway ctl job count --by-state` and `laneway ctl job names`

use anyhow::Result;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use laneway_client::wire::workflows::{JobNames, JobPage, JobState, JobStates, Percentiles};
use laneway_client::{Client, JobQuery};

use super::holds::Holds;
use super::{Paging, damage, more, skip_empty_pages, unsearched};
use crate::ctl::overview::gap_lines;
use crate::ctl::table::Table;
use crate::ctl::{shown, terminal, times};

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct FilterArgs {
    /// Only those of this queue, which may have been deleted.
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Only those with this name.
    #[arg(long)]
    name: Option<String>,
    /// Only those of this tenant.
    #[arg(long)]
    group: Option<String>,
    /// Only those whose error contains this text, in any case.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Only those whose arguments contain this JSON object or array, such as '{"order": 17}'.
    #[arg(long, value_name = "JSON", value_parser = NonEmptyStringValueParser::new())]
    arguments: Option<String>,
    /// Only those that are waiting (for a time, a retry or a step), ready (due, also if paused), running,
    /// succeeded, failed, cancelled or skipped.
    #[arg(long)]
    state: Option<JobState>,
    /// Only those that ended, or else were sent, within an age such as 24h or since an RFC 3339 time.
    #[arg(long, value_name = "WHEN", value_parser = times::job_filter(times::Purpose::Listing))]
    since: Option<String>,
    /// Only those that ended, or else were sent, at least an age such as 1h ago or up to an RFC 3339 time.
    #[arg(long, value_name = "WHEN", value_parser = times::job_filter(times::Purpose::Listing))]
    until: Option<String>,
}

impl FilterArgs {
    pub(super) fn query(&self) -> JobQuery {
        let mut query = JobQuery::default();
        (query.queue, query.name, query.state) = (self.queue.clone(), self.name.clone(), self.state);
        (query.group, query.error) = (self.group.clone(), self.error.clone());
        (query.since, query.until) = (self.since.clone(), self.until.clone());
        query.arguments.clone_from(&self.arguments);
        query
    }

    /// Why the jobs that were found may not be all that match.
    pub(super) fn incompleteness(&self, unsearched: Option<u64>) -> Option<String> {
        self.arguments
            .as_ref()
            .and_then(|_| unsearched::problem(unsearched))
    }

    pub(super) fn note_if_incomplete(&self, unsearched: Option<u64>) {
        if let Some(problem) = self.incompleteness(unsearched) {
            terminal::note(&problem);
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    paging: Paging,
}

impl ListArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let page = skip_empty_pages(&self.paging, async |cursor| {
            let mut query = self.filter.query();
            query.cursor = cursor;
            client.jobs(&query, self.paging.limit).await
        })
        .await?;
        self.filter.note_if_incomplete(page.unsearched);
        let holds = Holds::read(client, &page.jobs, json).await;
        damage::check(
            shown(json, &page, |page| job_table(page, &holds))?,
            page.damage.as_ref(),
        )
    }
}

pub(super) fn seconds(seconds: f64) -> String {
    format!("{seconds:.3}s")
}

fn job_table(page: &JobPage, holds: &Holds) -> String {
    let mut table = Table::new(["JOB", "QUEUE", "NAME", "STATE", "ATTEMPTS", "AT", "TOOK", "ERROR"]);
    for job in &page.jobs {
        table.row([
            job.id.clone(),
            job.queue.clone(),
            job.name.clone().unwrap_or_default(),
            holds.state_cell(job),
            job.attempts.to_string(),
            job.ended_at.as_ref().unwrap_or(&job.sent_at).clone(),
            job.duration.map(seconds).unwrap_or_default(),
            job.error.clone().unwrap_or_default(),
        ]);
    }
    table.to_string() + &more(page.next_cursor.as_deref())
}

pub(super) async fn states(filter: &FilterArgs, client: &Client, json: bool) -> Result<String> {
    let (mut query, mut sum) = (filter.query(), JobStates::default());
    sum.unsearched = Some(0);
    loop {
        let mut batch = client.count_job_states(&query).await?;
        for ((_, sum), (_, count)) in by_state(&mut sum).into_iter().zip(by_state(&mut batch)) {
            *sum += *count;
        }
        sum.unsearched = unsearched::add(sum.unsearched, batch.unsearched);
        (query.cursor, sum.damage) = (batch.next_cursor, batch.damage.or(sum.damage));
        if query.cursor.is_none() {
            break;
        }
    }
    filter.note_if_incomplete(sum.unsearched);
    let mut table = Table::new(["STATE", "JOBS"]);
    for (state, count) in by_state(&mut sum) {
        table.row([state.to_owned(), count.to_string()]);
    }
    damage::check(shown(json, &sum, |_| table.to_string())?, sum.damage.as_ref())
}

fn by_state(counts: &mut JobStates) -> [(&'static str, &mut u64); 7] {
    [
        ("waiting", &mut counts.waiting),
        ("ready", &mut counts.ready),
        ("running", &mut counts.running),
        ("succeeded", &mut counts.succeeded),
        ("failed", &mut counts.failed),
        ("cancelled", &mut counts.cancelled),
        ("skipped", &mut counts.skipped),
    ]
}

pub(super) async fn names(client: &Client, queue: &str, day: bool, json: bool) -> Result<String> {
    let names = if day {
        client.job_names_of_day(queue).await?
    } else {
        client.job_names(queue).await?
    };
    shown(json, &names, name_table)
}

fn name_table(all: &JobNames) -> String {
    let both = |times: Percentiles| format!("{} / {}", seconds(times.median), seconds(times.p95));
    let mut table = Table::new([
        "NAME",
        "SUCCEEDED",
        "FAILED",
        "CANCELLED",
        "TO START (MEDIAN / P95)",
        "RAN (MEDIAN / P95)",
        "FAILED ATTEMPTS",
        "FAILING SINCE",
        "ERROR",
    ]);
    for name in &all.names {
        table.row([
            name.name.clone(),
            name.succeeded.to_string(),
            name.failed.to_string(),
            name.cancelled.to_string(),
            name.waiting.map(both).unwrap_or_default(),
            name.running.map(both).unwrap_or_default(),
            name.failed_attempts
                .map(|count| count.to_string())
                .unwrap_or_default(),
            name.failing_since.clone().unwrap_or_default(),
            name.error.clone().unwrap_or_default(),
        ]);
    }
    let text = table.to_string() + &gap_lines(&all.gaps);
    match &all.missing_nodes[..] {
        [] => text,
        nodes => format!("{text}without the latest jobs that the nodes {nodes:?} have counted\n"),
    }
}
