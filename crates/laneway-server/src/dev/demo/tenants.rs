//! The demo's named jobs, whose tenants take turns. One tenant has a backlog behind its own limit.

use std::future::pending;
use std::time::Duration;

use anyhow::Result;
use laneway_client::wire::queues::Rate;
use laneway_client::{Client, Cluster, Failure, Job, NamedJob, NewMessage};
use serde::{Deserialize, Serialize};
use serde_json::{from_value, json};

use super::CUSTOMERS;

pub(super) const EXPORTS: &str = "demo-exports";

#[derive(Serialize, Deserialize)]
struct Export {
    report: usize,
}

/// Runs until a request fails.
pub(super) async fn run(clients: Vec<Client>) -> Result<()> {
    let queue = Cluster::new(clients)?.message_queue(EXPORTS);
    let settings = from_value(json!({"fairGroups": true}))?;
    Box::pin(queue.create_for_jobs(&settings)).await?;
    Box::pin(queue.group(CUSTOMERS[0]).limit(None, Some(Rate::at_most(1, 5)))).await?;
    let job = queue.job("export");
    let worker = queue.worker().concurrency(8).job(&job, export);
    tokio::select! {
        ended = Box::pin(worker.run(pending())) => Ok(ended?),
        ended = Box::pin(send(&job)) => ended,
    }
}

/// The first tenant asks for 300 reports at once, and the others for one a second. Unique keys bound the
/// backlog.
async fn send(job: &NamedJob<Export, usize>) -> Result<()> {
    for round in (0..600_usize).cycle() {
        let (report, is_burst) = (round % 300, round < 300);
        let tenant = CUSTOMERS[if is_burst { 0 } else { 1 + report % 5 }];
        let (key, keep) = (report.to_string(), Duration::from_secs(3600));
        let options = |message: NewMessage| message.lane(tenant).unique_key(key).keep(keep);
        Box::pin(job.send_with(&Export { report }, options)).await?;
        tokio::time::sleep(Duration::from_secs((!is_burst).into())).await;
    }
    Ok(())
}

async fn export(job: Job, Export { report }: Export) -> Result<usize, Failure> {
    job.log(format!("querying the orders of report {report}"));
    if report.is_multiple_of(24) && job.message().attempt() == 1 {
        job.log("the database has no free connection");
        return Err(Failure::Error(format!("query {} timed out", 48_000 + report)));
    }
    // A tenant is listed only while it has a job.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let rows = 120 + report * 7;
    job.log(format!("wrote {rows} rows to report-{report}.csv"));
    Ok(rows)
}
