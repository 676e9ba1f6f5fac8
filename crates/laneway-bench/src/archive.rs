//! What the archive costs, how fresh it and a standby stay under load, and how soon a promotion serves.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use laneway_client::Client;
use laneway_client::wire::archive::PromoteRequest;
use laneway_rig::{ClusterOptions, Minio};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::{Cluster, SETTLE};
use crate::laneway::Laneway;
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::{CYCLE, Workload, median};

const BATCHES: Workload = Workload::Push {
    batch: 100,
    in_flight: 8,
};
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const CATCH_UP_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// `archive.interval` in seconds. Make --seconds a multiple of it.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=60))]
    interval: u64,
    /// Archive to MinIO on loopback, instead of a directory.
    #[arg(long)]
    s3: bool,
}

struct Store {
    flags: Vec<String>,
    dir: TempDir,
    minio: Option<Minio>,
}

struct Site {
    cluster: Cluster,
    load: Laneway,
    client: Client,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    ensure!(
        args.seconds.is_multiple_of(options.interval),
        "--seconds must be a multiple of --interval, so that every round has as many points"
    );
    let cost = cost(args, options).await?;
    Ok(format!("{HEADER}{cost}{}", standby(args, options).await?))
}

/// Two clusters take turns under one load. At the end the store fails.
async fn cost(args: &Args, options: &Options) -> Result<String> {
    let mut store = Store::new(options)?;
    let sides = [
        Site::serve(args, &[]).await?,
        Site::serve(args, &store.flags).await?,
    ];
    sleep(SETTLE).await;
    let mut table = String::new();
    for (name, workload) in [("push, batches of 100", BATCHES), ("push, pop and ack", CYCLE)] {
        let mut rates = [Vec::new(), Vec::new()];
        for round in 0..args.rounds {
            for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                let site = &sides[side];
                let queues = [format!("q{}", rand::random::<u32>())];
                site.load.create(&queues[0]).await?;
                let measure = |window| workload.measure(&site.cluster, &site.load, &queues, window);
                if options.interval > 1 {
                    // The first measured point must carry a whole interval of writes.
                    measure(Duration::from_secs(options.interval)).await?;
                }
                rates[side].push(measure(args.window()).await?.per_second);
                sleep(2 * SAMPLE_EVERY).await;
                site.load.delete(&queues[0]).await?;
                if side == 1 {
                    // Leaves no upload for the other cluster's turn.
                    catch_up(async || site.newest_point().await).await?;
                }
            }
        }
        let ratios: Vec<_> = rates[1]
            .iter()
            .zip(&rates[0])
            .map(|(with, without)| with / without)
            .collect();
        let ([without, with], ratios) = (rates.map(median), spread(&ratios));
        table += &format!(
            "| {name}: messages/s without and with the archive | {without:.0}, {with:.0} |\n\
             | the same, as a ratio in each round | {ratios} |\n"
        );
    }

    store.break_down()?;
    for (name, site) in ["without an archive", "with the store down"].iter().zip(&sides) {
        let queues = ["outage".to_owned()];
        site.load.create(&queues[0]).await?;
        let (mut memory, mut rates) = (vec![format!("{:.0}", site.cluster.resident_mib()?)], Vec::new());
        for _ in 0..3 {
            let sample = BATCHES
                .measure(&site.cluster, &site.load, &queues, args.window())
                .await?;
            memory.push(format!("{:.0}", sample.resident_mib));
            rates.push(sample.per_second);
        }
        let (memory, rate) = (memory.join(", "), median(rates));
        table += &format!(
            "| MiB of memory before and after each of 3 rounds, {name} | {memory} at {rate:.0}/s |\n"
        );
    }
    let status = sides[1].client.archive_status().await?;
    ensure!(status.last_error.is_some(), "the store did not fail: {status:?}");
    Ok(table
        + &format!(
            "| MiB of log that one node then holds | {} |\n",
            status.held_bytes >> 20
        ))
}

/// A standby follows a cluster at its full rate. Then the cluster is killed, and the standby promoted.
async fn standby(args: &Args, options: &Options) -> Result<String> {
    let store = Store::new(options)?;
    let source = Site::serve(args, &store.flags).await?;
    let standby = Site::start(args, "standby", 1, &store.flags).await?;
    let queues = ["followed".to_owned()];
    source.load.create(&queues[0]).await?;
    catch_up(async || standby.applied_point().await).await?;

    let (mut newest, mut applied) = (Vec::new(), Vec::new());
    let window = (4 * args.window()).max(Duration::from_secs(4 * options.interval));
    let watch = async {
        loop {
            newest.push(age(source.newest_point().await?));
            applied.push(age(standby.applied_point().await?));
            sleep(SAMPLE_EVERY).await;
        }
    };
    let rate = tokio::select! {
        sample = BATCHES.measure(&source.cluster, &source.load, &queues, window) => sample?.per_second,
        failed = watch => return failed,
    };
    let caught_up = catch_up(async || standby.applied_point().await).await?;

    drop(source);
    let (started, mut request) = (Instant::now(), PromoteRequest::default());
    request.force = true;
    standby.client.promote_standby(&request).await?;
    while let Err(error) = standby.load.push(0, &queues[0], 1, started).await {
        ensure!(
            started.elapsed() < CATCH_UP_MAX,
            "the promoted node does not serve: {error:#}"
        );
        sleep(SAMPLE_EVERY / 10).await;
    }
    let promoted = started.elapsed().as_secs_f64();

    let worst = |ages: &[f64]| ages.iter().copied().fold(0.0, f64::max);
    let quarters = applied.chunks(applied.len().div_ceil(4).max(1));
    let quarters: Vec<_> = quarters.map(|ages| format!("{:.1}", worst(ages))).collect();
    Ok(format!(
        "| messages/s while a standby follows on the same machine | {rate:.0} |\n\
         | age of the newest point in seconds, with an interval of {} | {} |\n\
         | highest age of the standby's point in each quarter of the run, in seconds | {} |\n\
         | seconds from the end of the load until the standby has all of it | {caught_up:.1} |\n\
         | seconds from the promotion until a push succeeds | {promoted:.1} |\n",
        options.interval,
        spread(&newest),
        quarters.join(", "),
    ))
}

/// Returns the seconds until `point` is later than the start of this call.
async fn catch_up(point: impl AsyncFn() -> Result<SystemTime>) -> Result<f64> {
    let (goal, started) = (SystemTime::now(), Instant::now());
    loop {
        let found = point().await;
        if found.as_ref().is_ok_and(|at| *at > goal) {
            return Ok(started.elapsed().as_secs_f64());
        }
        ensure!(
            started.elapsed() < CATCH_UP_MAX,
            "no new point arrives: {found:?}"
        );
        sleep(SAMPLE_EVERY).await;
    }
}

fn age(point: SystemTime) -> f64 {
    point.elapsed().unwrap_or_default().as_secs_f64()
}

impl Store {
    fn new(options: &Options) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut flags = vec![format!("--archive-interval={}s", options.interval)];
        let minio = if options.s3 {
            let minio = Minio::start()?.context("--s3 needs MinIO")?;
            flags.extend([
                format!("--archive-url=s3://{}/bench", Minio::BUCKET),
                format!("--archive-endpoint={}", minio.endpoint()),
                format!(
                    "--archive-credentials-file={}",
                    minio.credentials_file().display()
                ),
            ]);
            Some(minio)
        } else {
            let prefix = dir.path().join("bucket/bench");
            fs::create_dir_all(&prefix)?;
            flags.push(format!("--archive-url=file://{}", prefix.display()));
            None
        };
        Ok(Self { flags, dir, minio })
    }

    /// Stops MinIO, or puts a file in the directory's place.
    fn break_down(&mut self) -> Result<()> {
        if self.minio.take().is_none() {
            let bucket = self.dir.path().join("bucket");
            fs::rename(&bucket, bucket.with_extension("away"))?;
            fs::write(bucket, "")?;
        }
        Ok(())
    }
}

impl Site {
    async fn serve(args: &Args, flags: &[String]) -> Result<Self> {
        let mut site = Self::start(args, "serve", 3, flags).await?;
        for node in 0..3 {
            site.cluster
                .wait_for(async || site.load.get(node, "/readyz").await)
                .await?;
        }
        Ok(site)
    }

    /// Runs `command` on the first `count` of three configured nodes.
    async fn start(args: &Args, command: &str, count: u16, flags: &[String]) -> Result<Self> {
        let mut cluster = Cluster::new()?;
        let rig = cluster.configure(ClusterOptions::default())?;
        let mut addresses = Vec::new();
        for node in 1..=count {
            cluster.add(rig.start(node, Command::new(&args.binary).arg(command).args(flags))?);
            addresses.push(rig.address(node));
        }
        let client = Client::new(&addresses[0])?.with_answer_wait(CATCH_UP_MAX);
        // The load spreads over three addresses, so a standby stands for all of them.
        let load = Laneway::new(addresses.into_iter().cycle().take(3).collect());
        cluster.wait_for(async || load.get(0, "/livez").await).await?;
        Ok(Self {
            cluster,
            load,
            client,
        })
    }

    async fn newest_point(&self) -> Result<SystemTime> {
        let status = self.client.archive_status().await?;
        let at = status
            .newest_point_at
            .as_ref()
            .with_context(|| format!("no point: {status:?}"))?;
        Ok(humantime::parse_rfc3339(at)?)
    }

    async fn applied_point(&self) -> Result<SystemTime> {
        let status = self.client.standby_status().await?;
        let at = status
            .applied_point_at
            .as_ref()
            .with_context(|| format!("no point: {status:?}"))?;
        Ok(humantime::parse_rfc3339(at)?)
    }
}
