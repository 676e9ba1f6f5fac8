//! What more nodes give.

use anyhow::Result;

use crate::Args;
use crate::cluster::Cluster;
use crate::library::Library;
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::{Sample, Workload};

/// One machine cannot show more throughput, but the busiest node bounds it.
pub(crate) async fn capacity(args: &Args) -> Result<String> {
    let busiest = async |nodes: u16| {
        let (cluster, client) = Cluster::dev(&args.binary, nodes, Some(2 * nodes)).await?;
        let cycle = Workload::Cycle {
            queues: 1,
            rate: None,
        };
        let http = cycle.run(&cluster, &client, args.window()).await?;
        let library = cycle.run(&cluster, &Library::new(client)?, args.window()).await?;
        anyhow::Ok([http, library])
    };
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push((busiest(3).await?, busiest(9).await?));
    }
    let mut table = HEADER.to_owned();
    for (side, client) in ["over HTTP", "through the library"].into_iter().enumerate() {
        let ratios = |cost: fn(&Sample) -> f64| {
            let ratios = rounds
                .iter()
                .map(|(three, nine)| cost(&three[side]) / cost(&nine[side]));
            spread(&ratios.collect::<Vec<_>>())
        };
        let (cpu, written) = (
            ratios(|sample| sample.busiest_cpu_us),
            ratios(|sample| sample.busiest_written_bytes),
        );
        table += &format!("| capacity of 9 nodes over 3 {client}, by CPU | {cpu} |\n");
        table += &format!("| the same, by bytes written | {written} |\n");
    }
    Ok(table)
}
