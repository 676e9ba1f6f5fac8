//! Configuring, showing and deleting lane queues.

use std::time::Duration;

use anyhow::Result;
use clap::{Args, value_parser};
use laneway_client::Client;
use laneway_client::wire::controls::LaneControls;
use laneway_client::wire::limits::PAGE_LANES_MAX;
use laneway_client::wire::queues::OnExhausted;
use laneway_client::wire::{ConfigureRequest, LaneQueuePage, QueueList};

use super::lane_options::check_dormant_retention;
use super::lookup::if_visible;
use super::settings::Settings;
use crate::ctl::shown;
use crate::ctl::table::Table;

#[derive(Debug, Args)]
pub(crate) struct PageArgs {
    /// Lane queue: list at most this many lanes; 0 shows only the summary [default: 1000, and with --json
    /// 10000 of each partition].
    #[arg(long, value_name = "LANES", value_parser = value_parser!(u32).range(..=i64::from(PAGE_LANES_MAX)))]
    limit: Option<u32>,
    /// Lane queue: continue where the previous page ended.
    #[arg(long)]
    cursor: Option<String>,
}

impl PageArgs {
    pub(super) fn is_given(&self) -> bool {
        self.limit.is_some() || self.cursor.is_some()
    }
}

pub(super) async fn get(client: &Client, name: &str, page: &PageArgs, json: bool) -> Result<String> {
    // Scripts rely on the whole list.
    let details = if json && !page.is_given() {
        LaneQueuePage::new(client.queue_with_lane_count(name).await?, None)
    } else {
        let limit = page.limit.unwrap_or(PAGE_LANES_MAX);
        client
            .lane_queue_page(name, limit, page.cursor.as_deref())
            .await?
    };
    let controls = Some(client.lane_controls(name).await?).filter(|controls| {
        let parks = controls.on_exhausted == Some(OnExhausted::Park);
        controls.paused || controls.retry_backoff_ms > 0 || controls.lease_expiry_limit > 0 || parks
    });
    let controls = controls
        .map(|controls| format!("\n{}", control_rows(&controls)))
        .unwrap_or_default();
    shown(json, &details, |details| describe(details) + &controls)
}

/// Creates the queue if needed. Settings that no flag names stay.
pub(super) async fn configure(
    client: &Client,
    name: &str,
    settings: &Settings,
    json: bool,
) -> Result<String> {
    let (options, patch) = settings.for_lanes()?;
    if settings.lane_options.implies_retention()
        && let Some(current) = if_visible(client.lane_queue_page(name, 0, None).await)?
    {
        check_dormant_retention(&options, &current.queue.response.options)?;
    }
    let request = ConfigureRequest {
        queue: name.into(),
        options,
        mode: Some("merge".into()),
        ..ConfigureRequest::default()
    };
    let options = client.configure(&request).await?.options;
    let controls = client.set_lane_controls(name, &patch).await?;
    let mut table = control_rows(&controls);
    let if_enabled = |seconds| if options.retention_enabled { seconds } else { 0 };
    table.row(["retry limit".to_owned(), options.retry_limit.to_string()]);
    for (label, seconds) in [
        ("lease time", options.lease_time),
        ("delay", options.delayed_processing),
        ("retention", if_enabled(options.retention_seconds)),
        (
            "settled retention",
            if_enabled(options.completed_retention_seconds),
        ),
    ] {
        table.row([label.to_owned(), duration(seconds.saturating_mul(1000))]);
    }
    shown(
        json,
        &serde_json::json!({"name": name, "options": options, "controls": controls}),
        |_| table.to_string(),
    )
}

fn control_rows(controls: &LaneControls) -> Table<2> {
    let mut table = Table::new(["lane queue", &controls.queue]);
    let mut row = |label: &str, value| table.row([label.to_owned(), value]);
    row("paused", controls.paused.to_string());
    row(
        "retry delay",
        match controls.retry_backoff_ms {
            0 => duration(0),
            ms => format!(
                "{}, doubling up to {}",
                duration(ms),
                duration(controls.retry_backoff_max_ms.max(ms))
            ),
        },
    );
    row(
        "lease expiry limit",
        match controls.lease_expiry_limit {
            0 => "off".to_owned(),
            limit => limit.to_string(),
        },
    );
    if let Some(option) = controls.on_exhausted {
        row("on exhausted", option.as_str().to_owned());
    }
    table
}

fn duration(ms: u64) -> String {
    match ms {
        0 => "off".to_owned(),
        _ => humantime::format_duration(Duration::from_millis(ms)).to_string(),
    }
}

pub(super) async fn delete(client: &Client, name: &str, json: bool) -> Result<String> {
    shown(json, &client.delete_queue(name).await?, |deleted| {
        match deleted.existed {
            true => format!("{name} is deleted\n"),
            false => format!("nothing to do: there is no queue {name}\n"),
        }
    })
}

pub(super) fn table(list: &QueueList<'_>) -> String {
    let mut table = Table::new([
        "QUEUE",
        "LANES",
        "MESSAGES",
        "READY",
        "IN FLIGHT",
        "COMPLETED",
        "DEAD",
        "KIB",
    ]);
    for queue in &list.queues {
        let counts = &queue.messages;
        table.row([
            queue.name.to_string(),
            queue.partitions.to_string(),
            counts.total.to_string(),
            counts.pending.to_string(),
            counts.processing.to_string(),
            counts.completed.to_string(),
            counts.dead_letter.to_string(),
            (queue.retained_bytes / 1024).to_string(),
        ]);
    }
    table.to_string()
}

/// The totals of all lanes, and how to see those that the page leaves out.
fn summary(page: &LaneQueuePage<'_>) -> String {
    let queue = &page.queue.response;
    let next = page
        .next_cursor
        .as_ref()
        .map(|cursor| format!("; for the next page, add --cursor {cursor}"));
    format!(
        "showing {} of {} lanes{}\nin all lanes: {} message(s), {} ready, {} in flight, {} completed, {} dead, {} KiB\n",
        queue.partitions.len(),
        page.queue.partition_count,
        next.unwrap_or_default(),
        queue.totals.total,
        queue.totals.pending,
        queue.totals.processing,
        queue.totals.completed,
        queue.totals.dead_letter,
        queue.retained_bytes / 1024
    )
}

fn describe(page: &LaneQueuePage<'_>) -> String {
    let queue = &page.queue.response;
    let note = match page.queue.partitions_truncated {
        true => summary(page),
        false => String::new(),
    };
    let options = serde_json::to_string(&queue.options).unwrap_or_default();
    let mut table = Table::new([
        "LANE",
        "ID",
        "MESSAGES",
        "READY",
        "IN FLIGHT",
        "COMPLETED",
        "DEAD",
    ]);
    for lane in &queue.partitions {
        let stats = &lane.stats;
        table.row([
            lane.name.to_string(),
            lane.id.clone(),
            stats.total.to_string(),
            stats.pending.to_string(),
            stats.processing.to_string(),
            stats.completed.to_string(),
            stats.dead_letter.to_string(),
        ]);
    }
    format!(
        "{} ({}), created {}\noptions {options}\n\n{table}{note}",
        queue.name, queue.id, queue.created_at
    )
}
