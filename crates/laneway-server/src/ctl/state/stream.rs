//! `laneway ctl stream`

use anyhow::{Result, bail, ensure};
use clap::Subcommand;
use laneway_client::Client;
use laneway_client::wire::state::StreamQuery;
use serde_json::json;

use super::{DryRun, Paging, fields, more, show_page, table};
use crate::ctl::shown;

const PAGE_MAX: u32 = 1_000;

#[derive(Debug, Subcommand)]
pub(crate) enum StreamCommand {
    /// List the stream queries.
    List(Paging),
    /// Show a query, and the lanes on which it has state.
    Get {
        name: String,
        #[command(flatten)]
        paging: Paging,
    },
    /// Delete a query with its state. Its queues and consumer group stay.
    Delete {
        name: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

impl StreamCommand {
    pub(crate) fn changes(&self) -> bool {
        matches!(self, Self::Delete { .. })
    }

    pub(crate) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        match self {
            Self::List(Paging { after, limit }) => {
                let page = client.streams(after.as_deref(), *limit).await?;
                show_page(json, &page, ["QUERY", "SOURCE", "SINK"], |query| {
                    let sink = query.sink_queue.clone().unwrap_or_default();
                    [query.name.clone(), query.source_queue.clone(), sink]
                })
            }
            Self::Get { name, paging } => {
                let query = find(client, name).await?;
                let lanes = client
                    .stream_lanes(&query.query_id, paging.after.as_deref(), paging.limit)
                    .await?;
                let report = json!({"query": query, "lanes": lanes.partitions, "nextAfter": lanes.next});
                let about = fields([
                    ("id", &query.query_id),
                    ("source", &query.source_queue),
                    ("sink", query.sink_queue.as_deref().unwrap_or_default()),
                    ("config hash", &query.config_hash),
                ]);
                let rows = table(&lanes.partitions, ["LANE", "LANE ID", "UPDATED"], |lane| {
                    [&lane.partition, &lane.partition_id, &lane.updated_at].map(String::clone)
                });
                shown(json, &report, |_| {
                    format!("{about}\n{rows}{}", more(lanes.next.as_deref()))
                })
            }
            Self::Delete { name, dry_run } => {
                let lanes = client
                    .stream_lanes(&find(client, name).await?.query_id, None, PAGE_MAX)
                    .await?;
                let (count, over) = (lanes.partitions.len(), lanes.next.map_or("", |_| "at least "));
                let action = format!("delete query {name:?} with its state on {over}{count} lane(s)");
                if let Some(output) = dry_run.stops(&action, json, yes)? {
                    return Ok(output);
                }
                let result = client.delete_stream(name).await?;
                ensure!(result.deleted, "there is no query {name:?}");
                shown(json, &result, |_| format!("deleted query {name:?}\n"))
            }
        }
    }
}

async fn find(client: &Client, name: &str) -> Result<StreamQuery> {
    let mut after = None;
    loop {
        let page = client.streams(after.as_deref(), PAGE_MAX).await?;
        match (
            page.rows.into_iter().find(|query| query.name == name),
            page.next_after,
        ) {
            (Some(query), _) => return Ok(query),
            (None, None) => bail!("there is no query {name:?}: see laneway ctl stream list"),
            (None, next) => after = next,
        }
    }
}
