//! Benchmarks of Laneway alone.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::cluster::Cluster;
use crate::workload::{Workload, median};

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

pub(crate) async fn backlog(args: &Args, messages: u64) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let drain = async |messages| {
        let sample = Workload::Drain { messages }
            .run(&cluster, &client, args.window())
            .await?;
        anyhow::Ok(messages as f64 / sample.per_second)
    };
    let (tenth, all) = (drain(messages / 10).await?, drain(messages).await?);
    sleep(Duration::from_secs(20)).await;
    let (ratio, wal) = (all / tenth, disk_mib(&cluster.path("data/node-1/wal")));
    Ok(format!(
        "{HEADER}| drain {messages} messages, and a tenth of them | {all:.1} s, {tenth:.1} s: ratio {ratio:.1} |\n\
         | WAL 20 s after deleting the queue | {wal:.0} MiB |\n"
    ))
}

pub(crate) async fn floor(args: &Args) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    let (before, end) = (cluster.cpu_seconds()?, Instant::now() + args.window());
    let requester = |number| {
        let client = client.clone();
        async move {
            let mut count = 0.0;
            while Instant::now() < end {
                client.get(number, "/livez").await?;
                count += 1.0;
            }
            Ok(count)
        }
    };
    let count = (0..64)
        .map(requester)
        .collect::<JoinSet<_>>()
        .join_all()
        .await
        .into_iter()
        .sum::<Result<f64>>()?;
    let (rate, cpu) = (
        count / args.window().as_secs_f64(),
        (cluster.cpu_seconds()? - before) * 1e6 / count,
    );
    let sync = sync_us()?;
    Ok(format!(
        "{HEADER}| GET /livez, 64 in flight | {rate:.0}/s, {cpu:.0} µs of node CPU each |\n\
         | overwrite 1 KiB and sync, median | {sync:.0} µs |\n"
    ))
}

fn sync_us() -> Result<f64> {
    let file = tempfile::tempfile()?;
    let write = |block: u64| {
        let started = Instant::now();
        file.write_all_at(&[1; 1024], block % 64 * 1024)?;
        file.sync_data()?;
        Ok(started.elapsed().as_secs_f64() * 1e6)
    };
    Ok(median((0..1_000).map(write).collect::<Result<Vec<_>>>()?))
}

fn disk_mib(path: &Path) -> f64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    path.metadata().map_or(0.0, |file| file.blocks() as f64 / 2048.0)
        + entries.map(|entry| disk_mib(&entry.path())).sum::<f64>()
}
