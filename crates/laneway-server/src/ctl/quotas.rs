//! `laneway ctl quotas`.

use anyhow::Result;
use clap::{Args, Subcommand};
use laneway_client::Client;
use laneway_client::wire::Given;
use laneway_client::wire::quotas::{ProjectQuotas, QuotaPatch, QuotaUsage};

use super::shown;
use super::table::Table;
use crate::config::values::Unit;

#[derive(Debug, Subcommand)]
pub(super) enum QuotasCommand {
    /// Show each project's usage and limits.
    List,
    /// Change limits of a project. The value `default` restores a limit's default.
    Set {
        // The global --project has the id `project`.
        #[arg(id = "name", value_name = "PROJECT")]
        project: String,
        #[command(flatten)]
        limits: Limits,
    },
}

#[derive(Debug, Args)]
#[group(required = true)]
pub(super) struct Limits {
    /// Queues of all kinds.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    queues: Option<Given<u64>>,
    /// Lanes, FIFO groups included.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    lanes: Option<Given<u64>>,
    /// Stored messages, such as 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    stored_bytes: Option<Given<u64>>,
    /// Webhook subscriptions.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    subscriptions: Option<Given<u64>>,
    /// Runs of all schedules, each counted in its busiest minute.
    #[arg(long, value_name = "COUNT", value_parser = count)]
    schedule_runs_per_minute: Option<Given<u64>>,
}

impl QuotasCommand {
    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        match self {
            Self::List => shown(json, &client.quotas().await?, |projects| table(projects)),
            Self::Set { project, limits } => {
                let mut patch = QuotaPatch::default();
                patch.queues = limits.queues.clone().unwrap_or_default();
                patch.lanes = limits.lanes.clone().unwrap_or_default();
                patch.stored_bytes = limits.stored_bytes.clone().unwrap_or_default();
                patch.subscriptions = limits.subscriptions.clone().unwrap_or_default();
                patch.schedule_runs_per_minute = limits.schedule_runs_per_minute.clone().unwrap_or_default();
                let quotas = client.set_quotas(project, &patch).await?;
                shown(json, &quotas, |quotas| table(std::slice::from_ref(quotas)))
            }
        }
    }
}

fn count(text: &str) -> Result<Given<u64>, String> {
    limit(text, |text| {
        text.parse()
            .map_err(|_| "expected a whole number, or default".to_owned())
    })
}

fn size(text: &str) -> Result<Given<u64>, String> {
    limit(text, |text| Unit::Bytes.parse(text))
}

fn limit(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Given<u64>, String> {
    match text.trim() {
        text if text.eq_ignore_ascii_case("default") => Ok(Given::Null),
        text => parse(text).map(Given::Value),
    }
}

fn table(projects: &[ProjectQuotas]) -> String {
    let cell = |quota: QuotaUsage| match quota.limit {
        Some(limit) => format!("{} of {limit}", quota.used),
        None => quota.used.to_string(),
    };
    let mut table = Table::new([
        "PROJECT",
        "QUEUES",
        "LANES",
        "STORED BYTES",
        "SUBSCRIPTIONS",
        "SCHEDULE RUNS/MIN",
    ]);
    for quotas in projects {
        table.whole_row([
            quotas.project.clone(),
            cell(quotas.queues),
            cell(quotas.lanes),
            cell(quotas.stored_bytes),
            cell(quotas.subscriptions),
            cell(quotas.schedule_runs_per_minute),
        ]);
    }
    if projects.iter().all(|quotas| quotas.complete) {
        table.to_string()
    } else {
        format!("{table}some partitions did not respond: their lanes and bytes are missing\n")
    }
}
