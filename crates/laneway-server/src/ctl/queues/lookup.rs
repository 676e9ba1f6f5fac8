//! Finds queues without the user having to know their kind.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use laneway_client::wire::QueueList;
use laneway_client::wire::queues::{Queue, QueueCounts};
use laneway_client::{Client, ClientError};
use serde::Serialize;

use super::lanes;
use crate::ctl::shown;
use crate::ctl::table::Table;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Kind {
    Lane,
    Message,
}

#[derive(Debug, Args)]
pub(crate) struct AnyQueue {
    /// Queue name, or the id of a message queue.
    pub(super) name: String,
    /// Needed only if queues of both kinds have this name.
    #[arg(long, ignore_case = true)]
    kind: Option<Kind>,
}

impl AnyQueue {
    /// The message queue that is meant, or `None` if the name is to be taken as a lane queue's.
    pub(super) async fn message_queue(&self, client: &Client) -> Result<Option<Queue>> {
        let handle = client.message_queue(&self.name);
        match self.kind {
            Some(Kind::Lane) => Ok(None),
            Some(Kind::Message) => Ok(Some(handle.get().await?)),
            None => {
                let queue = match handle.get().await {
                    // Guessing could purge or delete the queue of the other kind.
                    Err(ClientError::Refused(refusal)) if refusal.status == 403 => {
                        bail!(
                            "cannot look up the queue's kind ({refusal}); for a lane queue, add --kind lane"
                        )
                    }
                    found => if_visible(found)?,
                };
                if queue.is_some() && if_visible(client.queue(&self.name).await)?.is_some() {
                    bail!(
                        "queues of both kinds are named {:?}: add --kind lane or --kind message",
                        self.name
                    );
                }
                Ok(queue)
            }
        }
    }
}

/// Stops a lane queue command from silently creating a twin of a message queue.
pub(crate) async fn reject_message_queue(client: &Client, name: &str, instead: &str) -> Result<()> {
    let is_missing = match client.controls(name).await {
        Err(ClientError::Refused(refusal)) => refusal.status == 404,
        // Only the push route can name such a queue.
        Ok(_) | Err(ClientError::DotName { .. }) => false,
        Err(error) => return Err(error.into()),
    };
    if is_missing && client.message_queue(name).get().await.is_ok() {
        bail!("{name:?} is a message queue: use laneway ctl queue {instead}");
    }
    Ok(())
}

/// `None` if the name is invalid for that kind of queue, not found, or outside the caller's project.
fn if_visible<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Refused(refusal)) if matches!(refusal.status, 400 | 403 | 404) => Ok(None),
        result => result.map(Some),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AllQueues {
    #[serde(flatten)]
    lane_queues: Option<QueueList<'static>>,
    message_queues: Vec<Queue>,
}

pub(super) async fn list(client: &Client, json: bool) -> Result<String> {
    let lane_queues = if_visible(client.queues().await)?;
    let message_queues = match client.message_queues().await {
        // A broker of version 0.1 has only lane queues.
        result if lane_queues.is_some() => if_visible(result)?.unwrap_or_default(),
        result => result?,
    };
    let all = AllQueues {
        lane_queues,
        message_queues,
    };
    shown(json, &all, |all| match &all.lane_queues {
        Some(list) if all.message_queues.is_empty() => lanes::table(list),
        Some(list) if !list.queues.is_empty() => {
            format!("{}\n{}", lanes::table(list), table(&all.message_queues))
        }
        _ => table(&all.message_queues),
    })
}

pub(super) fn table(queues: &[Queue]) -> String {
    let mut table = Table::new([
        "MESSAGE QUEUE",
        "TYPE",
        "VISIBLE",
        "IN FLIGHT",
        "DELAYED",
        "DEAD",
        "OLDEST (S)",
    ]);
    for queue in queues {
        let count = |field: fn(&QueueCounts) -> u64| {
            queue
                .approximate
                .as_ref()
                .map_or_else(|| "?".to_owned(), |counts| field(counts).to_string())
        };
        table.whole_row([
            queue.name.clone(),
            format!(
                "{}{}",
                queue.kind.as_str(),
                if queue.paused { ", paused" } else { "" }
            ),
            count(|counts| counts.visible),
            count(|counts| counts.in_flight),
            count(|counts| counts.delayed),
            count(|counts| counts.dead_lettered),
            count(|counts| counts.oldest_visible_age_ms / 1000),
        ]);
    }
    table.to_string()
}
