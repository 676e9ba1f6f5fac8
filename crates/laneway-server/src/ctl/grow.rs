//! `laneway ctl cluster grow`

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use laneway_client::Client;
use laneway_client::wire::growth::{GrowRequest, GrowthResponse, SplitState};

use super::shown;
use super::table::{Table, masked};

const POLL: Duration = Duration::from_millis(200);
/// How long the node may fail to report progress, as during its restart.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct GrowArgs {
    /// The new count. The initial count times a power of two gives partitions of equal size.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    partitions: u16,
    /// Check and show the splits, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Return once the growth has started.
    #[arg(long)]
    no_wait: bool,
}

impl GrowArgs {
    /// `None` if the command starts no further split. Fails if the growth would be rejected.
    pub(super) async fn question(&self, client: &Client) -> Result<Option<String>> {
        if self.dry_run || self.partitions <= client.growth().await?.target {
            return Ok(None);
        }
        let request = GrowRequest {
            partitions: self.partitions,
            dry_run: true,
        };
        let plan = client.grow(request).await?;
        Ok(Some(format!(
            "Grow from {} to {} partitions? Partitions cannot be merged again.",
            plan.partitions, plan.target
        )))
    }
}

pub(super) async fn run(client: &Client, args: &GrowArgs, json: bool) -> Result<String> {
    let mut growth = client
        .grow(GrowRequest {
            partitions: args.partitions,
            dry_run: args.dry_run,
        })
        .await?;
    let (mut printed, mut last_response) = (String::new(), Instant::now());
    while growth.running && !args.no_wait {
        if progress(&growth) != printed {
            printed = progress(&growth);
            // A closed standard error must not end the wait.
            let _ = write!(io::stderr(), "{printed}");
        }
        tokio::time::sleep(POLL).await;
        match client.growth().await {
            Ok(newer) => (growth, last_response) = (newer, Instant::now()),
            Err(_) if last_response.elapsed() < OUTAGE_MAX => {}
            Err(error) => return Err(error).context("the growth continues, but its progress cannot be read"),
        }
    }
    ensure!(
        growth.target >= args.partitions,
        "the growth was cancelled, and the cluster has {} partitions",
        growth.partitions
    );
    shown(json, &growth, |growth| {
        if args.dry_run && growth.partitions < growth.target {
            plan(growth)
        } else {
            progress(growth)
        }
    })
}

fn progress(growth: &GrowthResponse) -> String {
    let GrowthResponse {
        partitions, target, ..
    } = growth;
    let current = growth
        .splits
        .iter()
        .find(|split| split.state == SplitState::Running);
    match (current, &growth.waiting_for) {
        (None, _) => format!("the cluster has {partitions} partitions\n"),
        (Some(_), Some(reason)) => format!(
            "{partitions} of {target} partitions, waiting: {}\n",
            masked(reason)
        ),
        (Some(split), None) => format!(
            "{partitions} of {target} partitions, splitting partition {}\n",
            split.parent
        ),
    }
}

fn plan(growth: &GrowthResponse) -> String {
    let mut table = Table::new(["PARTITION", "NEW PARTITION", "SLOTS MOVED"]);
    for split in growth
        .splits
        .iter()
        .filter(|split| split.state != SplitState::Done)
    {
        table.row([
            split.parent.to_string(),
            split.child.to_string(),
            split.slots.to_string(),
        ]);
    }
    format!(
        "{table}dry run: would grow from {} to {} partitions\n",
        growth.partitions, growth.target
    )
}
