//! `laneway dev --nodes`: a parent process that starts nodes and restarts those that die.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::{Process, WAIT_MAX, is_ready};

/// Nodes on free loopback ports, stopped when dropped.
#[derive(Debug)]
pub struct DevCluster {
    /// Its log holds the lines of all nodes.
    pub parent: Process,
    /// By number, from 1.
    pub nodes: BTreeMap<u64, DevNode>,
}

/// A node, as the parent last announced it.
#[derive(Debug)]
pub struct DevNode {
    /// `http://host:port`.
    pub url: String,
    /// The process id.
    pub pid: u32,
}

impl DevCluster {
    /// `dev` is `laneway dev` with any further flags. The nodes may not listen yet when this returns.
    pub fn start(dev: &mut Command, nodes: u64, data: &Path, log: &Path) -> Result<Self> {
        dev.args(["--listen", "127.0.0.1:0", "--nodes", &nodes.to_string(), "--data"]);
        let mut cluster = Self {
            parent: Process::spawn(dev.arg(data), log)?,
            nodes: BTreeMap::new(),
        };
        for node in 1..=nodes {
            cluster.wait_for_start(node)?;
        }
        Ok(cluster)
    }

    /// Waits for the parent's next line about a start or restart of `node`, and returns that line.
    pub fn wait_for_start(&mut self, node: u64) -> Result<String> {
        let prefix = format!("node {node}: http://127.0.0.1:");
        let line = self
            .parent
            .wait_until(&format!("node {node} to start"), |parent| {
                parent.output.skip_to(&prefix)
            })?;
        let started = parse_start(&line).with_context(|| format!("unexpected line: {line}"))?;
        self.nodes.insert(node, started);
        Ok(line)
    }

    /// Waits until `/readyz` of every node responds with 200.
    pub fn wait_until_ready(&mut self) -> Result<()> {
        for (number, node) in &self.nodes {
            self.parent
                .wait_until(&format!("node {number} to be ready"), |_| {
                    is_ready(&node.url).then_some(())
                })?;
        }
        Ok(())
    }

    /// Signals one node. After it has died, call [`Self::wait_for_start`] before signalling it again.
    pub fn signal(&self, node: u64, signal: Signal) -> Result<()> {
        let pid = self
            .nodes
            .get(&node)
            .and_then(|node| Pid::from_raw(node.pid.try_into().ok()?));
        Ok(kill_process(
            pid.with_context(|| format!("there is no node {node}"))?,
            signal,
        )?)
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // After SIGTERM the parent waits for its nodes, so their files can then be deleted.
        let _already_exited = self.parent.stop(WAIT_MAX);
    }
}

/// Parses `node N: URL, pid P` and ignores what follows.
fn parse_start(line: &str) -> Option<DevNode> {
    let (url, rest) = line.split_once(": ")?.1.split_once(", pid ")?;
    let pid = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
    Some(DevNode {
        url: url.to_owned(),
        pid,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_process_are_read_from_the_line_of_a_start() {
        let parse = |line| parse_start(line).map(|node| (node.url, node.pid));
        let url = "http://127.0.0.1:6633".to_owned();
        assert_eq!(
            parse("node 2: http://127.0.0.1:6633, pid 17"),
            Some((url.clone(), 17))
        );
        let restart = "node 2: http://127.0.0.1:6633, pid 18 (restarted: pid 17 ended with signal: 9)";
        assert_eq!(parse(restart), Some((url, 18)));
        assert_eq!(parse("node 2: pid 17 ended; it starts again in 2 s"), None);
        assert_eq!(parse("3 node(s) started"), None);
    }
}
