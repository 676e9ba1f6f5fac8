//! Brokers that run for a task, on free ports and with fresh data under the target folder.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use laneway_rig::{DevCluster, Process, Signal};

use crate::repo::{self, say};

/// `laneway dev`; ends, and its files go, when dropped.
pub(crate) struct Broker {
    process: Process,
    /// Its base address.
    pub(crate) url: String,
    _folder: Folder,
}

impl Broker {
    /// Starts one and waits until it listens. `task` names its folder.
    pub(crate) fn start(task: &str, binary: &Path) -> Result<Self> {
        // A task may run several at once.
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let folder = Folder(scratch(&format!("{task}-{number}"))?);
        let mut dev = Command::new(binary);
        dev.args(["dev", "--listen", "127.0.0.1:0", "--log-format", "json", "--data"]);
        let mut process = Process::spawn(dev.arg(folder.0.join("data")), &folder.0.join("broker.log"))?;
        Ok(Self {
            url: process.wait_for_url()?,
            process,
            _folder: folder,
        })
    }

    pub(crate) fn log(&self) -> String {
        self.process.log.text()
    }
}

/// `laneway dev --nodes`; ends, and its files go, when dropped.
pub(crate) struct Cluster {
    dev: DevCluster,
    folder: Folder,
}

impl Cluster {
    /// Starts them and waits until each is ready. `task` names their folder.
    pub(crate) fn start(task: &str, binary: &Path, nodes: u16) -> Result<Self> {
        Self::start_with(task, binary, nodes, |_| {})
    }

    /// `configure` adds flags or variables to `laneway dev`.
    pub(crate) fn start_with(
        task: &str,
        binary: &Path,
        nodes: u16,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Self> {
        let folder = Folder(scratch(task)?);
        let mut command = Command::new(binary);
        configure(command.arg("dev"));
        let (data, log) = (folder.0.join("data"), folder.0.join("nodes.log"));
        let mut dev = DevCluster::start(&mut command, nodes.into(), &data, &log)?;
        dev.wait_until_ready()?;
        Ok(Self { dev, folder })
    }

    /// Addresses, node 1 first.
    pub(crate) fn urls(&self) -> Vec<&str> {
        self.dev.nodes.values().map(|node| node.url.as_str()).collect()
    }

    pub(crate) fn node_file(&self, number: usize) -> Result<String> {
        Ok(fs::read_to_string(
            self.folder.0.join(format!("data/node-{number}.toml")),
        )?)
    }

    pub(crate) fn log(&self) -> String {
        self.dev.parent.log.text()
    }

    /// `kill -9` of node `number` (from 1).
    pub(crate) fn kill(&self, number: usize) -> Result<()> {
        say(format_args!("kill -9 of node {number}"));
        self.dev.signal(number as u64, Signal::KILL)
    }

    /// Waits until a node that was killed runs and serves again.
    pub(crate) fn restarted(&mut self, number: usize) -> Result<()> {
        self.dev.wait_for_start(number as u64)?;
        self.dev.wait_until_ready()
    }
}

/// Deleted when dropped. As the last field of a struct, it outlives the processes that use it.
struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A fresh, empty folder under the target folder.
pub(crate) fn scratch(task: &str) -> Result<PathBuf> {
    let folder = repo::target_dir()
        .join("xtask")
        .join(format!("{task}-{}", std::process::id()));
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    Ok(folder)
}
