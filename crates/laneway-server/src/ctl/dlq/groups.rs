//! `laneway ctl dlq groups`

use std::fmt::Write as _;

use anyhow::Result;
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::inspect::ErrorGroups;

use crate::ctl::shown;
use crate::ctl::table::Table;

#[derive(Debug, Args)]
pub(crate) struct GroupsArgs {
    /// Only this lane queue, dead-letter queue or realm.
    #[arg(long)]
    queue: Option<String>,
    /// Groups to skip. A page has 100.
    #[arg(long, default_value_t = 0)]
    offset: usize,
}

impl GroupsArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let page = client.pattern_groups(self.queue.as_deref(), self.offset).await?;
        shown(json, &page, |page| self.table(page))
    }

    fn table(&self, page: &ErrorGroups) -> String {
        let mut table = Table::new([
            "ERROR GROUP",
            "QUEUE",
            "ORIGIN",
            "COUNT",
            "LAST FAILED AT",
            "ERROR",
        ]);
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
        let (mut text, next) = (table.to_string(), self.offset + page.groups.len());
        if next < page.total {
            let _ = writeln!(text, "there are more: --offset {next}");
        }
        if page.truncated || page.ungrouped > 0 {
            text += "there are more dead letters than one search can group\n";
        }
        text
    }
}
