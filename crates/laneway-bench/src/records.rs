//! What the records of finished jobs cost: their memory, and a page of their listing.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::messages::MessageQueues;
use crate::sizing::{SETTLE, warm_up};
use crate::workload::median;

pub(crate) const PARTITION_BYTES: &str = r#"laneway_memory_bytes{kind="partitions"}"#;

const QUEUE: &str = "/v1/queues/records";
const CLIENTS: u32 = 8;
const BATCH: u32 = 100;
const NAMES: u32 = 5;
const READS: usize = 21;
const PAGES: [&str; 3] = ["limit=100", "limit=100&name=job-0", "limit=100&state=failed"];

pub(crate) async fn run(args: &Args, jobs: u32) -> Result<String> {
    let (cluster, client) = Cluster::dev(&args.binary, 1, None).await?;
    warm_up(&client).await?;
    let queues = MessageQueues(client);
    queues.create("records").await?;
    let mut table = String::from(
        "| Finished jobs | Counted bytes each | Resident bytes each | A page | By name | None matches |\n",
    ) + "| --- | --- | --- | --- | --- | --- |\n";
    let (mut done, before) = (0, memory(&cluster, &queues).await?);
    for wanted in [jobs / 100, jobs] {
        let batches = wanted.saturating_sub(done).div_ceil(BATCH);
        try_join_all((0..CLIENTS).map(|client| finish_jobs(&queues, client, batches))).await?;
        done += batches * BATCH;
        sleep(SETTLE).await;
        let after = memory(&cluster, &queues).await?;
        let [counted, resident] = [0, 1].map(|at| (after[at] - before[at]) / f64::from(done));
        table += &format!("| {done} | {counted:.0} | {resident:.0} |");
        for query in PAGES {
            table += &format!(" {:.1} ms |", page_ms(&queues, query).await?);
        }
        table.push('\n');
    }
    Ok(table)
}

/// Sends one client's share of the batches, and acknowledges as many jobs with a result.
async fn finish_jobs(queues: &MessageQueues, client: u32, batches: u32) -> Result<()> {
    let job = |n| json!({"body": "{\"order\":7}", "attributes": {"job": format!("job-{}", n % NAMES)}, "keep": "1d"});
    let messages = json!({"messages": (0..BATCH).map(job).collect::<Vec<_>>()}).to_string();
    for _ in (client..batches).step_by(CLIENTS as usize) {
        let mut open = queues
            .post_items(0, &format!("{QUEUE}/messages"), messages.clone())
            .await?;
        while open > 0 {
            let options = json!({"maxMessages": open, "waitTime": 20}).to_string();
            let received = queues
                .0
                .call(0, "POST", &format!("{QUEUE}/receive"), options)
                .await?;
            let received: Value = serde_json::from_slice(&received)?;
            let all = received["messages"].as_array().into_iter().flatten();
            let acks: Vec<_> = all
                .map(|it| json!({"receipt": it["receipt"], "result": {"ok": true}}))
                .collect();
            ensure!(!acks.is_empty(), "a job did not arrive");
            let acks = json!({"receipts": acks}).to_string();
            open -= queues.post_items(0, &format!("{QUEUE}/ack"), acks).await?;
        }
    }
    Ok(())
}

/// What the node counts for its partitions' rows, and what it has resident.
async fn memory(cluster: &Cluster, queues: &MessageQueues) -> Result<[f64; 2]> {
    let counted = queues.0.metric(PARTITION_BYTES).await?;
    Ok([counted, cluster.usage()?.rss_bytes as f64])
}

async fn page_ms(queues: &MessageQueues, query: &str) -> Result<f64> {
    let (path, mut times) = (format!("/v1/jobs?{query}"), Vec::new());
    for _ in 0..READS {
        let start = Instant::now();
        queues.0.call(0, "GET", &path, String::new()).await?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(median(times))
}
