//! Local nodes of any broker, and what they use of the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use laneway_client::Client;
use laneway_rig::{ClusterOptions, DevCluster, Process, Signal, Usage, WAIT_MAX};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::laneway::Laneway;

const START_MAX: Duration = Duration::from_secs(120);

/// Time for leaders to spread over the nodes.
pub(crate) const SETTLE: Duration = Duration::from_secs(8);

/// Dropping it stops the nodes and deletes their data.
#[derive(Debug)]
pub(crate) struct Cluster {
    dev: Option<DevCluster>,
    /// The nodes, unless `dev` started them.
    nodes: Vec<Process>,
    /// Whether `nodes` get time to exit, which is when an instrumented binary writes its profile. Otherwise
    /// they are killed.
    stops_gracefully: bool,
    dir: TempDir,
}

impl Cluster {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            dev: None,
            nodes: Vec::new(),
            stops_gracefully: false,
            dir: tempfile::tempdir()?,
        })
    }

    /// `laneway dev`, with every partition on every node.
    pub(crate) async fn dev(binary: &Path, nodes: u16, partitions: Option<u16>) -> Result<(Self, Laneway)> {
        let flags = partitions.map(|count| format!("--partitions={count}"));
        let started = Self::start_dev(Command::new(binary), nodes, flags.as_slice())?;
        sleep(SETTLE).await;
        Ok(started)
    }

    /// `laneway dev` with three replicas, as soon as the replicas and leaders are where they should be.
    pub(crate) async fn placed(binary: &Path, nodes: u16, partitions: u16) -> Result<(Self, Laneway)> {
        let flags = [format!("--partitions={partitions}"), "--replicas=3".to_owned()];
        let (cluster, http) = Self::start_dev(Command::new(binary), nodes, &flags)?;
        let client = http.client(0)?;
        let deadline = Instant::now() + START_MAX;
        loop {
            if let Ok(placement) = client.placement().await
                && placement.replicas.is_some()
                && placement.settled
                && placement
                    .partitions
                    .iter()
                    .all(|it| it.leader == it.target_leader)
            {
                return Ok((cluster, http));
            }
            ensure!(Instant::now() < deadline, "the leaders did not spread");
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// One node with the threads that it would choose under a quota of so many cores.
    pub(crate) fn sized_for(binary: &Path, cores: u16) -> Result<(Self, Laneway)> {
        let mut command = Command::new(binary);
        command.env("TOKIO_WORKER_THREADS", cores.max(1).to_string());
        Self::start_dev(command, 1, &[])
    }

    fn start_dev(mut command: Command, nodes: u16, flags: &[String]) -> Result<(Self, Laneway)> {
        let mut cluster = Self::new()?;
        command.arg("dev").args(flags);
        let mut dev = DevCluster::start(
            &mut command,
            nodes.into(),
            &cluster.path("data"),
            &cluster.path("log"),
        )?;
        dev.wait_until_ready()?;
        let client = Laneway::new(
            dev.nodes
                .values()
                .map(|node| node.url.replace("http://", ""))
                .collect(),
        );
        cluster.dev = Some(dev);
        Ok((cluster, client))
    }

    /// A cluster from `laneway init`, with TLS on all ports or on none, and a client for each node.
    pub(crate) async fn initialized(binary: &Path, tls: bool) -> Result<(Self, Vec<Client>)> {
        let mut cluster = Self::new()?;
        cluster.stops_gracefully = true;
        let rig = laneway_rig::Cluster::init(Command::new(binary).arg("init"), cluster.dir.path(), 3)?;
        let ca = fs::read_to_string(cluster.path("ca.crt"))?;
        let token = fs::read_to_string(cluster.path("admin.token"))?;
        let mut clients = Vec::new();
        for node in 1..=3 {
            let file = rig.file(node);
            if !tls {
                let text = fs::read_to_string(file)?;
                fs::write(file, text.split_once("[tls]").context("no [tls] table")?.0)?;
            }
            cluster.add(rig.start(node, Command::new(binary).arg("serve"))?);
            let scheme = if tls { "https" } else { "http" };
            let client = Client::new(&format!("{scheme}://{}", rig.address(node)))?;
            clients.push(
                client
                    .with_token(token.trim())
                    .with_ca_certificates(&ca)
                    .context("invalid CA")?,
            );
        }
        for client in &clients {
            cluster.wait_for(async || Ok(client.ready().await?)).await?;
        }
        sleep(SETTLE).await;
        Ok((cluster, clients))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the files of Laneway nodes, which the caller starts and passes to [`Self::add`].
    pub(crate) fn configure(&self, options: ClusterOptions<'_>) -> Result<laneway_rig::Cluster> {
        laneway_rig::Cluster::write(self.dir.path(), options)
    }

    pub(crate) fn add(&mut self, node: Process) {
        self.nodes.push(node);
    }

    #[cfg_attr(
        not(feature = "compare"),
        allow(dead_code, reason = "it starts the compared brokers")
    )]
    pub(crate) fn spawn(&mut self, command: &mut Command) -> Result<()> {
        self.nodes.push(Process::spawn(command, &self.path("log"))?);
        Ok(())
    }

    pub(crate) async fn wait_for<T>(&mut self, probe: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + START_MAX;
        loop {
            if let Ok(Ok(value)) = timeout(Duration::from_secs(5), probe()).await {
                return Ok(value);
            }
            self.nodes.iter_mut().try_for_each(Process::ensure_running)?;
            ensure!(
                Instant::now() < deadline,
                "the cluster did not start:\n{}",
                self.nodes[0].log.tail()
            );
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Holds the first node of `laneway dev` to a share of a core, as a container's quota would, by stopping
    /// it whenever it has used more. Runs until it is dropped.
    pub(crate) async fn throttle(&self, share: f64) -> Result<()> {
        const POLL: Duration = Duration::from_millis(2);
        /// An idle node saves up its share of this time.
        const PERIOD: Duration = Duration::from_millis(100);
        struct Stopped<'a>(&'a DevCluster);
        impl Drop for Stopped<'_> {
            fn drop(&mut self) {
                let _already_exited = self.0.signal(1, Signal::CONT);
            }
        }
        let dev = self.dev.as_ref().context("only `laneway dev` can be throttled")?;
        let pid = dev.nodes[&1].pid;
        let (mut used, mut paid_until) = (Usage::cpu_seconds_of(pid)?, Instant::now());
        loop {
            sleep(POLL).await;
            let before = std::mem::replace(&mut used, Usage::cpu_seconds_of(pid)?);
            let now = Instant::now();
            paid_until = paid_until.max(now - PERIOD) + Duration::from_secs_f64((used - before) / share);
            if paid_until > now {
                let _stopped = Stopped(dev);
                dev.signal(1, Signal::STOP)?;
                sleep(paid_until - now).await;
            }
        }
    }

    /// How many times three nodes it has.
    pub(crate) fn scale(&self) -> usize {
        self.dev.as_ref().map_or(1, |dev| dev.nodes.len() / 3)
    }

    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        let dev_nodes = self.dev.iter().flat_map(|dev| dev.nodes.values());
        dev_nodes
            .map(|node| node.pid)
            .chain(self.nodes.iter().map(Process::id))
    }

    /// The sum over the nodes.
    pub(crate) fn usage(&self) -> Result<Usage> {
        Usage::of(self.pids())
    }

    pub(crate) fn usage_by_node(&self) -> Result<Vec<Usage>> {
        self.pids().map(|pid| Usage::of([pid])).collect()
    }

    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        Ok(self.usage()?.cpu_seconds)
    }

    pub(crate) fn resident_mib(&self) -> Result<f64> {
        Ok(self.usage()?.rss_bytes as f64 / f64::from(1 << 20))
    }

    /// The proportional set size, which counts the code that the nodes share only once.
    pub(crate) fn proportional_mib(&self) -> Result<f64> {
        let of_process = |pid| {
            let path = format!("/proc/{pid}/smaps_rollup");
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
            let kib = text.split_whitespace().skip_while(|word| *word != "Pss:").nth(1);
            Ok(kib
                .with_context(|| format!("{path} has no Pss"))?
                .parse::<f64>()?
                / 1024.0)
        };
        self.pids().map(of_process).sum()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.stops_gracefully {
            return;
        }
        for node in &mut self.nodes {
            if let Err(error) = node.stop(WAIT_MAX) {
                eprintln!("warning: {error:#}");
            }
        }
    }
}
