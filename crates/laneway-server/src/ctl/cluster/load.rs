//! The load in `laneway ctl cluster placement`, and the commands that pin and balance leaders.

use std::fmt::Write as _;

use anyhow::Result;
use clap::Subcommand;
use laneway_client::Client;
use laneway_client::wire::load::{ClusterLoad, LeaderSettings, LeadersRequest, LoadRates};

use super::or_dash;
use crate::ctl::shown;
use crate::ctl::table::{Table, masked};

/// The text shows the busiest partitions, and `--json` all.
const PARTITIONS_MAX: usize = 10;

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum Command {
    /// Undo `transfer-leader --pin`, so that the cluster chooses the leader again.
    Unpin {
        /// Only this partition: a number or `catalog` [default: all].
        #[arg(long, value_name = "P")]
        partition: Option<String>,
    },
    /// Set when leaders move off a busy node, or turn that off.
    Balance {
        /// Only above this many commands per second on the node; 0 = never, which also undoes earlier moves.
        #[arg(long, value_name = "N")]
        above: u32,
    },
}

pub(super) async fn run(client: &Client, command: &Command, json: bool) -> Result<String> {
    let (action, partition, balance_above) = match command {
        Command::Unpin { partition } => ("unpin", partition.clone(), None),
        Command::Balance { above } => ("balance", None, Some(*above)),
    };
    let request = LeadersRequest {
        action: action.to_owned(),
        node: None,
        partition,
        balance_above,
    };
    shown(json, &client.change_leaders(&request).await?, settings)
}

pub(super) async fn pin(client: &Client, partition: Option<String>, to: u16, json: bool) -> Result<String> {
    let request = LeadersRequest {
        action: "pin".to_owned(),
        node: Some(to),
        partition,
        balance_above: None,
    };
    shown(json, &client.change_leaders(&request).await?, settings)
}

fn settings(leaders: &LeaderSettings) -> String {
    let balancing = match leaders.balance_above {
        0 => "off".to_owned(),
        commands => format!("above {commands} commands/s on a node"),
    };
    let pins = leaders
        .pins
        .iter()
        .map(|pin| format!("{} to node {}", pin.partition, pin.node));
    let pins = pins.reduce(|all, pin| all + ", " + &pin);
    let pins = masked(pins.as_deref().unwrap_or("none"));
    format!("balancing by load: {balancing}\npinned partitions: {pins}\n")
}

pub(super) fn report(load: &ClusterLoad) -> String {
    let row = |partition: &str, rates: &LoadRates| {
        [
            rates.node.to_string(),
            partition.to_owned(),
            format!("{:.1}", rates.commands_per_second),
            format!("{:.1}", rates.bytes_per_second / 1024.0),
            format!("{:.0}%", rates.busy * 100.0),
        ]
    };
    let mut rates = Table::new(["LEADER", "PARTITION", "COMMANDS/S", "KIB/S", "BUSY"]);
    let mut spots = Table::new(["PARTITION", "HOTTEST QUEUE", "LANE", "MESSAGES/S"]);
    for node in &load.nodes {
        rates.row(row("all", node));
    }
    let busiest = load.partitions.iter().take(PARTITIONS_MAX);
    let mut busiest = busiest.filter(|one| one.leader.commands_per_second > 0.0);
    for one in busiest.clone() {
        rates.row(row(&one.partition, &one.leader));
        for spot in &one.hottest {
            let lane = or_dash(spot.lane.as_ref());
            let messages = format!("{:.1}", spot.messages_per_second);
            spots.row([one.partition.clone(), spot.queue.clone(), lane, messages]);
        }
    }
    let mut text = format!("{rates}\n");
    if busiest.any(|one| !one.hottest.is_empty()) {
        let _ = writeln!(text, "{spots}");
    }
    text + &settings(&load.leaders)
}
