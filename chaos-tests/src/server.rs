//! The configuration of a node under test, and its process.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_rig::{Process, cluster_file, free_port};

use crate::http::{Call, Connection};

/// The partition count, except with [`Settings::ManyPartitions`].
pub const PARTITIONS: u16 = 4;

/// Journal of one partition on one node: a run that fills it has lost its end, which the judge says.
const JOURNAL_BYTES_MAX: u64 = 4 << 30;

/// Between two looks at `/readyz`.
const READY_POLL: Duration = Duration::from_millis(5);

/// How to start a broker, the same way each time.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The `laneway` binary.
    pub binary: PathBuf,
    /// Data directory.
    pub data: PathBuf,
    /// Standard error is appended here.
    pub log: PathBuf,
    /// Where it listens for clients, as its configuration says.
    pub listen: String,
    /// Where clients reach it: `host:port`.
    pub authority: Arc<str>,
    /// Words before the binary's: what puts the process where it is to run. It must end in an `exec`, so that
    /// the process id is the broker's.
    pub launcher: Vec<String>,
    /// Which settings.
    pub settings: Settings,
    /// Its place among several nodes; `None` for one alone.
    pub member: Option<Member>,
    /// It keeps a journal of what it applied, for the judge.
    pub journal: bool,
    /// Besides the environment of this process.
    pub environment: Vec<(String, String)>,
}

/// A node's place in a cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its number.
    pub node: u16,
    /// Where this node reaches each node, node 1 first; its own entry is where it listens for the others.
    pub peers: Arc<[String]>,
}

/// Settings of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settings {
    /// `laneway dev`: every default.
    Default,
    /// `laneway serve` with storage bounds so small that a few seconds of load recycle WAL segments, write
    /// and compact backlog files, write dedup files and page payload locations out.
    TightStorage,
    /// The defaults, with 64 partitions.
    ManyPartitions,
}

impl Settings {
    pub(crate) fn partitions(self) -> u16 {
        if self == Self::ManyPartitions {
            64
        } else {
            PARTITIONS
        }
    }
}

/// Storage bounds of [`Settings::TightStorage`].
const TIGHT_STORAGE: &str = "[storage]
wal_segment_bytes = 1048576
wal_segments_max = 3
tail_cache_bytes = 262144
checkpoint_ms_max = 300
runs_in_memory_max = 100
dedup_rows_in_memory_max = 5000
";

impl ServerOptions {
    /// A broker with data and log under `dir`, on a free port.
    pub fn under(dir: &Path, binary: PathBuf) -> anyhow::Result<Self> {
        let (data, log) = (dir.join("data"), dir.join("server.log"));
        let listen = format!("127.0.0.1:{}", free_port()?);
        Ok(Self {
            binary,
            data,
            log,
            authority: listen.as_str().into(),
            listen,
            launcher: Vec::new(),
            settings: Settings::Default,
            member: None,
            journal: false,
            environment: Vec::new(),
        })
    }

    /// `nodes` nodes of one cluster, each with data and log of its own under `dir`.
    pub fn cluster(dir: &Path, binary: &Path, nodes: u16, settings: Settings) -> anyhow::Result<Vec<Self>> {
        let ports = (0..nodes * 2)
            .map(|_| free_port())
            .collect::<anyhow::Result<Vec<_>>>()?;
        let (peers, own) = ports.split_at(usize::from(nodes));
        let peers: Arc<[String]> = peers.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let member = |(node, port): (u16, &u16)| Self {
            binary: binary.to_owned(),
            data: dir.join(format!("node-{node}")),
            log: dir.join(format!("node-{node}.log")),
            listen: format!("127.0.0.1:{port}"),
            authority: format!("127.0.0.1:{port}").into(),
            launcher: Vec::new(),
            settings,
            member: Some(Member {
                node,
                peers: Arc::clone(&peers),
            }),
            journal: false,
            environment: Vec::new(),
        };
        Ok((1..).zip(own).map(member).collect())
    }

    /// Writes the two configuration files beside the log; gives the node's. Not beside the data: that disk
    /// may be full.
    pub(crate) fn write_config(&self) -> anyhow::Result<PathBuf> {
        let node = self.log.with_extension("toml");
        let cluster = self.log.with_extension("cluster.toml");
        let peers = self.member.iter().flat_map(|member| member.peers.iter().cloned());
        let settings = format!("name = \"chaos\"\npartitions = {}", self.settings.partitions());
        std::fs::write(&cluster, cluster_file(&settings, (1..).zip(peers)))?;
        let data = self.data.display();
        let listen = &self.listen;
        let number = self.member.as_ref().map_or(1, |member| member.node);
        let storage = match self.settings {
            Settings::Default | Settings::ManyPartitions => "[storage]\n",
            Settings::TightStorage => TIGHT_STORAGE,
        };
        let journal = match self.journal {
            true => format!("debug_journal_bytes_max = {JOURNAL_BYTES_MAX}\n"),
            false => String::new(),
        };
        let text = format!(
            "cluster_file = {:?}\nnode = {number}\nlisten = {listen:?}\ndata_dir = \"{data}\"\n{storage}{journal}",
            cluster.display().to_string()
        );
        std::fs::write(&node, text)?;
        Ok(node)
    }

    /// `host:port`.
    pub fn authority(&self) -> Arc<str> {
        Arc::clone(&self.authority)
    }

    /// The binary behind its launcher, with its environment.
    fn command(&self) -> Command {
        let Some((program, words)) = self.launcher.split_first() else {
            let mut command = Command::new(&self.binary);
            let environment = self.environment.iter().map(|(key, value)| (key, value));
            command.envs(environment);
            return command;
        };
        // The environment may hold a library to be loaded, which is meant for the broker only.
        let environment = self
            .environment
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        let mut command = Command::new(program);
        command.args(words).arg("env").args(environment).arg(&self.binary);
        command
    }
}

/// A running broker; dropped, it is killed.
#[derive(Debug)]
pub struct Server {
    /// For signals, and for its log.
    pub process: Process,
    authority: Arc<str>,
    started: Instant,
}

impl Server {
    /// Starts the process; it may not be ready yet.
    pub fn start(options: &ServerOptions) -> anyhow::Result<Self> {
        let started = Instant::now();
        let mut command = options.command();
        match (options.settings, &options.member) {
            (Settings::Default, None) if !options.journal => command
                .arg("dev")
                .arg("--data")
                .arg(&options.data)
                .arg("--listen")
                .arg(&options.listen),
            _ => command.arg("serve").arg("--config").arg(options.write_config()?),
        };
        Ok(Self {
            process: Process::spawn(&mut command, &options.log)?,
            authority: options.authority(),
            started,
        })
    }

    /// Waits until `/readyz` says 200, up to `within` from now; gives the time since the start of the
    /// process.
    pub async fn ready(&mut self, within: Duration) -> anyhow::Result<Duration> {
        let asked = Instant::now();
        let mut connection = Connection::new(Arc::clone(&self.authority));
        loop {
            if let Ok(answer) = connection
                .call(Call::get("/readyz", Duration::from_secs(1)))
                .await
                && answer.status == 200
            {
                return Ok(self.started.elapsed());
            }
            self.process
                .ensure_running()
                .context("the broker never became ready")?;
            ensure!(
                asked.elapsed() <= within,
                "the broker was not ready within {within:?}:\n{}",
                self.process.log.tail()
            );
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// `host:port`.
    pub fn authority(&self) -> Arc<str> {
        Arc::clone(&self.authority)
    }
}
