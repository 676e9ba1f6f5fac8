//! `laneway ctl bench`: fills a temporary queue, drains it, and checks that every message arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use clap::builder::RangedU64ValueParser as Ranged;
use indicatif::ProgressBar;
use laneway_client::wire::{AckStatus, ConfigureRequest};
use laneway_client::{Ack, Client, Pop, Push};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::IgnoredAny;
use tokio::task::JoinSet;

use super::ack::first_failure;
use super::retry::{POLL_INTERVAL, random_id, retrying};
use super::shown;
use super::table::Table;
use super::terminal::{Exit, note, progress};
use crate::flags;
use crate::run::Signals;

const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;

/// Longer than a lease, so that a batch lost in a failover has time to come back.
const STALL_MAX: Duration = Duration::from_secs(60);
const LEASE_SECONDS: u64 = 30;

#[derive(Clone, Copy, Debug, Args, Serialize)]
#[command(after_help = "Example:\n  laneway ctl bench --messages 20000 --size 1KiB --batch 10")]
pub(super) struct BenchArgs {
    /// Messages in all.
    #[arg(long, short = 'n', default_value_t = 100_000, value_parser = Ranged::<usize>::new().range(1..=10_000_000))]
    messages: usize,
    /// Approximate payload size.
    #[arg(long, default_value = "256", value_parser = flags::bytes)]
    size: u32,
    /// Messages per request.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Concurrent requests.
    #[arg(long, default_value_t = 16, value_parser = Ranged::<usize>::new().range(1..=512))]
    clients: usize,
    /// Lanes to spread the batches over.
    #[arg(long, default_value_t = 64, value_parser = Ranged::<usize>::new().range(1..=100_000))]
    lanes: usize,
}

#[derive(Serialize)]
struct Report {
    options: BenchArgs,
    push: Rates,
    consume: Rates,
}

/// Latencies are per batch, and include retries.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Rates {
    seconds: f64,
    messages_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

/// What the clients of one phase share.
struct Phase {
    args: BenchArgs,
    client: Client,
    queue: String,
    next_batch: AtomicUsize,
    consumed: Vec<AtomicBool>,
    /// When each batch started and ended.
    batches: Mutex<Vec<(Instant, Instant)>>,
    bar: ProgressBar,
}

impl BenchArgs {
    pub(super) async fn run(self, client: &Client, json: bool) -> Result<String> {
        if (self.size as usize).saturating_mul(self.batch as usize * self.clients) > IN_FLIGHT_BYTES_MAX {
            bail!(Exit::Usage(
                "--size times --batch times --clients must be at most 256 MiB"
            ));
        }
        let (queue, mut signals) = (format!("bench-{}", random_id()), Signals::watch(false)?);
        client
            .configure(&ConfigureRequest {
                queue: queue.as_str().into(),
                ..ConfigureRequest::default()
            })
            .await?;
        let measure = async {
            let push = self.phase(client, &queue, Phase::produce).await?;
            let consume = self.phase(client, &queue, Phase::consume).await?;
            Ok(Report {
                options: self,
                push,
                consume,
            })
        };
        let report = tokio::select! {
            report = measure => report,
            signal = signals.next() => Err(anyhow!("stopped by {signal}")),
        };
        if report.is_err() {
            // A push that is still in flight would create the queue again.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if let Err(error) = client.delete_queue(&queue).await {
            note(&format!("cannot delete the queue {queue}: {error}"));
        }
        shown(json, &report?, describe)
    }

    async fn phase<F: Future<Output = Result<()>> + Send + 'static>(
        self,
        client: &Client,
        queue: &str,
        work: fn(Arc<Phase>) -> F,
    ) -> Result<Rates> {
        let phase = Arc::new(Phase {
            args: self,
            client: client.clone(),
            queue: queue.to_owned(),
            next_batch: AtomicUsize::new(0),
            consumed: (0..self.messages).map(|_| AtomicBool::new(false)).collect(),
            batches: Mutex::default(),
            bar: progress(Some(self.messages as u64)),
        });
        let started = Instant::now();
        let mut clients: JoinSet<_> = (0..self.clients).map(|_| work(Arc::clone(&phase))).collect();
        while let Some(ended) = clients.join_next().await {
            ended??;
        }
        let mut batches = phase.batches.lock();
        let seconds = (batches.last().context("no batch was completed")?.1 - started).as_secs_f64();
        batches.sort_unstable_by_key(|&(start, end)| end - start);
        let [p50_ms, p99_ms, max_ms] = [50, 99, 100].map(|percent| {
            let (start, end) = batches[(batches.len() * percent).div_ceil(100) - 1];
            (end - start).as_secs_f64() * 1000.0
        });
        Ok(Rates {
            seconds,
            messages_per_second: self.messages as f64 / seconds,
            p50_ms,
            p99_ms,
            max_ms,
        })
    }
}

impl Phase {
    async fn produce(self: Arc<Self>) -> Result<()> {
        let (size, padding) = (
            self.args.batch as usize,
            "x".repeat(self.args.size.saturating_sub(10) as usize),
        );
        loop {
            let index = self.next_batch.fetch_add(1, Relaxed);
            let lane = (index % self.args.lanes).to_string();
            let numbers = (index * size..self.args.messages).take(size);
            let batch = numbers
                .map(|number| Ok(Push::new(&self.queue, &(number, &padding))?.lane(&lane)))
                .collect::<Result<Vec<_>>>()?;
            if batch.is_empty() {
                return Ok(());
            }
            let (client, started) = (self.client.with_request_id(&random_id()), Instant::now());
            if let Some(error) = retrying(|| client.push(&batch))
                .await?
                .into_iter()
                .find_map(|result| result.error)
            {
                bail!("a push was rejected: {error}");
            }
            self.record(started, batch.len() as u64);
        }
    }

    async fn consume(self: Arc<Self>) -> Result<()> {
        let pop = Pop {
            batch: Some(self.args.batch),
            wait: Some(POLL_INTERVAL),
            lease_seconds: Some(LEASE_SECONDS),
            ..Pop::new(&self.queue)
        };
        let (total, mut done, mut advanced) = (self.args.messages as u64, 0, Instant::now());
        while self.bar.position() < total {
            let started = Instant::now();
            if self.bar.position() > done {
                (done, advanced) = (self.bar.position(), started);
            }
            ensure!(
                started - advanced < STALL_MAX,
                "only {done} of {total} messages were delivered"
            );
            let Some(popped) = retrying(|| self.client.pop(&pop)).await? else {
                continue;
            };
            let acks: Vec<_> = popped
                .messages
                .iter()
                .map(|message| Ack::of(message, AckStatus::Completed))
                .collect();
            if let Some(problem) = first_failure(&retrying(|| self.client.ack(&acks)).await?) {
                bail!("an ack was rejected: {problem}");
            }
            for message in &popped.messages {
                let (number, IgnoredAny): (usize, _) = serde_json::from_str(message.data.get())?;
                let is_new = self
                    .consumed
                    .get(number)
                    .is_some_and(|seen| !seen.swap(true, Relaxed));
                ensure!(is_new, "message {number} was settled twice, or never pushed");
            }
            self.record(started, acks.len() as u64);
        }
        Ok(())
    }

    fn record(&self, started: Instant, messages: u64) {
        self.batches.lock().push((started, Instant::now()));
        self.bar.inc(messages);
    }
}

fn describe(report: &Report) -> String {
    let mut table = Table::new([
        "PHASE",
        "MESSAGES/S",
        "SECONDS",
        "P50 (MS)",
        "P99 (MS)",
        "MAX (MS)",
    ]);
    for (name, rates) in [("push", &report.push), ("pop + ack", &report.consume)] {
        let [seconds, p50, p99, max] =
            [rates.seconds, rates.p50_ms, rates.p99_ms, rates.max_ms].map(|value| format!("{value:.2}"));
        table.row([
            name.to_owned(),
            format!("{:.0}", rates.messages_per_second),
            seconds,
            p50,
            p99,
            max,
        ]);
    }
    let BenchArgs {
        messages,
        size,
        batch,
        clients,
        lanes,
    } = report.options;
    format!(
        "{messages} messages of {size} bytes in batches of {batch}, {clients} clients, {lanes} lanes\n{table}"
    )
}
