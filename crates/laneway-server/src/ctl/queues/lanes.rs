//! Showing and deleting lane queues.

use anyhow::Result;
use laneway_client::Client;
use laneway_client::wire::{QueueDetail, QueueList, WithLaneCount};

use crate::ctl::shown;
use crate::ctl::table::Table;

pub(super) async fn get(client: &Client, name: &str, json: bool) -> Result<String> {
    shown(json, &client.queue_with_lane_count(name).await?, describe)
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
        "PENDING",
        "PROCESSING",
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

fn describe(details: &WithLaneCount<QueueDetail<'_>>) -> String {
    let queue = &details.response;
    let note = match details.partitions_truncated {
        true => format!(
            "showing {} of {} lanes\n",
            queue.partitions.len(),
            details.partition_count
        ),
        false => String::new(),
    };
    let options = serde_json::to_string(&queue.options).unwrap_or_default();
    let mut table = Table::new([
        "LANE",
        "ID",
        "MESSAGES",
        "PENDING",
        "PROCESSING",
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
