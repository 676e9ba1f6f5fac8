//! What can be done to nodes beyond starting and killing them: to their processes, disks and wires.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_rig::Signal;

use super::Nodes;
use crate::clock::faketime;
use crate::host::disk::Disk;
use crate::host::freezer::Frozen;
use crate::host::machine::Machine;
use crate::host::tracer::{Syncs, Tracer};
use crate::host::wire::Wire;
use crate::relay::Relays;

/// Longest wait for the end of a process after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(30);

impl Nodes {
    fn machine(&self) -> anyhow::Result<&Machine> {
        self.machine
            .as_ref()
            .context("the nodes have no hosts of their own")
    }

    pub(crate) fn wire(&self, node: u16) -> anyhow::Result<&Wire> {
        self.machine()?.wire(node)
    }

    /// Of all but these.
    pub(crate) fn wires_besides(&self, nodes: &[u16]) -> anyhow::Result<Vec<&Wire>> {
        let others = self.all().into_iter().filter(|node| !nodes.contains(node));
        others.map(|node| self.wire(node)).collect()
    }

    pub(crate) fn wires(&self, nodes: &[u16]) -> anyhow::Result<Vec<&Wire>> {
        nodes.iter().map(|node| self.wire(*node)).collect()
    }

    /// Ends whatever the packet filters do, and puts all cables in.
    pub(crate) fn heal_wires(&self) -> anyhow::Result<()> {
        self.all()
            .into_iter()
            .try_for_each(|node| self.wire(node)?.heal())
    }

    pub(crate) fn disk(&self, node: u16) -> anyhow::Result<&Disk> {
        self.machine()?.disk(node)
    }

    pub(crate) fn relays(&self) -> anyhow::Result<&Relays> {
        self.relays
            .as_ref()
            .context("the nodes find each other without relays")
    }

    /// All of these lose their power at one moment: their processes are gone, and what they had not synced.
    /// Their disks are up again when this returns. Gives the moment.
    pub(crate) fn lose_power(&mut self, nodes: &[u16]) -> anyhow::Result<Instant> {
        let at = Instant::now();
        for node in nodes {
            // So that the disk loses at the moment at which the process ends.
            self.server(*node)?.process.signal(Signal::STOP)?;
        }
        for node in nodes {
            self.disk(*node)?.power_off()?;
        }
        self.kill(nodes)?;
        for node in nodes {
            self.disk(*node)?.power_on()?;
        }
        Ok(at)
    }

    /// Holds the node's process by a cgroup.
    pub(crate) fn hold(&mut self, node: u16) -> anyhow::Result<()> {
        let (name, process) = (self.machine()?.cgroup(node), self.process_id(node)?);
        let slot = self.slot(node)?;
        slot.held = Some(Frozen::freeze(&name, process)?);
        slot.frozen = true;
        Ok(())
    }

    pub(crate) fn let_go(&mut self, node: u16) -> anyhow::Result<()> {
        let slot = self.slot(node)?;
        slot.held = None;
        slot.frozen = false;
        Ok(())
    }

    /// From now on the node's syncs are like that.
    pub(crate) fn trouble_syncs(&mut self, node: u16, syncs: Syncs) -> anyhow::Result<()> {
        let process = self.process_id(node)?;
        self.slot(node)?.tracer = Some(Tracer::attach(process, syncs)?);
        Ok(())
    }

    /// No more.
    pub(crate) fn leave_syncs(&mut self, node: u16) -> anyhow::Result<()> {
        self.slot(node)?.tracer = None;
        Ok(())
    }

    /// SIGTERM; the node must end, and say that all went well.
    pub(crate) fn stop(&mut self, node: u16) -> anyhow::Result<()> {
        let stopped = self.server(node)?.process.stop(STOP_MAX);
        stopped.with_context(|| format!("node {node}"))?;
        self.slot(node)?.server = None;
        Ok(())
    }

    /// Waits up to `within` for a node to end by itself; `None` when it still runs.
    pub(crate) fn ended(&mut self, node: u16, within: Duration) -> anyhow::Result<Option<ExitStatus>> {
        let ended = self.server(node)?.process.wait_for_exit(within)?;
        if ended.is_some() {
            let slot = self.slot(node)?;
            slot.server = None;
            slot.tracer = None;
        }
        Ok(ended)
    }

    /// The last lines that it wrote.
    pub(crate) fn log_tail(&mut self, node: u16) -> String {
        const LINES: usize = 5;
        let log = self.log(node);
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    /// What it wrote since it was last started.
    pub(crate) fn log_since_start(&mut self, node: u16) -> String {
        let log = self.log(node);
        let text = String::from_utf8_lossy(&log);
        let start = text.rfind("run: starting").unwrap_or(0);
        text[start..].to_owned()
    }

    /// Two nodes that do not run get each other's data.
    pub(crate) fn swap_data(&mut self, one: u16, other: u16) -> anyhow::Result<()> {
        let data_of_one = self.data(one)?;
        let data_of_other = self.data(other)?;
        for (node, data) in [(one, data_of_other), (other, data_of_one)] {
            let slot = self.slot(node)?;
            ensure!(slot.server.is_none(), "node {node} still runs");
            slot.options.data = data;
        }
        Ok(())
    }

    pub(crate) fn data(&mut self, node: u16) -> anyhow::Result<PathBuf> {
        Ok(self.slot(node)?.options.data.clone())
    }

    /// From its next start on a node's clock follows a file of its own in `dir`, which says that it is right.
    pub(crate) fn give_clocks(&mut self, library: &Path, dir: &Path) -> anyhow::Result<()> {
        for node in self.all() {
            let file = dir.join(format!("clock-{node}"));
            std::fs::write(&file, offset_text(0))?;
            self.set_environment(node, faketime::environment_from(library, &file))?;
        }
        Ok(())
    }

    /// The node's clock is off by so many seconds from now on.
    pub(crate) fn set_clock(&mut self, node: u16, seconds: i32) -> anyhow::Result<()> {
        let environment = &self.slot(node)?.options.environment;
        let file = environment
            .iter()
            .find(|(key, _)| key == "FAKETIME_TIMESTAMP_FILE");
        let (_, file) = file.context("the node has no clock of its own")?;
        // In place and of one length, so that whoever reads it finds the old or the new text. A new file in
        // its place would make the disk of all nodes' images sync.
        OpenOptions::new()
            .write(true)
            .open(file)?
            .write_all_at(offset_text(seconds).as_bytes(), 0)?;
        Ok(())
    }
}

/// As libfaketime reads it.
fn offset_text(seconds: i32) -> String {
    format!("{seconds:+05}\n")
}
