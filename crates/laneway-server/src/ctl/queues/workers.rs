//! `laneway ctl queue workers`

use anyhow::Result;
use laneway_client::Client;
use laneway_client::wire::inspect::QueueWorkers;
use laneway_client::wire::limits::GROUP_DEFAULT;

use super::lookup::AnyQueue;
use crate::ctl::shown;
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::note;

pub(super) async fn list(client: &Client, which: &AnyQueue, json: bool) -> Result<String> {
    let workers = match which.message_queue(client).await? {
        Some(queue) => client.queue_workers(Some("message"), &queue.name).await?,
        None => client.queue_workers(Some("lane"), &which.name).await?,
    };
    shown(json, &workers, describe)
}

/// Says on standard error if the queue has a backlog and no worker.
pub(super) async fn note_unattended(client: &Client, kind: &str, queue: &str, json: bool) {
    // The caller may lack the permission.
    if !json && let Ok(workers) = client.queue_workers(Some(kind), queue).await {
        warnings(&workers).for_each(|line| note(&line));
    }
}

fn describe(all: &QueueWorkers) -> String {
    let or_dash = |number: Option<u32>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let mut table = Table::new(["HOST", "PID", "GROUP", "CONCURRENCY", "LAST CONTACT"]);
    for worker in &all.workers {
        table.whole_row([
            match worker.host.as_deref() {
                None => "(other clients)",
                Some("") => "(unknown)",
                Some(host) => host,
            }
            .to_owned(),
            or_dash(worker.pid),
            match worker.consumer_group.as_deref() {
                None | Some(GROUP_DEFAULT) => "-",
                Some(group) => group,
            }
            .to_owned(),
            or_dash(worker.concurrency),
            worker.last_contact_at.clone(),
        ]);
    }
    let mut lines = vec![if all.workers.is_empty() {
        "no live workers".to_owned()
    } else {
        table.to_string().trim_end().to_owned()
    }];
    if all.webhooks > 0 {
        lines.push(format!("{} webhook(s) deliver this queue", all.webhooks));
    }
    if all.truncated {
        lines.push("there may be more workers than are listed".to_owned());
    }
    if !all.missing_nodes.is_empty() {
        lines.push(format!(
            "the workers of node(s) {} are unknown: they are down",
            missing_nodes(all)
        ));
    }
    lines.extend(warnings(all));
    lines.join("\n") + "\n"
}

fn warnings(all: &QueueWorkers) -> impl Iterator<Item = String> {
    all.unattended.iter().map(|unattended| {
        let mut text = format!("a backlog of {} message(s) has no worker", unattended.backlog);
        if let Some(group) = unattended.consumer_group.as_deref() {
            text += &match group {
                GROUP_DEFAULT => " in the default group".to_owned(),
                _ => format!(" in the group {}", masked(group)),
            };
        }
        if !all.missing_nodes.is_empty() {
            text += &format!(", unless one uses node(s) {}", missing_nodes(all));
        }
        text
    })
}

fn missing_nodes(all: &QueueWorkers) -> String {
    let numbers: Vec<_> = all.missing_nodes.iter().map(u16::to_string).collect();
    numbers.join(", ")
}
