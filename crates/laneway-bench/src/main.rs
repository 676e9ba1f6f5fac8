//! Benchmarks on local nodes with default settings: `cargo xtask bench --help`. Results are Markdown tables.

mod archive;
mod broker;
mod cluster;
#[cfg(feature = "compare")]
mod compare;
mod history;
mod instructions;
mod laneway;
mod library;
mod library_jobs;
mod messages;
mod nodes;
mod overload;
mod partitions;
mod records;
mod resources;
mod sizing;
mod state;
mod table;
mod tls;
mod topics;
mod train;
mod workload;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Parser, Subcommand, value_parser};
use tokio::signal::unix::{SignalKind, signal};

/// Benchmarks on local nodes. Uses free loopback ports, and keeps data under TMPDIR.
#[derive(Debug, Parser)]
#[command(
    bin_name = "cargo xtask bench",
    after_help = "`failover`, `exactly-once` and `round-trips` run the client libraries. Each has its own --help."
)]
struct Args {
    /// The `laneway` binary.
    #[arg(long, global = true, default_value = "target/release/laneway")]
    binary: PathBuf,
    /// Rounds of `archive`, `compare`, `messages`, `nodes`, `partitions`, `tls`, `start` and `topics`,
    /// which report the median.
    #[arg(long, global = true, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measured time of each workload.
    #[arg(long, global = true, default_value_t = 5, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Throughput, latency and memory beside NATS JetStream and RabbitMQ (three replicas, synced), in
    /// alternating rounds.
    #[cfg(feature = "compare")]
    Compare(compare::Options),
    /// The workloads of `compare` on a message queue (`/v1`) and on a lane queue.
    Messages,
    /// The instructions that the nodes spend on common requests, counted by callgrind. It needs valgrind.
    Instructions(instructions::Options),
    /// The load for a profile-guided build. It reports no figures, and tolerates some failures.
    Train,
    /// The efficiency of nine nodes, beside three separate clusters of three with the same load in all.
    Nodes,
    /// Jobs with many partitions and with 4, the CPU of a send, the order of a backlog, and the delay of a
    /// result.
    Partitions(partitions::Options),
    /// Memory, disk and CPU of an empty node.
    Idle {
        #[arg(long, default_value_t = 4)]
        partitions: u16,
    },
    /// Memory and disk writes per lane and per stored message.
    Sizing,
    /// One node under a cap of 1 GiB: the memory of settled lanes, a push that wakes one, and a new group
    /// that reads them all.
    Lanes {
        #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(1_000..=15_000_000))]
        lanes: u32,
        /// Repeats only the new group's read, on the directory that a run kept when that read failed.
        #[arg(long, value_name = "DIR")]
        reread: Option<PathBuf>,
    },
    /// The time of a start after some settled messages and after ten times as many, with a small WAL.
    Start {
        /// The smaller number, which is rounded up to a multiple of 10,000.
        #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u32).range(1..=100_000_000))]
        messages: u32,
    },
    /// Memory, idle CPU and lateness with many pending timers, and the cost of KV operations as the keys grow
    /// tenfold.
    State {
        /// Pending timers. KV is measured with a twentieth and with half as many keys.
        #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1_000..=5_000_000))]
        timers: u32,
    },
    /// The memory of finished jobs, and the time of a page of their listing at a hundredth of them and at
    /// all.
    Records {
        #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1_000..=20_000_000))]
        jobs: u32,
    },
    /// One node under a cap of 1 GiB: how many waiting jobs fit, the memory of a waiting, a delayed and a
    /// dead job, and the bytes that the drain of an old backlog reads.
    JobBacklog(history::jobs::Options),
    /// One node with many tenants in a queue: the time to list the largest, and what a paused tenant with
    /// half of the jobs costs the others.
    Tenants(history::jobs::tenants::Options),
    /// Fan-out to 10 queues against direct sends, and the CPU that 1,000 subscriptions cost when they do not
    /// match.
    Topics {
        /// Messages per round, in batches of 10. The other measurements use a fifth to twice as many.
        #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(100..=1_000_000))]
        publishes: u32,
    },
    /// Throughput with and without the archive, memory with its store down, a standby under load, and the
    /// time of a promotion.
    Archive(archive::Options),
    /// The jobs that a fixed number of workers finish on one slowed node, at up to three times the load that
    /// it can bear. It needs an open-file limit above `--connections`.
    Overload(overload::Options),
    /// Throughput and CPU with TLS on all ports and without it, in alternating rounds.
    Tls {
        /// Messages per push and per pop.
        #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1_000))]
        batch: u32,
    },
}

impl Args {
    fn window(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let run = async {
        match &args.benchmark {
            #[cfg(feature = "compare")]
            Benchmark::Compare(options) => compare::run(&args, options).await,
            Benchmark::Messages => messages::run(&args).await,
            Benchmark::Instructions(options) => instructions::run(&args, options).await,
            Benchmark::Train => train::run(&args).await,
            Benchmark::Nodes => nodes::efficiency(&args).await,
            Benchmark::Partitions(options) => partitions::run(&args, options).await,
            Benchmark::Idle { partitions } => resources::idle(&args, *partitions).await,
            Benchmark::Sizing => sizing::run(&args).await,
            Benchmark::Lanes { lanes, reread } => {
                history::lanes::run(&args, *lanes as usize, reread.as_deref()).await
            }
            Benchmark::Start { messages } => history::start::run(&args, *messages as usize).await,
            Benchmark::State { timers } => state::run(&args, *timers).await,
            Benchmark::Records { jobs } => records::run(&args, *jobs).await,
            Benchmark::JobBacklog(options) => history::jobs::run(&args, options).await,
            Benchmark::Tenants(options) => history::jobs::tenants::run(&args, options).await,
            Benchmark::Topics { publishes } => topics::run(&args, *publishes).await,
            Benchmark::Archive(options) => archive::run(&args, options).await,
            Benchmark::Overload(options) => overload::run(&args, options).await,
            Benchmark::Tls { batch } => tls::run(&args, *batch).await,
        }
    };
    // Starting a cluster blocks, so the signal handlers must be installed first.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (mut terminate, mut hangup) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    // Dropping the run stops its cluster and deletes the data.
    tokio::select! {
        biased;
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
        _ = hangup.recv() => bail!("the terminal was closed"),
        table = Box::pin(run) => Ok(std::io::stdout().write_all(table?.as_bytes())?),
    }
}
