//! Measures what TLS costs: two local clusters of three nodes, with and without TLS on all ports, take turns under one load.
//!
//! Usage: `cargo run --release -p laneway-client --example tls_cost -- LANEWAY_BINARY [BATCH] [PAIRS]`. Linux only.

#![allow(clippy::print_stdout, reason = "it prints its results")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use laneway_client::wire::{AckStatus, PushStatus};
use laneway_client::{Ack, Client, Pop, Push};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const WORKERS: usize = 24;
const PAYLOAD_BYTES: usize = 256;
const WINDOW: Duration = Duration::from_secs(2);

struct Cluster {
    dir: PathBuf,
    nodes: Vec<Child>,
    clients: Vec<Client>,
}

impl Cluster {
    async fn start(binary: &Path, scheme: &str, port: u16) -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("laneway-{scheme}-{}", std::process::id()));
        let init = Command::new(binary)
            .args(["init", "--nodes", "3", "--port", &port.to_string()])
            .arg(&dir)
            .output()?;
        if !init.status.success() {
            return Err(String::from_utf8_lossy(&init.stderr).into());
        }
        let (ca, token) = (
            fs::read_to_string(dir.join("ca.crt"))?,
            fs::read_to_string(dir.join("admin.token"))?,
        );
        let mut cluster = Self {
            dir,
            nodes: Vec::new(),
            clients: Vec::new(),
        };
        for node in 1..=3 {
            let file = cluster.dir.join(format!("node-{node}/node.toml"));
            if scheme == "http" {
                fs::write(
                    &file,
                    fs::read_to_string(&file)?
                        .split_once("[tls]")
                        .ok_or("no [tls] table")?
                        .0,
                )?;
            }
            let mut serve = Command::new(binary);
            serve
                .args(["serve", "--until-input-ends", "--config"])
                .arg(file)
                .env("LANEWAY_LOG", "error");
            cluster.nodes.push(serve.stdin(Stdio::piped()).spawn()?);
            let client = Client::new(&format!("{scheme}://127.0.0.1:{}", port + node - 1))?;
            cluster.clients.push(
                client
                    .with_token(token.trim())
                    .with_ca_certificates(&ca)
                    .ok_or("invalid CA")?,
            );
        }
        let started = Instant::now();
        for client in &cluster.clients {
            while client.ready().await.is_err() {
                if started.elapsed() > Duration::from_secs(60) {
                    return Err("the cluster is not ready".into());
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(cluster)
    }

    fn cpu_seconds(&self) -> Result<f64> {
        let mut ticks = 0.0;
        for node in &self.nodes {
            let stat = fs::read_to_string(format!("/proc/{}/stat", node.id()))?;
            for field in stat.split(' ').skip(13).take(2) {
                ticks += field.parse::<f64>()?;
            }
        }
        Ok(ticks / 100.0)
    }

    /// Returns messages per second, and the nodes' CPU seconds per million messages.
    async fn measure(&self, batch: u32) -> Result<(f64, f64)> {
        let (started, cpu) = (Instant::now(), self.cpu_seconds()?);
        let clients = self.clients.iter().cycle().take(WORKERS).enumerate();
        let workers: JoinSet<_> = clients
            .map(|(lane, client)| cycle(client.clone(), lane.to_string(), batch, started + WINDOW))
            .collect();
        let messages = workers.join_all().await.into_iter().sum::<Result<usize>>()? as f64;
        let figures = (
            messages / started.elapsed().as_secs_f64(),
            (self.cpu_seconds()? - cpu) / messages * 1e6,
        );
        // Leaves no backlog to be written during the other cluster's turn.
        self.clients[0].delete_queue("bench").await?;
        Ok(figures)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Pushes, pops and acks on one lane. Returns the number of acked messages.
async fn cycle(client: Client, lane: String, batch: u32, until: Instant) -> Result<usize> {
    let pushes = vec![Push::new("bench", &"x".repeat(PAYLOAD_BYTES))?.lane(&lane); batch as usize];
    let pop = Pop {
        lane: Some(lane),
        batch: Some(batch),
        ..Pop::new("bench")
    };
    let mut acked = 0;
    while Instant::now() < until {
        if client
            .push(&pushes)
            .await?
            .iter()
            .any(|result| result.status != PushStatus::Queued)
        {
            return Err("a push was rejected".into());
        }
        let Some(popped) = client.pop(&pop).await? else {
            continue;
        };
        let last = popped.messages.last().ok_or("an empty batch")?;
        if client.ack(&[Ack::of(last, AckStatus::Completed)]).await?[0].success {
            acked += popped.messages.len();
        }
    }
    Ok(acked)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let binary = PathBuf::from(
        args.next()
            .ok_or("usage: tls_cost LANEWAY_BINARY [BATCH] [PAIRS]")?,
    );
    let batch = args.next().map_or(Ok(100), |text| text.parse())?;
    let pairs: usize = args.next().map_or(Ok(9), |text| text.parse())?;
    let clusters = [
        Cluster::start(&binary, "http", 24_610).await?,
        Cluster::start(&binary, "https", 24_620).await?,
    ];
    // Leadership spreads after five seconds.
    tokio::time::sleep(Duration::from_secs(6)).await;
    for cluster in &clusters {
        cluster.measure(batch).await?;
    }
    let mut costs = Vec::new();
    for pair in 0..pairs.max(1) {
        let mut figures = [(0.0, 0.0); 2];
        for side in [pair % 2, 1 - pair % 2] {
            figures[side] = clusters[side].measure(batch).await?;
        }
        let [(plain, plain_cpu), (tls, tls_cpu)] = figures;
        println!(
            "plain {plain:>7.0} msg/s {plain_cpu:>7.1} CPU-s/M    TLS {tls:>7.0} msg/s {tls_cpu:>7.1} CPU-s/M"
        );
        costs.push((1.0 - tls / plain) * 100.0);
    }
    costs.sort_by(f64::total_cmp);
    let (best, median, worst) = (costs[0], costs[costs.len() / 2], costs[costs.len() - 1]);
    println!("batch {batch}: TLS costs a median {median:.1} % of throughput ({best:.1} to {worst:.1})");
    Ok(())
}
