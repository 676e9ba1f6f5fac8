//! Compares one cluster of nine nodes with three separate clusters of three that run at once. Those share
//! only the machine, so they scale perfectly on it. One cluster of three is no fair baseline, because its
//! nodes get three times the CPU, and so larger batches.

use std::sync::Arc;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Args;
use crate::broker::{Broker, Tally};
use crate::cluster::Cluster;
use crate::laneway::Laneway;
use crate::library::Library;
use crate::library_jobs::{Kind, LibraryJobs};
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::{CYCLE, Sample};

pub(crate) async fn efficiency(args: &Args) -> Result<String> {
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push((costs(args, 3).await?, costs(args, 9).await?));
    }
    let mut table = HEADER.to_owned();
    let loads = [
        "lanes over HTTP",
        "lanes through the library",
        "jobs through the library",
    ];
    for (load, name) in loads.into_iter().enumerate() {
        let [cpu, written] = [0, 1].map(|cost| {
            let ratios = rounds
                .iter()
                .map(|(apart, one)| apart[load][cost] / one[load][cost]);
            spread(&ratios.collect::<Vec<_>>())
        });
        table += &format!("| efficiency of 9 nodes for {name}, by CPU | {cpu} |\n");
        table += &format!("| the same, by bytes written | {written} |\n");
    }
    Ok(table)
}

/// Runs each load on nine nodes, in clusters of `nodes`.
async fn costs(args: &Args, nodes: u16) -> Result<[[f64; 2]; 3]> {
    let start = |_| Cluster::placed(&args.binary, nodes, 2 * nodes);
    let clusters = try_join_all((0..9 / nodes).map(start)).await?;
    Ok([
        busiest(args, &clusters, Ok).await?,
        busiest(args, &clusters, Library::new).await?,
        busiest(args, &clusters, |http| LibraryJobs::new(http, Kind::Jobs)).await?,
    ])
}

/// The busiest node's CPU time and bytes written, for each message of all clusters.
async fn busiest<B: Broker>(
    args: &Args,
    clusters: &[(Cluster, Laneway)],
    connect: fn(Laneway) -> Result<B>,
) -> Result<[f64; 2]> {
    let run = async |(cluster, http): &(Cluster, Laneway)| {
        let each = (0..cluster.scale()).map(|_| connect(http.clone()));
        let applications = Applications(each.collect::<Result<_>>()?);
        CYCLE.run(cluster, &applications, args.window()).await
    };
    let samples = try_join_all(clusters.iter().map(run)).await?;
    let total: f64 = samples.iter().map(|sample| sample.per_second).sum();
    let most = |cost: fn(&Sample) -> f64| {
        let rates = samples.iter().map(|sample| cost(sample) * sample.per_second);
        rates.fold(0.0, f64::max) / total
    };
    Ok([most(|it| it.busiest_cpu_us), most(|it| it.busiest_written_bytes)])
}

/// One application for every three nodes, so that both sides have as many producers and workers.
#[derive(Clone)]
struct Applications<B>(Vec<B>);

impl<B: Broker> Broker for Applications<B> {
    async fn create(&self, queue: &str) -> Result<()> {
        self.0[0].create(queue).await
    }

    async fn delete(&self, queue: &str) -> Result<()> {
        self.0[0].delete(queue).await
    }

    async fn push(&self, client: usize, queue: &str, count: u64, due: Instant) -> Result<()> {
        self.0[client % self.0.len()]
            .push(client, queue, count, due)
            .await
    }

    async fn consume(self, client: usize, queue: String, tally: Arc<Tally>) -> Result<()> {
        self.consume_all(vec![client], queue, tally).await
    }

    async fn consume_all(self, clients: Vec<usize>, queue: String, tally: Arc<Tally>) -> Result<()> {
        let mut tasks = JoinSet::new();
        for (share, application) in clients.chunks(clients.len().div_ceil(self.0.len())).zip(self.0) {
            tasks.spawn(application.consume_all(share.to_vec(), queue.clone(), Arc::clone(&tally)));
        }
        tasks.join_next().await.context("there are no clients")??
    }
}
