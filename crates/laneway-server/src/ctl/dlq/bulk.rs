//! Starting, following and cancelling bulk tasks on dead letters.

use anyhow::{Context, Result, anyhow};
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::Int;
use laneway_client::wire::controls::{DeadLetterTask, DeadLetterTasks, TaskAction, TaskRequest};
use laneway_client::wire::queues::RedriveStatus;

use crate::ctl::group::time;
use crate::ctl::retry::{POLL_INTERVAL, retrying};
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::{confirm, note, progress};
use crate::ctl::{fail_after_printing, shown};

#[derive(Debug, Args)]
#[group(id = "bulk")]
pub(crate) struct BulkArgs {
    /// Only this consumer group.
    #[arg(long)]
    group: Option<String>,
    /// Only if the error contains this text, in any letter case.
    #[arg(long, alias = "filter", value_name = "TEXT")]
    error: Option<String>,
    /// Only failures since a time, or an age such as 2h.
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<String>,
    /// Only failures up to a time or an age.
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<String>,
    /// Messages per second [default: 500].
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..=100_000))]
    rate: Option<i64>,
    /// Only count.
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the task has started.
    #[arg(long)]
    no_wait: bool,
}

impl BulkArgs {
    pub(super) async fn run(
        &self,
        client: &Client,
        action: TaskAction,
        queue: &str,
        lane: Option<&str>,
        json: bool,
        yes: bool,
    ) -> Result<String> {
        let mut request = TaskRequest {
            consumer_group: self.group.clone(),
            partition: lane.map(str::to_owned),
            error_contains: self.error.clone(),
            from: self.since.clone(),
            to: self.until.clone(),
            max_messages_per_second: self.rate.map(Int),
            dry_run: Some(self.dry_run || !yes),
            ..TaskRequest::default()
        };
        let mut task = client.start_task(queue, action, &request).await?;
        if !self.dry_run && !yes && task.total > 0 {
            confirm(&format!(
                "This will {} {} dead letter(s) of {queue:?}. Continue?",
                verb(action),
                task.total
            ))?;
            // Act only on what was confirmed.
            (request.to, request.expect_count, request.dry_run) =
                (task.newest_failed_at, Some(task.total), None);
            task = client.start_task(queue, action, &request).await?;
        }
        if self.no_wait {
            return shown(json, &task, summary);
        }
        follow(client, task, json).await
    }
}

#[derive(Debug, Args)]
pub(crate) struct TaskRef {
    /// Task id [default: the queue's newest, running ones first].
    #[arg(required_unless_present = "queue")]
    id: Option<String>,
    /// Queue name.
    #[arg(long)]
    queue: Option<String>,
}

impl TaskRef {
    pub(super) async fn find(&self, client: &Client) -> Result<DeadLetterTask> {
        let id = self.id.as_deref().map(|id| id.trim().to_lowercase());
        let tasks = client.tasks(self.queue.as_deref()).await?.tasks.into_iter();
        let task = tasks
            .filter(|task| id.is_none() || task.id == id)
            .min_by_key(|task| task.finished_at.is_some());
        task.context("there is no such task: see laneway ctl dlq tasks")
    }
}

/// Shows progress until the task ends.
pub(super) async fn follow(client: &Client, mut task: DeadLetterTask, json: bool) -> Result<String> {
    let (id, bar) = (task.id.clone().unwrap_or_default(), progress(Some(task.total)));
    if task.status == RedriveStatus::Running && !bar.is_hidden() {
        note(&format!(
            "Ctrl-C leaves the task running. To stop it: laneway ctl dlq cancel {id}"
        ));
    }
    while task.finished_at.is_none() {
        bar.set_position(task.processed);
        bar.set_message(masked(task.failure.as_deref().unwrap_or_default()));
        tokio::time::sleep(POLL_INTERVAL).await;
        let polled = retrying(|| client.task(&task.queue, &id)).await;
        task = polled
            .map_err(|error| anyhow!("cannot follow task {id}, which may still be running: {error}"))?;
    }
    drop(bar);
    let report = shown(json, &task, summary)?;
    match &task.failure {
        Some(reason) => fail_after_printing(&report, &format!("the task failed: {reason}")),
        None => Ok(report),
    }
}

fn verb(action: TaskAction) -> &'static str {
    match action {
        TaskAction::Replay => "replay",
        TaskAction::Discard => "discard",
    }
}

fn summary(task: &DeadLetterTask) -> String {
    let (verb, total) = (verb(task.action), task.total);
    match &task.id {
        _ if total == 0 => "no dead letters match\n".to_owned(),
        None => format!("dry run: would {verb} {total} dead letter(s)\n"),
        Some(id) => format!(
            "task {id} {}: {verb}ed {} of {total} dead letter(s)\n",
            task.status.as_str(),
            task.processed
        ),
    }
}

pub(super) fn table(list: &DeadLetterTasks) -> String {
    let mut table = Table::new([
        "ID",
        "QUEUE",
        "ACTION",
        "STATUS",
        "PROGRESS",
        "STARTED AT",
        "FAILURE",
    ]);
    for task in &list.tasks {
        table.row([
            task.id.clone().unwrap_or_default(),
            task.queue.clone(),
            verb(task.action).to_owned(),
            task.status.as_str().to_owned(),
            format!("{}/{}", task.processed, task.total),
            task.started_at.clone(),
            task.failure.clone().unwrap_or_default(),
        ]);
    }
    table.to_string()
}
