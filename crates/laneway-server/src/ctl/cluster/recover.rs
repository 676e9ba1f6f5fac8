//! `laneway ctl cluster recover`

use std::fmt::Write as _;

use anyhow::Result;
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::recovery::{RecoverRequest, RecoverResponse, RecoverySource};

use super::{ANSWER_WAIT, number};
use crate::ctl::table::{Table, masked};
use crate::ctl::{shown, terminal};

#[derive(Debug, Args)]
pub(in crate::ctl) struct RecoverArgs {
    /// The nodes that are lost for good: every member that does not respond. Leave out one that already runs
    /// again empty.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = number())]
    lost: Vec<u16>,
    /// Report what may be lost, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

impl RecoverArgs {
    pub(super) async fn run(&self, client: &Client, json: bool, yes: bool) -> Result<String> {
        let client = client.clone().with_answer_wait(ANSWER_WAIT);
        let dry_run = RecoverRequest::dry_run(self.lost.clone());
        let planned = client.recover_cluster(&dry_run).await?;
        if self.dry_run || planned.groups.is_empty() {
            return shown(json, &planned, report);
        }
        if !yes {
            report(&planned).lines().for_each(terminal::note);
            terminal::confirm("Accept this loss? The lost nodes' data can never rejoin.")?;
        }
        let request = RecoverRequest::accepting_data_loss(self.lost.clone());
        let done = client.recover_cluster(&request).await?;
        shown(json, &done, |done| {
            // The operator has seen the report, unless it has changed since.
            let is_known = !yes && report(done) == report(&planned);
            let details = if is_known {
                String::new()
            } else {
                report(done) + "\n"
            };
            details
                + "Recovered. Replicas are now rebuilt: see laneway ctl cluster placement. Start empty nodes in place of the lost ones.\n"
        })
    }
}

fn report(recovery: &RecoverResponse) -> String {
    let (lost, healthy) = (recovery.groups.len(), recovery.healthy_groups);
    if lost == 0 {
        return "No partition has lost its quorum, so there is nothing to recover.\n".to_owned();
    }
    let mut table = Table::new(["PARTITION", "FROM", "ON NODE", "LAST WRITE", "OPEN TRANSACTIONS"]);
    for group in &recovery.groups {
        let source = match group.source {
            RecoverySource::Empty => "nothing: all its messages are lost",
            RecoverySource::Parent => "its parent, before the split",
            _ => "a surviving replica",
        };
        table.whole_row([
            group.partition.clone(),
            source.to_owned(),
            group.node.to_string(),
            group.last_write.clone().unwrap_or_else(|| "none".to_owned()),
            group.open_transactions.to_string(),
        ]);
    }
    let mut text = format!(
        "{lost} of {} groups lost their quorum.\n\n{table}\nWhat may be lost:\n",
        lost + healthy
    );
    text.push_str(
        "- writes after these times, even acknowledged ones; settled messages may be delivered again\n",
    );
    text.push_str("- these partitions' parts of recent transactions and redrives\n");
    if recovery.groups.iter().any(|group| group.partition == "catalog") {
        text.push_str("- recent changes to queues and API keys, including revocations\n");
    }
    if !recovery.lost_queues.is_empty() {
        let queues = masked(&recovery.lost_queues.join(", "));
        let _ = writeln!(
            text,
            "- the queues that the surviving catalog lacks, with all their messages: {queues}"
        );
    }
    text
}
