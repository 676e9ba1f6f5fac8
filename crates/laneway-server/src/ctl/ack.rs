//! `laneway ctl ack`

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use laneway_client::wire::limits::ITEMS_MAX;
use laneway_client::wire::{AckItem, AckResult, AckStatus, Object};
use laneway_client::{Ack, Client, ClientError};

use super::input::Lines;
use super::queues::{lane_id, reject_message_queue};
use super::retry::{random_id, retrying};
use super::table::masked;
use super::terminal::{Exit, note};
use super::{fail_after_printing, shown};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  laneway ctl ack LANE_ID TRANSACTION --lease LEASE
  laneway ctl ack LANE_ID TRANSACTION --status dlq
  laneway ctl pop orders --json | laneway ctl ack --status dlq --error 'bad address'")]
pub(super) struct AckArgs {
    /// Lane id from `pop`. Without it, the output of `pop --json` is read from standard input.
    #[arg(requires = "transactions")]
    lane_id: Option<String>,
    /// Dedup ids, which `pop` shows as transaction ids. An ack also covers the messages before it in its
    /// lane.
    #[arg(value_name = "TRANSACTION")]
    transactions: Vec<String>,
    /// Lease id from `pop`. If the lane is not leased, --status dlq works on its first unsettled message.
    #[arg(long, requires = "lane_id")]
    lease: Option<String>,
    /// With this queue's name, LANE_ID is the lane's name, as the console shows it.
    #[arg(long, requires = "lane_id")]
    queue: Option<String>,
    /// Consumer group [default: queue mode].
    #[arg(long, requires = "lane_id")]
    group: Option<String>,
    /// completed, failed (uses an attempt), retry (does not) or dlq [default: completed, or failed with
    /// --error].
    #[arg(long, value_parser = |word: &str| AckStatus::known(word).ok_or("expected completed, failed, retry or dlq"))]
    status: Option<AckStatus>,
    /// Why the messages failed.
    #[arg(long)]
    error: Option<String>,
}

impl AckArgs {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let mut lane = self.lane_id.clone();
        if let (Some(queue), Some(name)) = (&self.queue, &self.lane_id) {
            reject_message_queue(client, queue, "queue ack").await?;
            lane = Some(lane_id(client, queue, name).await?);
        }
        let acks = match &lane {
            Some(lane) => self.transactions.iter().map(|id| self.ack(lane, id)).collect(),
            None => self.read_input()?,
        };
        let client = &client.with_request_id(&random_id());
        // Other failures are not retried, so that a wrong address fails at once.
        let results = match client.ack(&acks).await {
            Err(ClientError::Refused(refusal)) if refusal.code == "outcome_unknown" => {
                retrying(|| client.ack(&acks)).await?
            }
            result => result?,
        };
        if acks.len() > 1 && matches!(acks[0].status, AckStatus::Failed | AckStatus::DeadLetter) {
            note("only the first of these messages in each lane fails; those after it are delivered again");
        }
        let report = shown(json, &results, |results| {
            let accepted = results.iter().filter(|result| result.success).count();
            format!("{accepted} of {} acknowledgment(s) accepted\n", results.len())
        })?;
        match first_failure(&results) {
            Some(problem) => fail_after_printing(&report, &problem),
            None => Ok(report),
        }
    }

    /// Reads to the end first: a failure ends its lease, so a batch must be settled in one request.
    fn read_input(&self) -> Result<Vec<Ack>> {
        let (mut lines, mut acks) = (Lines::stdin(), Vec::new());
        while let Some((number, line)) = lines.read()? {
            ensure!(
                acks.len() < ITEMS_MAX,
                "more than {ITEMS_MAX} messages; nothing was acknowledged"
            );
            let Object::<AckItem<'_>>(item) = serde_json::from_str(&line).with_context(|| {
                format!("line {number} is not from `pop --json`; nothing was acknowledged")
            })?;
            ensure!(
                item.status.is_none(),
                "line {number} has a status: use --status instead; nothing was acknowledged"
            );
            acks.push(Ack {
                group: item.consumer_group.as_deref().map(str::to_owned),
                lease_id: item.lease_id.as_deref().map(str::to_owned),
                ..self.ack(&item.partition_id, &item.transaction_id)
            });
        }
        if acks.is_empty() {
            bail!(Exit::Empty);
        }
        Ok(acks)
    }

    fn ack(&self, lane_id: &str, transaction_id: &str) -> Ack {
        let implied = if self.error.is_some() {
            AckStatus::Failed
        } else {
            AckStatus::Completed
        };
        Ack {
            transaction_id: transaction_id.to_owned(),
            lane_id: lane_id.to_owned(),
            group: self.group.clone(),
            lease_id: self.lease.clone(),
            status: self.status.unwrap_or(implied),
            error: self.error.clone(),
        }
    }
}

pub(super) fn first_failure(results: &[AckResult<'_>]) -> Option<String> {
    let failed = results.iter().find(|result| !result.success)?;
    Some(format!(
        "{}: {}",
        masked(&failed.transaction_id),
        failed.error.as_deref().unwrap_or("rejected")
    ))
}
