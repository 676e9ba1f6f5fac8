//! Laneway beside NATS and RabbitMQ, each through its client library, and optionally beside Queen. It runs
//! with and without a delay between the nodes.

mod chart;
mod nats;
mod queen;
mod rabbitmq;
mod relay;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::value_parser;
use laneway_rig::{cluster_file, free_port};
use tokio::time::sleep;

use self::relay::Relay;
use crate::Args;
use crate::cluster::{Cluster, SETTLE};
use crate::laneway::Laneway;
use crate::library::Library;
use crate::table::{Results, measure};

/// Queen is last, here and among the ratios, because it is optional.
static SIDES: [&str; 5] = ["Library", "HTTP", "NATS", "RabbitMQ", "Queen"];

/// The sides that each ratio compares.
const RATIOS: [[usize; 2]; 4] = [[0, 2], [1, 2], [0, 3], [1, 4]];

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The NATS binary.
    #[arg(long, default_value = "nats-server")]
    nats_server: PathBuf,
    /// The path of RabbitMQ's start script. The default is that of Debian's package. `epmd` must be on the
    /// PATH.
    #[arg(long, default_value = "/usr/lib/rabbitmq/bin/rabbitmq-server")]
    rabbitmq_server: PathBuf,
    /// A binary of Queen MQ 3.0, which then runs as a further side with the client of the side HTTP.
    #[arg(long)]
    queen: Option<PathBuf>,
    /// The round trips between the nodes, in milliseconds. Each gets its own tables.
    #[arg(long, value_delimiter = ',', default_value = "0,2", value_parser = value_parser!(u64).range(0..=100))]
    rtt_ms: Vec<u64>,
    /// Directory for comparison.md and comparison.svg.
    #[arg(long, default_value = "docs/benchmarks")]
    out: PathBuf,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    for program in [&args.binary, &options.nats_server] {
        let started = Command::new(program).arg("--version").output();
        started.with_context(|| format!("cannot start {}", program.display()))?;
    }
    if let Some(queen) = &options.queen {
        fs::metadata(queen).with_context(|| format!("cannot find {}", queen.display()))?;
    }
    let absent = usize::from(options.queen.is_none());
    let out = &options.out;
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let (mut text, mut bars) = (
        String::from("# Laneway beside NATS JetStream and RabbitMQ\n"),
        Vec::new(),
    );
    text += "\n`cargo xtask bench compare` wrote this page. [Benchmarks](../benchmarks.md) has the method.\n";
    for &rtt_ms in &options.rtt_ms {
        let mut results = Results::new(&SIDES[..SIDES.len() - absent]);
        for round in 1..=args.rounds {
            eprintln!("round trip of {rtt_ms} ms: round {round} of {}", args.rounds);
            let relay = || Relay::new(Duration::from_millis(rtt_ms) / 2);
            let rabbitmq = measure(args, rabbitmq::start(&options.rabbitmq_server, &relay()).await?).await?;
            let http = measure(args, laneway(&args.binary, &relay()).await?).await?;
            let nats = measure(args, nats::start(&options.nats_server, &relay()).await?).await?;
            let (cluster, client) = laneway(&args.binary, &relay()).await?;
            let library = measure(args, (cluster, Library::new(client)?)).await?;
            let mut samples = vec![library, http, nats, rabbitmq];
            if let Some(binary) = &options.queen {
                samples.push(measure(args, queen::start(binary, &relay()).await?).await?);
            }
            results.add_round(samples);
        }
        let title = match rtt_ms {
            0 => "On loopback".to_owned(),
            _ => format!("With {rtt_ms} ms between the nodes"),
        };
        let tables = results.tables(&RATIOS[..RATIOS.len() - absent]);
        text += &format!("\n## {title}\n\n{tables}");
        bars.push((title, results.median_ratios(RATIOS[0])));
    }
    fs::write(out.join("comparison.md"), &text)?;
    fs::write(out.join("comparison.svg"), chart::svg(&bars))?;
    Ok(text)
}

/// Three nodes with default settings, which reach each other through `relay`.
async fn laneway(binary: &Path, relay: &Relay) -> Result<(Cluster, Laneway)> {
    let mut cluster = Cluster::new()?;
    let (mut addresses, mut peers) = (Vec::new(), Vec::new());
    for node in 1..=3 {
        let (port, peer_port) = (free_port()?, free_port()?);
        let settings = format!(
            "node = {node}\ndata_dir = '{node}'\nlisten = '127.0.0.1:{port}'\npeer_listen = '127.0.0.1:{peer_port}'\n"
        );
        fs::write(cluster.path(&format!("{node}.toml")), settings)?;
        addresses.push(format!("127.0.0.1:{port}"));
        peers.push((node, relay.open(peer_port)?.to_string()));
    }
    fs::write(cluster.path("cluster.toml"), cluster_file("", peers))?;
    for node in 1..=3 {
        let file = cluster.path(&format!("{node}.toml"));
        cluster.spawn(
            Command::new(binary)
                .args(["serve", "--until-input-ends", "--config"])
                .arg(file),
        )?;
    }
    let client = Laneway::new(addresses);
    for node in 0..3 {
        cluster
            .wait_for(async || client.get(node, "/readyz").await)
            .await?;
    }
    sleep(SETTLE).await;
    Ok((cluster, client))
}
