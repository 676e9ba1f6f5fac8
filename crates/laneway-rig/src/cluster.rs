//! A cluster of `laneway serve` processes: its files, its ports, and the start of its nodes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{Process, free_cluster_port, free_port, is_ready};

/// Each of the 32 bytes of the master key that [`ClusterOptions::api_keys`] writes.
pub const MASTER_KEY_BYTE: u8 = 7;

/// What [`Cluster::write`] configures. The default is three nodes with the broker's defaults.
#[derive(Clone, Copy, Debug)]
pub struct ClusterOptions<'a> {
    /// The nodes' numbers.
    pub nodes: &'a [u16],
    /// Leaves out the peer addresses, which only a single node can do without.
    pub standalone: bool,
    /// Requires API keys, with the master key in `master.key`.
    pub api_keys: bool,
    /// Makes starts quick. Benchmarks keep the default size.
    pub small_wal_segments: bool,
    /// Further lines of the cluster file.
    pub cluster_settings: &'a str,
    /// Further lines of each node file.
    pub node_settings: &'a str,
}

impl Default for ClusterOptions<'_> {
    fn default() -> Self {
        Self {
            nodes: &[1, 2, 3],
            standalone: false,
            api_keys: false,
            small_wal_segments: false,
            cluster_settings: "",
            node_settings: "",
        }
    }
}

/// Configured nodes. The caller owns the directory, and the processes that it starts.
#[derive(Debug)]
pub struct Cluster {
    dir: PathBuf,
    nodes: BTreeMap<u16, Node>,
}

#[derive(Debug)]
struct Node {
    file: PathBuf,
    port: u16,
}

impl Cluster {
    /// Writes `cluster.toml`, and for each node N a file `N.toml` whose data directory is `N`.
    pub fn write(dir: &Path, options: ClusterOptions<'_>) -> Result<Self> {
        let mut settings = String::new();
        if options.small_wal_segments {
            settings += "storage.wal_segment_bytes = '1MiB'\n";
        }
        if options.api_keys {
            fs::write(
                dir.join("master.key"),
                format!("{MASTER_KEY_BYTE:02x}").repeat(32),
            )?;
            settings += "master_key_file = 'master.key'\nhttp.api_keys = true\n";
        }
        settings += options.node_settings;
        let mut nodes = BTreeMap::new();
        let mut peers = Vec::new();
        for &node in options.nodes {
            let file = dir.join(format!("{node}.toml"));
            fs::write(&file, format!("node = {node}\ndata_dir = '{node}'\n{settings}"))?;
            let port = free_port()?;
            nodes.insert(node, Node { file, port });
            if !options.standalone {
                peers.push((node, format!("127.0.0.1:{}", free_port()?)));
            }
        }
        fs::write(
            dir.join("cluster.toml"),
            cluster_file(options.cluster_settings, peers),
        )?;
        let dir = dir.to_owned();
        Ok(Self { dir, nodes })
    }

    /// Writes a cluster with TLS and API keys. `init` is `laneway init` with any further flags.
    pub fn init(init: &mut Command, dir: &Path, nodes: u16) -> Result<Self> {
        let first_port = free_cluster_port()?;
        let hosts = vec!["127.0.0.1"; nodes.into()].join(",");
        init.args(["--port", &first_port.to_string(), "--hosts", &hosts]);
        let output = init.arg(dir).output();
        let output = output.with_context(|| format!("cannot start {}", init.get_program().display()))?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let nodes = (1..=nodes).zip(first_port..).map(|(node, port)| {
            let file = dir.join(format!("node-{node}/node.toml"));
            (node, Node { file, port })
        });
        Ok(Self {
            dir: dir.to_owned(),
            nodes: nodes.collect(),
        })
    }

    /// A file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// A node's configuration file.
    pub fn file(&self, node: u16) -> &Path {
        &self.nodes[&node].file
    }

    /// The `host:port` on which [`Self::start`] makes a node listen, also after a restart.
    pub fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.nodes[&node].port)
    }

    /// The address of each node, in order.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|node| self.address(*node)).collect()
    }

    /// `command` is `laneway serve` or `standby` with any further flags. The node logs to `N.log`, and may
    /// not listen yet when this returns.
    pub fn start(&self, node: u16, command: &mut Command) -> Result<Process> {
        command.args(["--until-input-ends", "--listen", &self.address(node), "--config"]);
        Process::spawn(command.arg(self.file(node)), &self.path(&format!("{node}.log")))
    }

    /// Waits until these processes, which are the first nodes in order, are ready. It does not speak TLS.
    pub fn wait_until_ready(&self, processes: &mut [Process]) -> Result<()> {
        for (process, address) in processes.iter_mut().zip(self.addresses()) {
            process.wait_until(&format!("{address} to be ready"), |_| {
                is_ready(&address).then_some(())
            })?;
        }
        Ok(())
    }
}

/// The text of a cluster file: `settings`, then each node with its peer address.
pub fn cluster_file(settings: &str, peers: impl IntoIterator<Item = (u16, String)>) -> String {
    let mut text = format!("{settings}\n");
    for (node, peer) in peers {
        text += &format!("[[nodes]]\nnode = {node}\npeer = {peer:?}\n");
    }
    text
}

/// [`Cluster::write`] with small WAL segments, for a test that starts the nodes in its own way.
pub fn write_cluster(dir: &Path, nodes: &[u16], cluster_settings: &str, node_settings: &str) -> Result<()> {
    let options = ClusterOptions {
        nodes,
        small_wal_segments: true,
        cluster_settings,
        node_settings,
        ..ClusterOptions::default()
    };
    Cluster::write(dir, options).map(drop)
}
