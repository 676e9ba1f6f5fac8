//! `laneway ctl dev`

use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Subcommand;
use laneway_client::{Client, ClientError};
use laneway_node::dev::{Outage, Report};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::shown;
use super::table::Table;

/// How long to wait for a node that the fault `kill` has taken down, or for new leaders.
const OUTAGE_WAIT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum DevCommand {
    /// List the faults that happened, or choose those to inject from now on.
    #[command(
        after_help = "Examples:\n  laneway ctl dev faults repeat=1,slow=0.05\n  laneway ctl dev faults none"
    )]
    Faults {
        /// As for `laneway dev --faults`, or none.
        faults: Option<String>,
        /// Decides which requests get a fault [default: the current seed].
        #[arg(long, value_name = "N", requires = "faults")]
        seed: Option<u32>,
    },
    /// Move the broker's clock on for good, and wait until what became due has been released.
    #[command(after_help = "Example:\n  laneway ctl dev advance 1d")]
    Advance {
        /// In seconds, or with a unit (90s, 12h, 30d).
        #[arg(value_name = "DURATION", value_parser = crate::flags::ack_timeout_ms)]
        ms: u64,
    },
    /// Make one node the leader of all partitions and kill it. It stays down until `heal`.
    KillLeader,
    /// Make one node the leader of all partitions and pause its process until `heal`.
    FreezeLeader,
    /// Make one node the leader of all partitions and cut it off from the other nodes until `heal`.
    CutOffLeader,
    /// Bring that node back, and wait until the cluster has recovered.
    Heal,
}

impl DevCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(self, Self::Faults { faults: None, .. })
    }

    /// Only the first advance asks, because that one marks the data directory.
    pub(super) async fn question(&self, client: &Client) -> Option<String> {
        let is_first =
            matches!(self, Self::Advance { .. }) && client.dev_faults().await.ok()?["clockOffsetMs"] == 0;
        let question = "Move the clock for good? Retention deletes what is then too old, and `laneway serve` refuses this data.";
        is_first.then(|| question.to_owned())
    }

    async fn request(&self, client: &Client) -> Result<Value, ClientError> {
        match self {
            Self::Faults { faults: None, .. } => client.dev_faults().await,
            Self::Faults {
                faults: Some(faults),
                seed,
            } => client.set_dev_faults(faults, *seed).await,
            Self::Advance { ms } => client.advance_dev_clock(*ms).await,
            Self::KillLeader => client.begin_dev_outage("kill").await,
            Self::FreezeLeader => client.begin_dev_outage("freeze").await,
            Self::CutOffLeader => client.begin_dev_outage("cut-off").await,
            Self::Heal => client.heal_dev_outage().await,
        }
    }

    pub(super) async fn run(&self, client: &Client, json: bool) -> Result<String> {
        let deadline = Instant::now() + OUTAGE_WAIT;
        let response = loop {
            match self.request(client).await {
                Err(error) if is_outage(&error) && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                response => break response,
            }
        };
        let response = response.map_err(|error| match error {
            ClientError::Refused(refusal) if refusal.status == 404 => {
                anyhow!("only a broker that was started with `laneway dev` has faults and a movable clock")
            }
            error => error.into(),
        })?;
        let text = match self {
            Self::Advance { .. } => {
                let offset = crate::dev::describe_offset(response["clockOffsetMs"].as_u64().unwrap_or(0));
                format!("{offset}, at {}\n", response["now"].as_str().unwrap_or_default())
            }
            Self::Faults { .. } => describe(serde_json::from_value(response.clone())?, !self.changes()),
            Self::KillLeader | Self::FreezeLeader | Self::CutOffLeader => {
                describe_outage(serde_json::from_value(response.clone())?)
            }
            Self::Heal => "all nodes run and are connected\n".to_owned(),
        };
        shown(json, &response, |_| text.clone())
    }
}

/// Only errors after which nothing was done count, because a second advance would move the clock again.
fn is_outage(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. } => true,
        ClientError::Refused(refusal) => {
            refusal.status == 503 && matches!(refusal.code.as_str(), "no_leader" | "retry")
        }
        _ => false,
    }
}

fn describe_outage(Outage { fault, node }: Outage) -> String {
    format!(
        "node {node} has the fault {} until `laneway ctl dev heal`\n",
        fault.name()
    )
}

fn describe(report: Report, with_events: bool) -> String {
    let (faults, seed) = (report.settings.faults, report.settings.seed);
    let mut text = match faults.as_str() {
        "" => format!("faults are off; the seed is {seed}\n"),
        _ => format!("faults are on: --faults {faults} --seed {seed}\n"),
    };
    text.extend(report.settings.outage.map(describe_outage));
    text.extend(report.note.map(|note| note + "\n"));
    text.extend(
        report
            .missed
            .filter(|_| with_events)
            .map(|missed| format!("so far, {missed}\n")),
    );
    if !with_events || report.events.is_empty() {
        return text;
    }
    let (listed, total) = (report.events.len(), report.total);
    let mut table = Table::new(["FAULT", "QUEUE", "MESSAGE", "WHAT HAPPENED"]);
    for event in report.events {
        let message = event.message.unwrap_or_else(|| "-".to_owned());
        table.whole_row([event.fault.name().to_owned(), event.queue, message, event.detail]);
    }
    format!("{text}\n{table}\nthe latest {listed} of {total} fault(s)\n")
}
