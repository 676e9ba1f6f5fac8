//! Queen MQ 3.0 with three synced nodes. It has the API of our lane queues, so the same client drives it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use laneway_rig::free_port;
use tokio::time::sleep;

use super::relay::Relay;
use crate::cluster::{Cluster, SETTLE};
use crate::laneway::Laneway;

/// Queen's defaults are for large machines. These thread counts suit two cores.
const SETTINGS: [(&str, &str); 8] = [
    ("LOG_LEVEL", "warn"),
    ("QUEEN_BIND_ADDR", "127.0.0.1"),
    ("QUEEN_RAFT_REPLICATOR", "openraft"),
    ("QUEEN_RAFT_TOKEN", "a-dummy-token-for-nodes-on-this-machine"),
    ("QUEEN_PLANNER_THREADS", "1"),
    ("QUEEN_RAFT_APPLY_SHARDS", "1"),
    ("QUEEN_RAFT_RT_THREADS", "2"),
    ("QUEEN_QLOG_SHARDS", "1"),
];

pub(super) async fn start(binary: &Path, relay: &Relay) -> Result<(Cluster, Laneway)> {
    let mut cluster = Cluster::new()?;
    let (mut nodes, mut peers) = (Vec::new(), Vec::new());
    for node in 1..=3 {
        let (port, raft_port) = (free_port()?, free_port()?);
        // Peers use both ports.
        peers.push(format!("{node}={}/{}", relay.open(raft_port)?, relay.open(port)?));
        nodes.push((node, port, raft_port));
    }
    for (node, port, raft_port) in &nodes {
        let data = cluster.path(&node.to_string());
        fs::create_dir(&data)?;
        let mut command = Command::new(binary);
        command
            .envs(SETTINGS)
            .env("PORT", port.to_string())
            .env("QUEEN_RAFT_NODE_ID", node.to_string())
            .env("QUEEN_RAFT_LISTEN", format!("127.0.0.1:{raft_port}"))
            .env("QUEEN_RAFT_PEERS", peers.join(","))
            .env("QUEEN_RAFT_DIR", data);
        cluster.spawn(&mut command)?;
    }
    let addresses = nodes.iter().map(|(_, port, _)| format!("127.0.0.1:{port}"));
    let client = Laneway::new(addresses.collect());
    for node in 0..3 {
        let is_healthy = async || {
            let health: serde_json::Value = serde_json::from_slice(&client.get(node, "/health").await?)?;
            ensure!(health["status"] == "healthy", "{health}");
            Ok(())
        };
        cluster.wait_for(is_healthy).await?;
    }
    sleep(SETTLE).await;
    Ok((cluster, client))
}
