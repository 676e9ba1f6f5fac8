//! The jobs that a fixed number of workers finish while producers send more than the node can bear.
//!
//! The node is held to a small share of a core, so that one machine can offer it three times too much.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::value_parser;
use futures_util::future::join_all;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Args;
use crate::broker::{Broker, filler};
use crate::cluster::Cluster;
use crate::laneway::Laneway;
use crate::messages::MessageQueues;
use crate::workload::median;

const HEADER: &str = "| Load | Accepted/s | 429/s | Failed or unsent/s | Finished jobs/s | Of the best | Median send | Median ack | Workers' errors |\n\
                      | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n";

/// The producers that find the bearable load.
const PRODUCERS: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The node's share of a core.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    cpu_percent: u16,
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=1_000))]
    workers: u16,
    /// The jobs that a worker receives, and then acknowledges, at a time.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..=100))]
    batch: u16,
    /// The most sends in progress. One that finds no connection counts as unsent.
    #[arg(long, default_value_t = 8_000, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Multiples of the bearable load. Each runs for six times `--seconds`, of which the last four count.
    #[arg(long, value_delimiter = ',', default_value = "1,2,3", value_parser = value_parser!(u8).range(1..))]
    loads: Vec<u8>,
}

#[derive(Default)]
struct Counts {
    send_ms: Vec<f64>,
    ack_ms: Vec<f64>,
    rejected: usize,
    failed: usize,
    finished: usize,
    worker_errors: usize,
}

struct Load {
    producers: MessageQueues,
    /// Workers keep their own connections.
    workers: MessageQueues,
    counts: Mutex<Counts>,
    /// Bounds the unfinished jobs while the bearable load is measured.
    credit: Semaphore,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    let (cluster, client) = Cluster::sized_for(&args.binary, options.cpu_percent / 100)?;
    let load = Arc::new(Load {
        workers: MessageQueues(Laneway::new(client.addresses().to_vec())),
        producers: MessageQueues(client),
        counts: Mutex::default(),
        credit: Semaphore::new(PRODUCERS + 2 * usize::from(options.workers) * usize::from(options.batch)),
    });
    load.producers.create("overload").await?;
    let work = |_| Arc::clone(&load).work(options.batch);
    let _workers: JoinSet<_> = (0..options.workers).map(work).collect();
    tokio::select! {
        table = measure(&load, options, 4 * args.window()) => table,
        Err(error) = cluster.throttle(f64::from(options.cpu_percent) / 100.0) => Err(error),
    }
}

async fn measure(load: &Arc<Load>, options: &Options, window: Duration) -> Result<String> {
    let rate = |count: usize| count as f64 / window.as_secs_f64();
    let producers = join_all((0..PRODUCERS).map(|_| load.keep_pace()));
    let bearable = load.count_during(window, producers).await;
    ensure!(bearable.finished > 0, "no job finished: raise --cpu-percent");
    let (per_second, mut best) = (rate(bearable.finished), bearable.finished);
    let mut phases = vec![("bearable".to_owned(), bearable)];
    let mut sends = JoinSet::new();
    for &factor in &options.loads {
        let offer = load.offer(
            per_second * f64::from(factor),
            options.connections.into(),
            &mut sends,
        );
        let counts = load.count_during(window, offer).await;
        best = best.max(counts.finished);
        phases.push((format!("{factor} × bearable"), counts));
    }
    let ms = |all: Vec<f64>| {
        if all.is_empty() {
            "–".to_owned()
        } else {
            format!("{:.0} ms", median(all))
        }
    };
    let mut table = HEADER.to_owned();
    for (name, counts) in phases {
        let [accepted, rejected, failed, finished] = [
            counts.send_ms.len(),
            counts.rejected,
            counts.failed,
            counts.finished,
        ]
        .map(rate);
        table += &format!(
            "| {name} | {accepted:.0} | {rejected:.0} | {failed:.0} | {finished:.0} | {:.2} | {} | {} | {} |\n",
            finished / rate(best),
            ms(counts.send_ms),
            ms(counts.ack_ms),
            counts.worker_errors
        );
    }
    Ok(table)
}

impl Load {
    /// Counts for `window`, after half as long a warm-up.
    async fn count_during(&self, window: Duration, producers: impl Future) -> Counts {
        let wait = async {
            sleep(window / 2).await;
            *self.counts.lock() = Counts::default();
            sleep(window).await;
        };
        tokio::select! {
            () = wait => {}
            _ = producers => {}
        }
        std::mem::take(&mut self.counts.lock())
    }

    /// Sends jobs as fast as the workers finish them.
    async fn keep_pace(&self) {
        while let Ok(permit) = self.credit.acquire().await {
            if self.send().await {
                permit.forget();
            }
        }
    }

    /// Starts sends on schedule, without waiting for responses.
    async fn offer(self: &Arc<Self>, per_second: f64, connections: usize, sends: &mut JoinSet<bool>) {
        let mut due = Instant::now();
        loop {
            sleep_until(due).await;
            due += Duration::from_secs_f64(1.0 / per_second);
            while sends.try_join_next().is_some() {}
            if sends.len() < connections {
                let load = Arc::clone(self);
                sends.spawn(async move { load.send().await });
            } else {
                self.counts.lock().failed += 1;
            }
        }
    }

    /// Returns whether the job was accepted.
    async fn send(&self) -> bool {
        let (body, start) = (filler(), Instant::now());
        let job = format!(r#"{{"messages":[{{"body":"{body}","attributes":{{"job":"add"}},"keep":"1h"}}]}}"#);
        let result = self
            .producers
            .post_items(0, "/v1/queues/overload/messages", job)
            .await;
        let mut counts = self.counts.lock();
        match &result {
            Ok(_) => counts.send_ms.push(start.elapsed().as_secs_f64() * 1e3),
            Err(error) if error.downcast_ref() == Some(&StatusCode::TOO_MANY_REQUESTS) => {
                counts.rejected += 1
            }
            Err(_) => counts.failed += 1,
        }
        result.is_ok()
    }

    async fn work(self: Arc<Self>, batch: u16) {
        loop {
            if self.finish_batch(batch).await.is_err() {
                self.counts.lock().worker_errors += 1;
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn finish_batch(&self, batch: u16) -> Result<()> {
        let options = json!({"maxMessages": batch, "waitTime": 20}).to_string();
        let received = self
            .workers
            .0
            .call(0, "POST", "/v1/queues/overload/receive", options)
            .await?;
        let received: Value = serde_json::from_slice(&received)?;
        let jobs = received["messages"].as_array().into_iter().flatten();
        let acks: Vec<_> = jobs
            .map(|job| json!({"receipt": job["receipt"], "result": 5}))
            .collect();
        if acks.is_empty() {
            return Ok(());
        }
        let (acks, start) = (json!({"receipts": acks}).to_string(), Instant::now());
        let finished = self
            .workers
            .post_items(0, "/v1/queues/overload/ack", acks)
            .await?;
        self.credit.add_permits(finished);
        let mut counts = self.counts.lock();
        counts.finished += finished;
        counts.ack_ms.push(start.elapsed().as_secs_f64() * 1e3);
        Ok(())
    }
}
