//! `laneway ctl queue lanes`

use anyhow::Result;
use clap::Args;
use laneway_client::wire::controls::{LanePage, LaneReport};
use laneway_client::{Client, LaneQuery};

use crate::ctl::shown;
use crate::ctl::table::{Table, masked};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  laneway ctl queue lanes orders --state stuck")]
pub(crate) struct LanesArgs {
    /// Queue name.
    pub(super) queue: String,
    /// stuck, idle, ready, leased (in flight), backoff, delayed, paused or exhausted.
    #[arg(long)]
    state: Option<String>,
    /// Only this consumer group.
    #[arg(long)]
    group: Option<String>,
    /// Only lanes whose name contains this text.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Maximum number of rows.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Rows to skip.
    #[arg(long, default_value_t = 0)]
    offset: u32,
}

impl LanesArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let query = LaneQuery {
            search: self.search.clone(),
            group: self.group.clone(),
            state: self.state.clone(),
            limit: Some(self.limit),
            skip: self.offset,
        };
        shown(json, &client.lanes(&self.queue, &query).await?, |page| {
            self.describe(page)
        })
    }

    fn describe(&self, page: &LanePage) -> String {
        let mut table = Table::new(["LANE", "GROUP", "STATE", "LAG", "RETRIES", "ATTEMPTS", "UNTIL"]);
        for lane in &page.lanes {
            let until = lane
                .lease
                .as_ref()
                .map_or(&lane.available_at, |lease| &lease.expires_at);
            table.row([
                lane.partition.clone(),
                lane.consumer_group.clone().unwrap_or_default(),
                lane.state.clone(),
                lane.lag.to_string(),
                format!("{}/{}", lane.retry_count, lane.retry_limit),
                lane.deliveries.to_string(),
                until.clone().unwrap_or_default(),
            ]);
        }
        let mut text = table.to_string();
        let next = u64::from(self.offset) + u64::from(self.limit);
        if next < page.total {
            text += &format!("there are more: --offset {next}\n");
        }
        text.extend(page.lanes.iter().filter(|lane| lane.stuck).map(explain));
        text
    }
}

fn explain(lane: &LaneReport) -> String {
    let mut text = format!("\n{} is stuck\n", masked(&lane.partition));
    for (name, value) in [
        ("group", lane.consumer_group.as_ref()),
        ("lane id", Some(&lane.partition_id)),
        (
            "transaction",
            lane.message.as_ref().map(|message| &message.transaction_id),
        ),
        ("lease", lane.lease.as_ref().map(|lease| &lease.lease_id)),
        ("error", lane.last_error.as_ref()),
    ] {
        text += &format!("  {name:13}{}\n", masked(value.map_or("none", String::as_str)));
    }
    text
}
