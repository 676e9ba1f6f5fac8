//! The `laneway ctl cluster` commands that show and change replica placement.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytesize::ByteSize;
use clap::{ArgGroup, Args, Subcommand};
use laneway_client::wire::load::ClusterLoad;
use laneway_client::wire::placement::{PlacementRequest, PlacementResponse};
use laneway_client::{Client, ClientError};

use super::{CHANGE_WAIT, load, number, or_dash};
use crate::ctl::shown;
use crate::ctl::table::{Table, masked};
use crate::flags;

const POLL: Duration = Duration::from_millis(300);

const LOAD_WAIT: Duration = Duration::from_secs(2);

/// A change is retried for this long, which covers an election.
const RETRY_WAIT: Duration = Duration::from_secs(5);

/// A change that has been missing from the layout for this long was cancelled. Behind a load balancer, the
/// next node may be slow to learn of it.
const MISSING_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(in crate::ctl) enum Command {
    /// Show the replication settings, each node's replicas and load, the hottest lanes, and the moves.
    Placement,
    /// Put a new machine in the place of a stopped node, under the same number.
    ReplaceNode {
        #[command(flatten)]
        target: Target,
        /// The new machine's peer address.
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
    },
    /// Move leadership off a node and keep it off, until `undrain`. The node keeps its replicas.
    Drain(Target),
    /// Let a drained node lead again.
    Undrain(Target),
    /// Change the replication settings.
    #[command(group = ArgGroup::new("settings").required(true).multiple(true))]
    Configure {
        /// Replicas of each partition.
        #[arg(long, value_name = "N", group = "settings")]
        replicas: Option<u16>,
        /// Rebuild a node's replicas elsewhere once it has been down this long; 0 = never.
        #[arg(long, value_name = "DURATION", group = "settings", value_parser = flags::seconds)]
        rebuild_after: Option<u32>,
        /// Bytes per second at which each node receives snapshots, such as 64MiB; 0 = no limit.
        #[arg(long, value_name = "SIZE", group = "settings", value_parser = |text: &str| flags::bytes(text.trim_end_matches("/s")))]
        move_rate: Option<u32>,
        #[command(flatten)]
        mode: Mode,
    },
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct Target {
    /// Node number.
    #[arg(value_name = "NODE", value_parser = number())]
    node: u16,
    #[command(flatten)]
    mode: Mode,
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct Mode {
    /// Check the change and show its moves, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Return once the change is accepted. It continues in the background.
    #[arg(long)]
    no_wait: bool,
}

pub(super) fn request(action: &str, node: u16, peer: Option<&String>) -> PlacementRequest {
    PlacementRequest {
        action: action.to_owned(),
        node: Some(node),
        peer: peer.cloned(),
        ..PlacementRequest::default()
    }
}

pub(super) async fn run(client: &Client, command: &Command, json: bool) -> Result<String> {
    let (mode, request) = match command {
        Command::Placement => return show(client, json).await,
        Command::ReplaceNode { target, peer } => {
            (&target.mode, request("replace-node", target.node, Some(peer)))
        }
        Command::Drain(target) => (&target.mode, request("drain", target.node, None)),
        Command::Undrain(target) => (&target.mode, request("undrain", target.node, None)),
        Command::Configure {
            replicas,
            rebuild_after,
            move_rate,
            mode,
        } => (
            mode,
            PlacementRequest {
                action: "configure".to_owned(),
                replicas: *replicas,
                rebuild_after_seconds: *rebuild_after,
                move_bytes_per_second: move_rate.map(u64::from),
                ..PlacementRequest::default()
            },
        ),
    };
    mode.change(client, request, json).await
}

async fn show(client: &Client, json: bool) -> Result<String> {
    #[derive(serde::Serialize)]
    struct Shown {
        #[serde(flatten)]
        placement: PlacementResponse,
        load: Option<ClusterLoad>,
    }
    let placement = client.placement().await?;
    // A broker without a quorum cannot confirm a key for this route.
    let load = tokio::time::timeout(LOAD_WAIT, client.cluster_load()).await;
    let load = load.ok().and_then(Result::ok);
    shown(json, &Shown { placement, load }, |now| {
        let load = now.load.as_ref().map(load::report);
        report(&now.placement) + "\n" + load.as_deref().unwrap_or("the load is not available\n")
    })
}

impl Mode {
    /// Whether adding or removing a node goes through the layout. Only a cluster that has one assigns
    /// leaders.
    pub(super) async fn uses_layout(&self, client: &Client) -> bool {
        let has_layout = |now: PlacementResponse| {
            now.partitions
                .iter()
                .any(|partition| partition.target_leader.is_some())
        };
        self.dry_run || self.no_wait || client.placement().await.is_ok_and(has_layout)
    }

    /// Fails if the removal would be rejected.
    pub(super) async fn removal_question(&self, client: &Client, node: u16) -> Result<Option<String>> {
        if self.dry_run {
            return Ok(None);
        }
        if !self.uses_layout(client).await {
            return Ok(Some(format!(
                "Remove node {node}? Every partition will have one replica less."
            )));
        }
        let mut request = request("remove-node", node, None);
        request.dry_run = Some(true);
        let moves = client.change_placement(&request).await?.moves;
        let (groups, bytes) = (moves.len(), ByteSize(moves.iter().map(|one| one.bytes).sum()));
        Ok(Some(format!(
            "Remove node {node}? This changes the replicas of {groups} group(s) and copies {bytes}."
        )))
    }

    pub(super) async fn change(
        &self,
        client: &Client,
        mut request: PlacementRequest,
        json: bool,
    ) -> Result<String> {
        request.dry_run = Some(self.dry_run);
        let deadline = Instant::now() + RETRY_WAIT;
        let mut placement = loop {
            match client.change_placement(&request).await {
                Err(ClientError::Refused(refusal))
                    if refusal.code == "retry" && Instant::now() < deadline =>
                {
                    tokio::time::sleep(POLL).await
                }
                result => break result?,
            }
        };
        if self.dry_run {
            return shown(json, &placement, |plan| {
                report(plan) + "dry run: nothing was changed\n"
            });
        }
        if self.no_wait {
            return shown(json, &placement, report);
        }
        let (mut printed, mut responded) = (String::new(), Instant::now());
        let mut present = Instant::now();
        loop {
            let line = if is_in_layout(&request, &placement) {
                present = Instant::now();
                remaining(&request, &placement)
            } else {
                ensure!(
                    present.elapsed() < MISSING_MAX,
                    "{} was cancelled: see laneway ctl cluster placement",
                    request.action
                );
                Some(printed.clone())
            };
            let Some(line) = line else { break };
            if line != printed {
                let _ = writeln!(io::stderr(), "waiting: {}", masked(&line));
                printed = line;
            }
            tokio::time::sleep(POLL).await;
            match client.placement().await {
                Err(_) if responded.elapsed() < CHANGE_WAIT => {}
                result => {
                    placement = result.context(
                        "the change continues; follow it at another node with laneway ctl cluster placement",
                    )?;
                    responded = Instant::now();
                }
            }
        }
        shown(json, &placement, report)
    }
}

fn is_in_layout(request: &PlacementRequest, now: &PlacementResponse) -> bool {
    let member = now.nodes.iter().find(|member| Some(member.node) == request.node);
    let state = member.map_or("leaving", |member| member.state.as_str());
    match request.action.as_str() {
        "add-node" => state != "leaving",
        "remove-node" => state == "leaving",
        "drain" => state == "drained",
        "replace-node" => {
            let peer = request
                .peer
                .as_deref()
                .map(|peer| peer.trim().trim_end_matches('/'));
            member.map(|member| member.address.as_str()) == peer
        }
        _ => request.replicas.is_none() || request.replicas == now.replicas,
    }
}

/// What the change still waits for.
fn remaining(request: &PlacementRequest, now: &PlacementResponse) -> Option<String> {
    let member = now.nodes.iter().find(|member| Some(member.node) == request.node);
    match (request.action.as_str(), member) {
        ("drain", Some(member)) => {
            let leads = now
                .partitions
                .iter()
                .filter(|group| {
                    group.leader.map_or_else(
                        || group.target.contains(&member.node),
                        |leader| leader == member.node,
                    )
                })
                .count();
            (leads > 0).then(|| format!("{leads} group(s) have no other leader yet"))
        }
        ("add-node" | "replace-node", Some(member)) if member.health != "up" => Some(format!(
            "node {} does not respond at {}: start it, or stop this with laneway ctl cluster cancel",
            member.node, member.address
        )),
        ("remove-node", None) | ("undrain", _) => None,
        ("configure", _) if request.replicas.is_none() => None,
        _ => progress(now),
    }
}

fn progress(now: &PlacementResponse) -> Option<String> {
    let reason = now.waiting_for.clone()?;
    Some(
        match now
            .moves
            .iter()
            .map(|one| one.bytes.saturating_sub(one.copied_bytes))
            .sum()
        {
            0 => reason,
            bytes => format!("{reason}; {} to copy", ByteSize(bytes)),
        },
    )
}

fn report(now: &PlacementResponse) -> String {
    let replicas = now
        .replicas
        .map_or_else(|| "every node".to_owned(), |count| count.to_string());
    let rebuild = match now.rebuild_after_seconds {
        0 => "never".to_owned(),
        seconds => humantime::format_duration(Duration::from_secs(seconds.into())).to_string(),
    };
    let rate = match now.move_bytes_per_second {
        0 => "unlimited".to_owned(),
        bytes => format!("{}/s", ByteSize(bytes)),
    };
    let mut nodes = Table::new([
        "NODE", "ADDRESS", "ZONE", "STATE", "HEALTH", "REPLICAS", "TARGET", "LEADS",
    ]);
    for node in &now.nodes {
        nodes.row([
            node.node.to_string(),
            node.address.clone(),
            or_dash(node.zone.as_ref()),
            node.state.clone(),
            node.health.clone(),
            node.replicas.to_string(),
            node.target_replicas.to_string(),
            node.leaders.to_string(),
        ]);
    }
    let mut text = format!("replicas: {replicas}, rebuild after: {rebuild}, move rate: {rate}\n\n{nodes}\n");
    if !now.moves.is_empty() {
        let list = |nodes: &[u16]| {
            or_dash(
                nodes
                    .iter()
                    .map(u16::to_string)
                    .reduce(|all, node| all + "," + &node)
                    .as_ref(),
            )
        };
        let mut moves = Table::new(["PARTITION", "FROM", "TO", "PHASE", "COPIED"]);
        for one in &now.moves {
            let copied = format!("{} of {}", ByteSize(one.copied_bytes), ByteSize(one.bytes));
            moves.row([
                one.partition.clone(),
                list(&one.remove),
                list(&one.add),
                one.phase.clone(),
                copied,
            ]);
        }
        let _ = writeln!(text, "{moves}");
    }
    let _ = writeln!(
        text,
        "{}",
        masked(progress(now).as_deref().unwrap_or("all replicas are in place"))
    );
    text
}
