//! `laneway ctl message show`: what has happened to a message.

use anyhow::Result;
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::lookup::{FoundMessage, MessageProgress};
use laneway_client::wire::queues::WaitingFor;

use crate::ctl::facts::{add_facts, add_failures};
use crate::ctl::lane::KindArg;
use crate::ctl::shown;

#[derive(Debug, Args)]
pub(in crate::ctl) struct ShowArgs {
    /// The id that the send or push returned.
    id: String,
    /// Search only this queue and its dead-letter queue.
    #[arg(long)]
    queue: Option<String>,
    #[command(flatten)]
    kind: KindArg,
}

impl ShowArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let (queue, kind) = (self.queue.as_deref(), self.kind.kind.as_deref());
        shown(json, &client.find_message(&self.id, queue, kind).await?, describe)
    }
}

fn describe(found: &FoundMessage) -> String {
    let mut text = String::new();
    let priority = (found.priority > 0).then(|| found.priority.to_string());
    add_facts(
        &mut text,
        &[
            ("id", Some(&found.message_id)),
            ("queue", Some(&format!("{} ({} queue)", found.queue, found.kind))),
            ("failed in", found.source_queue.as_ref()),
            ("lane", found.lane.as_ref()),
            ("sent", Some(&found.sent_at)),
            ("priority", priority.as_ref()),
            ("job", found.job_id.as_ref()),
            ("job name", found.job_name.as_ref()),
            ("unique key", found.unique_key.as_ref()),
            ("expires", found.expires_at.as_ref()),
            (
                "body",
                Some(&found.body.as_deref().unwrap_or("(deleted)").to_owned()),
            ),
        ],
    );
    for progress in &found.progress {
        text.push('\n');
        add_progress(&mut text, progress);
    }
    text
}

fn add_progress(text: &mut String, progress: &MessageProgress) {
    let waits_for = match progress.waiting_for {
        _ if progress.group_paused => Some("the end of its group's pause"),
        Some(WaitingFor::Group) => Some("earlier messages of its lane"),
        Some(reason) => Some(reason.as_str()),
        None => (progress.state == "waiting").then_some("a worker"),
    };
    // The field keeps its old word, which for a job means that it is not yet due.
    let state = progress.state.replace("waiting", "ready");
    let attempts = (progress.attempts > 0).then(|| progress.attempts.to_string());
    add_facts(
        text,
        &[
            ("group", progress.consumer_group.as_ref()),
            ("state", Some(&state)),
            ("waits for", waits_for.map(str::to_owned).as_ref()),
            ("due", progress.available_at.as_ref()),
            ("lease ends", progress.lease_expires_at.as_ref()),
            ("attempts", attempts.as_ref()),
            ("last error", progress.error.as_ref()),
            ("dead letter", progress.dead_letter_id.as_ref()),
        ],
    );
    add_failures(text, &progress.failures);
}
