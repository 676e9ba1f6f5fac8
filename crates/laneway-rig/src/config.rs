//! Configuration files.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::free_port;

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
