//! Commands on many lanes: listing stuck ones, grouping parked ones, and resuming those that match.

use anyhow::Result;
use clap::Args;
use laneway_client::{Client, StuckQuery};

use super::KindArg;
use crate::ctl::table::Table;
use crate::ctl::{shown, terminal};

#[derive(Debug, Args)]
pub(crate) struct Filter {
    /// Queue name.
    pub(super) queue: Option<String>,
    #[command(flatten)]
    pub(super) kind: KindArg,
    /// Only lanes whose error or name contains this text.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only this error group, as laneway ctl lane parked shows it.
    #[arg(long, value_name = "ID")]
    error_group: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Paging {
    /// Maximum number of rows.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Rows to skip.
    #[arg(long, default_value_t = 0)]
    offset: u32,
}

impl Filter {
    fn query(&self, paging: Option<&Paging>) -> StuckQuery {
        let mut query = StuckQuery::default();
        (query.queue, query.kind) = (self.queue.clone(), self.kind.kind.clone());
        (query.search, query.error_group) = (self.search.clone(), self.error_group.clone());
        (query.limit, query.skip) = paging.map(|paging| (paging.limit, paging.offset)).unzip();
        query
    }
}

impl Paging {
    fn footer(&self, total: u64) -> String {
        let next = u64::from(self.offset) + u64::from(self.limit);
        if next < total {
            format!("there are {total} rows: --offset {next}\n")
        } else {
            String::new()
        }
    }
}

pub(super) async fn stuck(
    client: &Client,
    filter: &Filter,
    state: Option<String>,
    paging: &Paging,
    json: bool,
) -> Result<String> {
    let mut query = filter.query(Some(paging));
    query.state = state;
    shown(json, &client.stuck_lanes(&query).await?, |page| {
        let mut table = Table::new([
            "QUEUE", "LANE", "GROUP", "STATE", "OFFSET", "MESSAGE", "BACKLOG", "ATTEMPTS", "UNTIL", "ERROR",
        ]);
        for lane in &page.lanes {
            let until = lane.lease_expires_at.as_ref().or(lane.available_at.as_ref());
            table.row([
                lane.queue.clone(),
                lane.lane.clone().unwrap_or_default(),
                lane.consumer_group.clone().unwrap_or_default(),
                lane.state.clone(),
                lane.offset.to_string(),
                lane.message_id.clone().unwrap_or_default(),
                lane.backlog.to_string(),
                lane.attempts.to_string(),
                until.cloned().unwrap_or_default(),
                lane.error.clone().unwrap_or_default(),
            ]);
        }
        table.to_string() + &paging.footer(page.total)
    })
}

pub(super) async fn parked(
    client: &Client,
    filter: &Filter,
    by_pattern: bool,
    paging: &Paging,
    json: bool,
) -> Result<String> {
    let query = filter.query(Some(paging));
    let page = if by_pattern {
        client.parked_pattern_groups(&query).await?
    } else {
        client.parked_groups(&query).await?
    };
    shown(json, &page, |page| {
        let mut table = Table::new(["ERROR GROUP", "QUEUE", "ORIGIN", "LANES", "LAST PARKED", "ERROR"]);
        for group in &page.groups {
            table.row([
                group.id.clone(),
                group.queue.clone(),
                group.origin.clone(),
                group.count.to_string(),
                group.last_failed_at.clone(),
                group.error.clone(),
            ]);
        }
        table.to_string() + &paging.footer(page.total as u64)
    })
}

pub(super) async fn resume_all(
    client: &Client,
    filter: &Filter,
    dry_run: bool,
    json: bool,
    yes: bool,
) -> Result<String> {
    let mut query = filter.query(None);
    if !yes && !dry_run && terminal::is_interactive() {
        let seen = client.parked_groups(&query).await?;
        if seen.parked_lanes > 0 {
            terminal::confirm(&format!("Resume {} parked lane(s)?", seen.parked_lanes))?;
        }
        query.until = seen.last_failed_at;
    }
    shown(json, &client.resume_parked(&query, dry_run).await?, |result| {
        let verb = if dry_run { "would resume" } else { "resumed" };
        format!("{verb} {} lane(s)\n", result.resumed)
    })
}
