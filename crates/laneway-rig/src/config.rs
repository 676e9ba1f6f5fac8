//! Ports and configuration files.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::net::TcpListener;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail};

/// Below the ephemeral range, so that no outgoing connection takes a port while its node is down.
const PORTS: Range<u16> = 10_000..30_000;

/// Returns a loopback port that is free now. Calls in one process go through the whole range before they
/// repeat a port.
pub fn free_port() -> Result<u16> {
    // The random start keeps concurrent processes apart.
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(()).into());
    for _ in PORTS {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed) % u64::from(PORTS.end - PORTS.start);
        let port = PORTS.start + u16::try_from(offset)?;
        if port_is_free(port) {
            return Ok(port);
        }
    }
    bail!("no port in {PORTS:?} is free")
}

/// Whether a server could listen on this loopback port now.
pub fn port_is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// The text of a cluster file: `settings`, then each node with its peer address.
pub fn cluster_file(settings: &str, peers: impl IntoIterator<Item = (u16, String)>) -> String {
    let mut text = format!("{settings}\n");
    for (node, peer) in peers {
        text += &format!("[[nodes]]\nnode = {node}\npeer = {peer:?}\n");
    }
    text
}

/// Writes `cluster.toml` with free peer ports, and for each node N a file `N.toml` whose data directory is
/// `N`.
pub fn write_cluster(dir: &Path, nodes: &[u16], cluster_settings: &str, node_settings: &str) -> Result<()> {
    let mut peers = Vec::new();
    for &node in nodes {
        // Small WAL segments make starts quick.
        let text = format!(
            "node = {node}\ndata_dir = '{node}'\nstorage.wal_segment_bytes = '1MiB'\n{node_settings}"
        );
        fs::write(dir.join(format!("{node}.toml")), text)?;
        peers.push((node, format!("127.0.0.1:{}", free_port()?)));
    }
    Ok(fs::write(
        dir.join("cluster.toml"),
        cluster_file(cluster_settings, peers),
    )?)
}
