//! Starting, following and cancelling bulk tasks on the dead letters of any kind of queue.

use anyhow::{Context, Result, anyhow};
use clap::Args;
use laneway_client::wire::Int;
use laneway_client::wire::controls::TaskAction;
use laneway_client::wire::dead_letters::{BulkRequest, BulkTask, BulkTasks};
use laneway_client::wire::queues::RedriveStatus;
use laneway_client::{Client, ClientError};

use crate::ctl::retry::{POLL_INTERVAL, retrying};
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::{confirm, note, progress};
use crate::ctl::times;
use crate::ctl::{fail_after_printing, shown};

/// `dlq list` heads a message queue's tenants GROUP, but --group has always meant the origin.
const GROUP_HINT: &str = "in a message queue, --group selects the queue that a dead letter came from; to select a tenant or FIFO group, use --lane";

#[derive(Debug, Args)]
#[group(id = "bulk")]
pub(crate) struct BulkArgs {
    /// Needed only if queues of several kinds have this name.
    #[arg(long, ignore_case = true, value_parser = ["lane", "message", "realm"])]
    kind: Option<String>,
    /// Only failures of this consumer group, source queue or tyo-mq consumer. A tenant needs --lane.
    #[arg(long, visible_alias = "origin")]
    group: Option<String>,
    /// Only if the error contains this text, in any letter case.
    #[arg(long, alias = "filter", value_name = "TEXT")]
    error: Option<String>,
    /// Only this group from `dlq groups`.
    #[arg(long, value_name = "ID")]
    error_group: Option<String>,
    /// Only failures since a time with its zone, or an age such as 2h.
    #[arg(long, value_name = "TIME", value_parser = times::time_or_age)]
    since: Option<String>,
    /// Only failures up to a time or an age.
    #[arg(long, value_name = "TIME", value_parser = times::time_or_age)]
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

/// What to do, and where.
pub(super) struct Target<'a> {
    pub(super) action: TaskAction,
    pub(super) queue: &'a str,
    pub(super) lane: Option<&'a str>,
    pub(super) only_failed_group: Option<bool>,
}

impl BulkArgs {
    pub(super) async fn run(
        &self,
        client: &Client,
        target: Target<'_>,
        json: bool,
        yes: bool,
    ) -> Result<String> {
        let Target { action, queue, .. } = target;
        let mut request = BulkRequest::default();
        request.origin = self.group.clone();
        request.ordering_key = target.lane.map(str::to_owned);
        request.error_contains = self.error.clone();
        request.error_group = self.error_group.clone();
        (request.from, request.to) = (self.since.clone(), self.until.clone());
        request.max_messages_per_second = self.rate.map(Int);
        request.dry_run = Some(self.dry_run || !yes);
        request.only_failed_group = target.only_failed_group;
        let kind = self.kind.as_deref();
        let mut bulk = match client.start_bulk_task(queue, kind, action, &request).await {
            Err(ClientError::Refused(mut refusal)) if refusal.message.starts_with("origin names another") => {
                // The broker's advice names the fields of the API.
                GROUP_HINT.clone_into(&mut refusal.message);
                return Err(ClientError::Refused(refusal).into());
            }
            started => started?,
        };
        if self.group.is_some() && bulk.kind == "message" && bulk.task.total == 0 {
            note(GROUP_HINT);
        }
        let (total, newest) = (bulk.task.total, bulk.task.newest_failed_at.clone());
        if !self.dry_run && !yes && total > 0 {
            confirm(&format!(
                "This will {} {total} dead letter(s) of {queue:?}{}. Continue?",
                verb(action),
                times::describe_range(self.since.as_deref(), self.until.as_deref())
            ))?;
            // Act only on what was confirmed.
            (request.to, request.expect_count, request.dry_run) = (newest, Some(total), None);
            bulk = client.start_bulk_task(queue, kind, action, &request).await?;
        }
        if self.no_wait {
            return shown(json, &bulk, summary);
        }
        follow(client, bulk, json).await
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
    pub(super) async fn wait(&self, client: &Client, json: bool) -> Result<String> {
        follow(client, self.find(client).await?, json).await
    }

    pub(super) async fn cancel(&self, client: &Client, json: bool) -> Result<String> {
        let id = self.find(client).await?.task.id.unwrap_or_default();
        follow(client, client.cancel_bulk_task(&id).await?, json).await
    }

    async fn find(&self, client: &Client) -> Result<BulkTask> {
        let id = self.id.as_deref().map(|id| id.trim().to_lowercase());
        let tasks = client
            .bulk_tasks(self.queue.as_deref(), None)
            .await?
            .tasks
            .into_iter();
        let task = tasks
            .filter(|bulk| id.is_none() || bulk.task.id == id)
            .min_by_key(|bulk| bulk.task.finished_at.is_some());
        task.context("there is no such task: see laneway ctl dlq tasks")
    }
}

/// Shows progress until the task ends.
async fn follow(client: &Client, mut bulk: BulkTask, json: bool) -> Result<String> {
    let (id, bar) = (
        bulk.task.id.clone().unwrap_or_default(),
        progress(Some(bulk.task.total)),
    );
    if bulk.task.status == RedriveStatus::Running && !bar.is_hidden() {
        note(&format!(
            "Ctrl-C leaves the task running. To stop it: laneway ctl dlq cancel {id}"
        ));
    }
    while bulk.task.finished_at.is_none() {
        bar.set_position(bulk.task.processed);
        bar.set_message(masked(&trouble(&bulk)));
        tokio::time::sleep(POLL_INTERVAL).await;
        let polled = retrying(|| client.bulk_task(&id)).await;
        bulk = polled
            .map_err(|error| anyhow!("cannot follow task {id}, which may still be running: {error}"))?;
    }
    drop(bar);
    let report = shown(json, &bulk, summary)?;
    match &bulk.task.failure {
        Some(reason) if bulk.task.dry_run => fail_after_printing(&report, reason),
        Some(reason) => fail_after_printing(&report, &format!("the task failed: {reason}")),
        None => Ok(report),
    }
}

/// What a task waits for, or why it failed.
fn trouble(bulk: &BulkTask) -> String {
    let waiting = bulk
        .waiting_for
        .as_ref()
        .map(|what| format!("waiting for {what}"));
    waiting.or_else(|| bulk.task.failure.clone()).unwrap_or_default()
}

fn verb(action: TaskAction) -> &'static str {
    match action {
        TaskAction::Replay => "replay",
        TaskAction::Discard => "discard",
    }
}

fn summary(BulkTask { task, .. }: &BulkTask) -> String {
    let (verb, total) = (verb(task.action), task.total);
    match &task.id {
        _ if total == 0 => "no dead letters match\n".to_owned(),
        None if task.failure.is_some() => format!("dry run: {total} dead letter(s) match\n"),
        None => format!("dry run: would {verb} {total} dead letter(s)\n"),
        Some(id) => format!(
            "task {id} {}: {verb}ed {} of {total} dead letter(s)\n",
            task.status.as_str(),
            task.processed
        ),
    }
}

pub(super) fn table(list: &BulkTasks) -> String {
    let mut table = Table::new([
        "ID",
        "QUEUE",
        "KIND",
        "ACTION",
        "STATUS",
        "PROGRESS",
        "STARTED AT",
        "PROBLEM",
    ]);
    for bulk in &list.tasks {
        let task = &bulk.task;
        table.row([
            task.id.clone().unwrap_or_default(),
            task.queue.clone(),
            bulk.kind.clone(),
            verb(task.action).to_owned(),
            task.status.as_str().to_owned(),
            format!("{}/{}", task.processed, task.total),
            task.started_at.clone(),
            trouble(bulk),
        ]);
    }
    table.to_string()
}
