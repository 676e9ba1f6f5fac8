//! Finds queues without the user having to know their kind.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use laneway_client::wire::QueueList;
use laneway_client::wire::queues::{QueueCounts, QueueInfo, QueueType};
use laneway_client::{Client, ClientError, LaneQuery};
use laneway_node::messages::DEFAULT_PROJECT;
use serde::Serialize;

use super::lanes;
use crate::ctl::table::Table;
use crate::ctl::{access, shown};

const LANES_PER_PAGE: u32 = 1_000;

/// The broker lists no lanes beyond these.
const LANES_SEARCHED_MAX: u32 = 10_000;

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
    pub(super) kind: Option<Kind>,
}

impl AnyQueue {
    /// The message queue that is meant, or `None` if the name is to be taken as a lane queue's.
    pub(super) async fn message_queue(&self, client: &Client) -> Result<Option<QueueInfo>> {
        let handle = client.message_queue(&self.name);
        match self.kind {
            Some(Kind::Lane) => Ok(None),
            Some(Kind::Message) => Ok(Some(handle.describe().await?)),
            None => {
                let queue = match handle.describe().await {
                    // Guessing could purge or delete the queue of the other kind.
                    Err(ClientError::Refused(refusal)) if refusal.status == 403 => {
                        bail!(
                            "cannot look up the queue's kind ({refusal}); for a lane queue, add --kind lane"
                        )
                    }
                    found => if_visible(found)?,
                };
                if queue.is_some() && if_visible(client.lane_queue_page(&self.name, 0, None).await)?.is_some()
                {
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

/// Stops a lane queue command that names a message queue, and names the command to use `instead`.
pub(crate) async fn reject_message_queue(client: &Client, name: &str, instead: &str) -> Result<()> {
    if only_message_queue(client, name).await?.is_some() {
        bail!("{name:?} is a message queue: use laneway ctl {instead}");
    }
    Ok(())
}

/// Stops a message queue command that names a lane queue, and says what to do.
pub(super) async fn reject_lane_queue(client: &Client, name: &str, advice: &str) -> Result<()> {
    // The lane queue is looked up first, because reading a message queue also counts its messages.
    if client.lane_controls(name).await.is_ok()
        && let Err(ClientError::Refused(refusal)) = client.message_queue(name).describe().await
        && matches!(refusal.status, 400 | 404)
    {
        bail!("{name:?} is a lane queue: {advice}");
    }
    Ok(())
}

/// Stops a listing of lanes that would be empty because the name is mistyped, or is that of a standard queue.
pub(crate) async fn require_lanes(client: &Client, name: &str) -> Result<()> {
    let is_missing =
        |error: &ClientError| matches!(error, ClientError::Refused(refusal) if refusal.status == 404);
    if !client
        .lane_controls(name)
        .await
        .is_err_and(|error| is_missing(&error))
    {
        return Ok(());
    }
    match client.message_queue(name).describe().await {
        Ok(queue) if queue.kind == QueueType::Standard => bail!(
            "{name:?} is a standard queue, which has no lanes: see its messages with laneway ctl queue peek, and act on one with laneway ctl message"
        ),
        Err(error) if is_missing(&error) => bail!("there is no queue {name:?}: see laneway ctl queue list"),
        _ => Ok(()),
    }
}

/// The message queue of this name, unless a lane queue has the name too or the caller cannot tell.
pub(crate) async fn only_message_queue(client: &Client, name: &str) -> Result<Option<QueueInfo>> {
    let is_missing = match client.lane_controls(name).await {
        // Other projects have no lane queues.
        Err(ClientError::Refused(refusal)) if refusal.status == 403 => {
            client.me().await.is_ok_and(|me| me.project != DEFAULT_PROJECT)
        }
        Err(ClientError::Refused(refusal)) => refusal.status == 404,
        // Only the push route can name such a queue.
        Ok(_) | Err(ClientError::DotName { .. }) => false,
        Err(error) => return Err(error.into()),
    };
    if !is_missing {
        return Ok(None);
    }
    Ok(client.message_queue(name).describe().await.ok())
}

/// The id of the lane that the console and `queue lanes` show by its name.
pub(crate) async fn lane_id(client: &Client, queue: &str, lane: &str) -> Result<String> {
    let mut query = LaneQuery {
        search: Some(lane.to_owned()),
        limit: Some(LANES_PER_PAGE),
        ..LaneQuery::default()
    };
    while query.skip < LANES_SEARCHED_MAX {
        let page = client.lanes(queue, &query).await?;
        if let Some(found) = page.lanes.into_iter().find(|row| row.partition == lane) {
            return Ok(found.partition_id);
        }
        query.skip += LANES_PER_PAGE;
        if u64::from(query.skip) >= page.total {
            bail!("{queue:?} has no lane {lane:?}: see laneway ctl queue lanes");
        }
    }
    bail!("more than {LANES_SEARCHED_MAX} lanes have {lane:?} in their names: give the lane's id instead")
}

/// `None` if the name is invalid for that kind of queue, not found, or outside the caller's project.
pub(super) fn if_visible<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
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
    message_queues: Vec<QueueInfo>,
}

pub(super) async fn list(client: &Client, json: bool) -> Result<String> {
    shown(json, &all_queues(client).await?, tables)
}

/// Lists the queues of each project that the caller sees.
pub(super) async fn list_projects(client: &Client, json: bool) -> Result<String> {
    let mut projects = BTreeMap::new();
    for quotas in client.quotas().await? {
        let queues = all_queues(&access::in_project(client, &quotas.project).await?).await?;
        projects.insert(quotas.project, queues);
    }
    shown(json, &projects, |projects| {
        let sections = projects
            .iter()
            .map(|(name, all)| format!("project {name}\n{}", tables(all)));
        sections.collect::<Vec<_>>().join("\n")
    })
}

async fn all_queues(client: &Client) -> Result<AllQueues> {
    let lane_queues = if_visible(client.queues().await)?;
    let message_queues = match client.describe_message_queues().await {
        // A key may be allowed to list only lane queues.
        result if lane_queues.is_some() => if_visible(result)?.unwrap_or_default(),
        result => result?,
    };
    Ok(AllQueues {
        lane_queues,
        message_queues,
    })
}

fn tables(all: &AllQueues) -> String {
    match &all.lane_queues {
        Some(list) if all.message_queues.is_empty() => lanes::table(list),
        Some(list) if !list.queues.is_empty() => {
            format!("{}\n{}", lanes::table(list), table(&all.message_queues))
        }
        _ => table(&all.message_queues),
    }
}

pub(super) fn table(queues: &[QueueInfo]) -> String {
    let mut table = Table::new([
        "MESSAGE QUEUE",
        "TYPE",
        "READY",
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
