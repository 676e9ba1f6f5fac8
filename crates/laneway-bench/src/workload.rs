//! The workloads, which are the same for all brokers. Any failed request fails the run.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use laneway_rig::Usage;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::broker::{Broker, Tally};
use crate::cluster::Cluster;

/// Clients for every three nodes.
const PRODUCERS: usize = 64;
const CONSUMERS: usize = 16;
const WARM_UP: Duration = Duration::from_secs(1);
const OVERTIME_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Workload {
    Push {
        batch: u64,
        in_flight: usize,
    },
    /// Single pushes, with consumers. At a fixed `rate`, latency counts from when a message was due.
    Cycle {
        queues: usize,
        rate: Option<u32>,
    },
    Drain {
        messages: u64,
    },
}

pub(crate) const CYCLE: Workload = Workload::Cycle {
    queues: 1,
    rate: None,
};

pub(crate) const PACED: Workload = Workload::Cycle {
    queues: 1,
    rate: Some(1_000),
};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) per_second: f64,
    /// Median from push to delivery.
    pub(crate) latency_ms: f64,
    /// Of all nodes, per message.
    pub(crate) cpu_us: f64,
    pub(crate) resident_mib: f64,
    pub(crate) proportional_mib: f64,
    /// Of the node that used the most, per message.
    pub(crate) busiest_cpu_us: f64,
    pub(crate) busiest_written_bytes: f64,
}

impl Workload {
    pub(crate) async fn run(
        self,
        cluster: &Cluster,
        broker: &impl Broker,
        window: Duration,
    ) -> Result<Sample> {
        let count = if let Self::Cycle { queues, .. } = self {
            queues
        } else {
            1
        };
        let prefix: u32 = rand::random();
        let queues: Vec<_> = (0..count).map(|number| format!("q{prefix}-{number}")).collect();
        let run = async {
            for queue in &queues {
                broker.create(queue).await?;
            }
            sleep(WARM_UP / 2).await;
            let sample = self.measure(cluster, broker, &queues, window).await?;
            // A push that is still in flight would create its queue again.
            sleep(WARM_UP / 4).await;
            for queue in &queues {
                broker.delete(queue).await?;
            }
            Ok(sample)
        };
        timeout(window + OVERTIME_MAX, run)
            .await
            .with_context(|| format!("{self:?} is stuck"))?
    }

    /// Runs on queues that exist, and leaves them.
    pub(crate) async fn measure(
        self,
        cluster: &Cluster,
        broker: &impl Broker,
        queues: &[String],
        window: Duration,
    ) -> Result<Sample> {
        let (tally, mut tasks) = (Tally::new(cluster.scale()), JoinSet::new());
        let queue = |client: usize| queues[client % queues.len()].clone();
        let mut backlog = None;
        match self {
            Self::Push { batch, in_flight } => {
                for client in 0..in_flight {
                    tasks.spawn(push(
                        broker.clone(),
                        client,
                        queue(client),
                        batch,
                        Arc::clone(&tally),
                    ));
                }
            }
            Self::Cycle { rate, .. } => {
                for client in 0..PRODUCERS * cluster.scale() {
                    tasks.spawn(produce(
                        broker.clone(),
                        client,
                        queue(client),
                        rate,
                        Arc::clone(&tally),
                    ));
                }
            }
            Self::Drain { messages } => backlog = Some(fill(broker, &queues[0], messages).await?),
        }
        if !matches!(self, Self::Push { .. }) {
            for (first, queue) in queues.iter().enumerate() {
                let clients = (first..CONSUMERS * cluster.scale()).step_by(queues.len());
                let (broker, tally) = (broker.clone(), Arc::clone(&tally));
                tasks.spawn(broker.consume_all(clients.collect(), queue.clone(), tally));
            }
        }
        if backlog.is_none() {
            sleep(WARM_UP).await;
        }
        tally.take_latencies_ms();
        let (started, usage, before) = (Instant::now(), cluster.usage_by_node()?, tally.done.load(Relaxed));
        while backlog.map_or_else(
            || started.elapsed() < window,
            |all| tally.done.load(Relaxed) < all,
        ) {
            sleep(Duration::from_millis(10)).await;
            if let Some(ended) = tasks.try_join_next() {
                ended??;
            }
        }
        let done = (tally.done.load(Relaxed) - before) as f64;
        ensure!(done > 0.0, "{self:?} made no progress");
        Sample::since(cluster, started, &usage, done, &tally)
    }
}

impl Sample {
    /// `before` is what each node had used at `started`, and `done` counts the messages since then.
    fn since(
        cluster: &Cluster,
        started: Instant,
        before: &[Usage],
        done: f64,
        tally: &Tally,
    ) -> Result<Self> {
        let nodes: Vec<_> = cluster.usage_by_node()?.into_iter().zip(before).collect();
        let per_message = |used: fn(&Usage) -> f64| {
            nodes
                .iter()
                .map(move |(now, then)| (used(now) - used(then)).max(0.0) / done)
        };
        let cpu_us = per_message(|usage| usage.cpu_seconds * 1e6);
        let written = per_message(|usage| usage.written_bytes as f64);
        Ok(Self {
            per_second: done / started.elapsed().as_secs_f64(),
            cpu_us: cpu_us.clone().sum(),
            busiest_cpu_us: cpu_us.fold(0.0, f64::max),
            busiest_written_bytes: written.fold(0.0, f64::max),
            resident_mib: cluster.resident_mib()?,
            proportional_mib: cluster.proportional_mib()?,
            latency_ms: median(tally.take_latencies_ms()),
        })
    }
}

async fn push(
    broker: impl Broker,
    client: usize,
    queue: String,
    batch: u64,
    tally: Arc<Tally>,
) -> Result<()> {
    loop {
        broker.push(client, &queue, batch, Instant::now()).await?;
        tally.done.fetch_add(batch, Relaxed);
    }
}

async fn produce(
    broker: impl Broker,
    client: usize,
    queue: String,
    rate: Option<u32>,
    tally: Arc<Tally>,
) -> Result<()> {
    let gap = rate.map(|rate| Duration::from_secs(1) / rate);
    let mut due = Instant::now() + gap.unwrap_or_default() * u32::try_from(client)?;
    let producers = u32::try_from(PRODUCERS)?;
    loop {
        tally.credit.acquire().await?.forget();
        due = gap.map_or_else(Instant::now, |gap| due + gap * producers);
        if gap.is_some() {
            sleep_until(due).await;
        }
        broker.push(client, &queue, 1, due).await?;
    }
}

/// Pushes `messages`, rounded down to whole batches, and returns their number.
async fn fill(broker: &impl Broker, queue: &str, messages: u64) -> Result<u64> {
    let batches = messages / 8 / 100;
    let producer = |client| async move {
        for _ in 0..batches {
            broker.push(client, queue, 100, Instant::now()).await?;
        }
        anyhow::Ok(batches * 100)
    };
    Ok(try_join_all((0..8).map(producer)).await?.iter().sum())
}

/// NaN if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values
        .get(values.len() / 2)
        .map_or(f64::NAN, |upper| upper.midpoint(values[(values.len() - 1) / 2]))
}
