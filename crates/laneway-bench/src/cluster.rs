//! Three local nodes of either broker, and what they use of the machine.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::broker::Broker;
use crate::laneway::Laneway;
use crate::nats::Nats;

const START_MAX: Duration = Duration::from_secs(120);

/// Time for leaders to spread over the nodes.
const SETTLE: Duration = Duration::from_secs(8);

/// Dropping it stops the nodes and deletes their data.
#[derive(Debug)]
pub(crate) struct Cluster {
    children: Vec<Child>,
    node_pids: Vec<u32>,
    dir: TempDir,
}

impl Cluster {
    fn new(ports: [u16; 3]) -> Result<Self> {
        // The load must not reach a broker that somebody else started.
        for port in ports {
            TcpListener::bind(("127.0.0.1", port)).with_context(|| format!("port {port} is not free"))?;
        }
        Ok(Self {
            children: Vec::new(),
            node_pids: Vec::new(),
            dir: tempfile::tempdir()?,
        })
    }

    pub(crate) async fn laneway(binary: &Path, partitions: Option<u16>) -> Result<(Self, Laneway)> {
        let mut cluster = Self::new([6632, 6633, 6634])?;
        cluster.spawn(
            Command::new(binary)
                .args(["dev", "--nodes", "3", "--data"])
                .arg(cluster.path("data"))
                .args(partitions.map(|count| format!("--partitions={count}"))),
        )?;
        let client = Laneway::default();
        for node in 0..3 {
            cluster
                .wait_for(async || client.get(node, "/readyz").await)
                .await?;
        }
        cluster.node_pids = cluster
            .log()
            .lines()
            .filter_map(|line| line.split_once(", pid ")?.1.parse().ok())
            .collect();
        ensure!(
            cluster.node_pids.len() == 3,
            "expected three nodes:\n{}",
            cluster.log()
        );
        sleep(SETTLE).await;
        Ok((cluster, client))
    }

    pub(crate) async fn nats(binary: &Path) -> Result<(Self, Nats)> {
        let mut cluster = Self::new([4221, 4222, 4223])?;
        for node in 1..=3 {
            let (file, store) = (
                cluster.path(&format!("{node}.conf")),
                cluster.path(&node.to_string()),
            );
            let config = format!(
                "server_name: n{node}\nlisten: 127.0.0.1:422{node}\n\
                 jetstream {{ store_dir: {store:?}, sync_interval: always }}\n\
                 cluster {{ name: bench, listen: 127.0.0.1:622{node}\n\
                 routes: [nats://127.0.0.1:6221, nats://127.0.0.1:6222, nats://127.0.0.1:6223] }}\n"
            );
            fs::write(&file, config)?;
            cluster.spawn(Command::new(binary).arg("-c").arg(file))?;
        }
        cluster.node_pids = cluster.children.iter().map(Child::id).collect();
        let client = cluster.wait_for(Nats::connect).await?;
        sleep(SETTLE).await;
        cluster
            .wait_for(async || {
                client.create("probe").await?;
                client.delete("probe").await
            })
            .await?;
        Ok((cluster, client))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn spawn(&mut self, command: &mut Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.path("log"))?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.children
            .push(child.with_context(|| format!("cannot start {}", command.get_program().display()))?);
        Ok(())
    }

    async fn wait_for<T>(&mut self, probe: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + START_MAX;
        loop {
            if let Ok(Ok(value)) = timeout(Duration::from_secs(5), probe()).await {
                return Ok(value);
            }
            let runs = self
                .children
                .iter_mut()
                .all(|child| matches!(child.try_wait(), Ok(None)));
            ensure!(
                runs && Instant::now() < deadline,
                "the cluster did not start:\n{}",
                self.log()
            );
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sums a figure of `/proc/PID/file` over the nodes.
    fn sum(&self, file: &str, parse: fn(&str) -> Option<f64>) -> Result<f64> {
        let read = |pid| parse(&fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?);
        self.node_pids
            .iter()
            .map(read)
            .sum::<Option<f64>>()
            .context("a node has exited")
    }

    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        // User and system time, in hundredths of a second.
        self.sum("stat", |stat| {
            stat.rsplit_once(')')?
                .1
                .split_whitespace()
                .skip(11)
                .take(2)
                .map(|ticks| Some(ticks.parse::<f64>().ok()? / 100.0))
                .sum()
        })
    }

    pub(crate) fn written_bytes(&self) -> Result<f64> {
        self.sum("io", |io| {
            io.lines()
                .find_map(|line| line.strip_prefix("write_bytes: "))?
                .parse()
                .ok()
        })
    }

    pub(crate) fn resident_mib(&self) -> Result<f64> {
        self.sum("status", |status| {
            Some(
                status
                    .split_once("VmRSS:")?
                    .1
                    .split_whitespace()
                    .next()?
                    .parse::<f64>()
                    .ok()?
                    / 1024.0,
            )
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            // After SIGTERM, `laneway dev` waits for its nodes, so their ports are free for the next round.
            if matches!(child.try_wait(), Ok(None)) {
                let _ = kill_process(Pid::from_child(child), Signal::TERM);
            }
            let _ = child.wait();
        }
    }
}
