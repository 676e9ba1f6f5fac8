//! `laneway ctl overview`.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use bytesize::ByteSize;
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::inspect::{
    FullNode, HistoryGap, LargeHistory, OverviewReport, QueueHistory, RealmSubscription, RetentionWarning,
    Unsettled, WorkflowWarning,
};
use laneway_client::wire::queues::PausedGroup;

use super::shown;
use super::table::Table;
use super::upgrade::FINALIZE_DUE;

#[derive(Debug, Args)]
pub(super) struct OverviewArgs {
    #[command(subcommand)]
    command: Option<OverviewCommand>,
}

#[derive(Debug, Subcommand)]
enum OverviewCommand {
    /// Show the last hour of a queue or realm.
    History {
        queue: String,
        /// Needed only if several kinds of queue have this name.
        #[arg(long, value_parser = KINDS, ignore_case = true)]
        kind: Option<String>,
        /// Show the last day, in steps of 15 minutes before the last hour.
        #[arg(long)]
        day: bool,
    },
    /// List the durable subscriptions of a tyo-mq realm.
    Subscriptions { realm: String },
}

const KINDS: [&str; 3] = ["lane", "message", "realm"];

impl OverviewArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        match &self.command {
            None => {
                let mut overview = client.overview().await?;
                if overview.attention.queues.len() < overview.attention.total {
                    overview.attention.queues = client.queues_needing_attention().await?;
                }
                shown(json, &overview, summary)
            }
            Some(OverviewCommand::History { queue, kind, day }) => {
                let found = if *day {
                    client.queue_history_of_day(kind.as_deref(), queue).await?
                } else {
                    client.queue_history(kind.as_deref(), queue).await?
                };
                shown(json, &found, history)
            }
            Some(OverviewCommand::Subscriptions { realm }) => {
                shown(json, &client.realm_subscriptions(realm).await?, |all| {
                    subscriptions(all)
                })
            }
        }
    }
}

fn summary(overview: &OverviewReport) -> String {
    let load = &overview.load;
    let mut totals = format!(
        "{} queue(s): a backlog of {}, {} in flight, {} dead letter(s)",
        overview.queues, load.backlog, load.in_flight, load.dead_letters
    );
    for node in &overview.down_nodes {
        let _ = write!(
            totals,
            "\nnode {node} does not respond: start it, or see laneway ctl cluster status"
        );
    }
    if overview.finalize_due {
        let _ = write!(totals, "\n{FINALIZE_DUE}");
    }
    if let Some(warning) = overview.archive.as_ref().and_then(super::archive::warning) {
        let _ = write!(totals, "\n{warning}");
    }
    totals.extend(overview.retention_warnings.iter().map(retention_warning));
    totals.extend(overview.workflow_warnings.iter().map(workflow_warning));
    totals.extend(overview.paused_groups.iter().map(paused_group));
    for job in &overview.failing_jobs {
        let _ = write!(
            totals,
            "\njob {:?} of queue {:?} has {} recent failed attempts: see laneway ctl job names",
            job.name, job.queue, job.failed_attempts
        );
    }
    for name in &overview.twins {
        let _ = write!(
            totals,
            "\n{name:?} is both a lane queue and a message queue, and they share no messages"
        );
    }
    for queue in &overview.full_queues {
        let _ = write!(
            totals,
            "\n{} queue {:?} has used its share of memory, so sends to it get 429: start or fix its consumers, or delete its finished jobs with `laneway ctl job delete`",
            queue.summary.kind, queue.summary.name
        );
    }
    for queue in &overview.retry_only_queues {
        let _ = write!(
            totals,
            "\n{} queue {:?} delivers only retries, because deliveries fill a node's memory: fix its consumers, and it resumes by itself. `laneway ctl dlq retry --all` or `dlq discard` frees its dead letters. If its jobs sleep, wake or cancel them. Otherwise it resumes when the kept responses expire, by default in a minute",
            queue.summary.kind, queue.summary.name
        );
    }
    for node in &overview.full_nodes {
        let _ = write!(totals, "\n\n{}", full_memory(node).trim_end());
    }
    for history in &overview.large_histories {
        let _ = write!(totals, "\n\n{}", large_history(history));
    }
    if overview.attention.queues.is_empty() {
        let verdict = if overview.full_nodes.is_empty()
            && overview.full_queues.is_empty()
            && overview.retry_only_queues.is_empty()
            && overview.large_histories.is_empty()
            && overview.failing_jobs.is_empty()
            && overview.retention_warnings.is_empty()
        {
            "no queue needs attention\n"
        } else {
            ""
        };
        return format!("{totals}\n{verdict}");
    }
    format!("{totals}\n\n{}", attention(overview))
}

fn paused_group(group: &PausedGroup) -> String {
    let until = group.paused_until.as_deref().unwrap_or("it is resumed");
    format!(
        "\ngroup {:?} of queue {:?} is paused until {until}",
        group.group_id, group.queue
    )
}

fn attention(overview: &OverviewReport) -> String {
    let mut table = Table::new([
        "NEEDS ATTENTION",
        "KIND",
        "BACKLOG",
        "STUCK",
        "UNSETTLED (S)",
        "DEAD",
        "REASONS",
    ]);
    for queue in &overview.attention.queues {
        let reasons: Vec<_> = queue.reasons.iter().map(|reason| reason.as_str()).collect();
        table.whole_row([
            queue.summary.name.clone(),
            queue.summary.kind.clone(),
            queue.summary.load.backlog.to_string(),
            stuck(&queue.unsettled),
            oldest_seconds(&queue.unsettled),
            queue.summary.load.dead_letters.to_string(),
            reasons.join(", "),
        ]);
    }
    table.to_string()
}

fn full_memory(node: &FullNode) -> String {
    let mut table = Table::new(["KIND", "MEMORY"]);
    for part in &node.kinds {
        table.row([part.kind.clone(), ByteSize(part.bytes).to_string()]);
    }
    format!(
        "the memory of node {} is full: stored state takes {} of {}, so the queues and namespaces that fill it get 429\n{table}",
        node.node,
        ByteSize(node.stored_bytes),
        ByteSize(node.stored_bytes_max)
    )
}

fn large_history(history: &LargeHistory) -> String {
    format!(
        "{:?} has no retention, and its settled messages take {} of {} on the disk of node {}\nto delete those older than 30 days: {}",
        history.queue,
        ByteSize(history.settled_bytes),
        ByteSize(history.disk_bytes),
        history.node,
        history.command
    )
}

fn retention_warning(warning: &RetentionWarning) -> String {
    let (kind, name, count) = (warning.kind.as_str(), &warning.name, warning.deleted_messages);
    let (noun, advice) = match kind {
        "topic" => (
            "",
            "fix its subscriber, or give the subscription a dead-letter queue",
        ),
        "realm" => ("", "connect its consumers, or replay its dead letters"),
        _ => (" queue", "consume or replay them, or raise its retention"),
    };
    let mut lines = String::new();
    if let Some(at) = &warning.last_deleted_at {
        let _ = write!(
            lines,
            "\nretention deleted {count} unsettled message(s) of {kind}{noun} {name:?}, last at {at}"
        );
    }
    if let Some(ms) = warning.deletes_in_ms {
        let left = humantime::format_duration(Duration::from_secs(ms / 1000));
        let _ = write!(
            lines,
            "\nretention will delete unsettled messages of {kind}{noun} {name:?} in {left}: {advice}"
        );
    }
    lines
}

fn workflow_warning(warning: &WorkflowWarning) -> String {
    let key = warning
        .key
        .as_ref()
        .map(|key| format!(" ({key:?})"))
        .unwrap_or_default();
    let verb = if warning.timed_out { "was" } else { "will be" };
    format!(
        "\nworkflow {}{key} {verb} cancelled by its timeout at {}",
        warning.id, warning.timeout_at
    )
}

fn history(history: &QueueHistory) -> String {
    let mut table = Table::new([
        "TIME",
        "BACKLOG",
        "IN FLIGHT",
        "STUCK",
        "UNSETTLED (S)",
        "DEAD",
        "COMPLETE",
    ]);
    for point in &history.points {
        let time = UNIX_EPOCH + Duration::from_millis(point.time_ms);
        table.row([
            humantime::format_rfc3339_seconds(time).to_string(),
            point.load.backlog.to_string(),
            point.load.in_flight.to_string(),
            stuck(&point.unsettled),
            oldest_seconds(&point.unsettled),
            point.load.dead_letters.to_string(),
            if point.partial { "no" } else { "yes" }.to_owned(),
        ]);
    }
    table.to_string() + &gap_lines(&history.gaps)
}

pub(super) fn gap_lines(gaps: &[HistoryGap]) -> String {
    let line = |gap: &HistoryGap| format!("figures are missing from {} to {}\n", gap.from, gap.to);
    gaps.iter().map(line).collect()
}

fn subscriptions(all: &[RealmSubscription]) -> String {
    let mut table = Table::new([
        "CONSUMER",
        "PRODUCER",
        "EVENT",
        "BACKLOG",
        "IN FLIGHT",
        "STUCK",
        "UNSETTLED (S)",
    ]);
    for subscription in all {
        table.row([
            subscription.consumer.clone(),
            subscription.producer.clone(),
            subscription.event.clone(),
            subscription.backlog.to_string(),
            subscription.in_flight.to_string(),
            stuck(&subscription.unsettled),
            oldest_seconds(&subscription.unsettled),
        ]);
    }
    table.to_string()
}

fn stuck(figures: &Unsettled) -> String {
    or_unknown(figures.stuck_lanes)
}

fn oldest_seconds(figures: &Unsettled) -> String {
    or_unknown(figures.oldest_unsettled_age_ms.map(|age| age / 1000))
}

fn or_unknown(figure: Option<u64>) -> String {
    figure.map_or_else(|| "?".to_owned(), |figure| figure.to_string())
}
