//! What an idle node uses.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use crate::Args;
use crate::cluster::Cluster;

pub(crate) const HEADER: &str = "| Measurement | Result |\n| --- | --- |\n";

pub(crate) async fn idle(args: &Args, partitions: u16) -> Result<String> {
    let (cluster, _) = Cluster::dev(&args.binary, 3, Some(partitions)).await?;
    let percent = idle_percent(&cluster, args.window()).await?;
    let (memory, disk) = (
        cluster.resident_mib()? / 3.0,
        disk_mib(&cluster.path("data/node-1")),
    );
    Ok(format!(
        "{HEADER}| empty node, {partitions} partitions | {memory:.0} MiB resident, {disk:.0} MiB disk, {percent:.1} % of a core |\n"
    ))
}

/// The share of a core that each of three nodes uses.
pub(crate) async fn idle_percent(cluster: &Cluster, window: Duration) -> Result<f64> {
    let before = cluster.cpu_seconds()?;
    sleep(window).await;
    Ok((cluster.cpu_seconds()? - before) / window.as_secs_f64() * 100.0 / 3.0)
}

fn disk_mib(path: &Path) -> f64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    path.metadata().map_or(0.0, |file| file.blocks() as f64 / 2048.0)
        + entries.map(|entry| disk_mib(&entry.path())).sum::<f64>()
}
