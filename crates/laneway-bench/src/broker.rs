//! What a workload needs of a broker, and the messages that it sends.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Messages that a consumer asks for at a time.
pub(crate) const PREFETCH: usize = 64;

const MESSAGE_BYTES: usize = 256;
const STAMP_DIGITS: usize = 16;

/// Messages between push and ack for every three nodes, in workloads with consumers.
const UNACKED_MAX: usize = 2_000;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
static FILLER: LazyLock<String> = LazyLock::new(|| Alphanumeric.sample_string(&mut rand::rng(), 1 << 20));

/// `client` numbers spread over the nodes.
pub(crate) trait Broker: Clone + Send + Sync + 'static {
    async fn create(&self, queue: &str) -> Result<()>;

    async fn delete(&self, queue: &str) -> Result<()>;

    /// Returns when the broker has confirmed all `count` messages.
    fn push(
        &self,
        client: usize,
        queue: &str,
        count: u64,
        due: Instant,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Receives and acks until it is dropped. An ack counts once it is confirmed, where a client can tell.
    fn consume(
        self,
        client: usize,
        queue: String,
        tally: Arc<Tally>,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Consumes as all these clients, until one ends.
    fn consume_all(
        self,
        clients: Vec<usize>,
        queue: String,
        tally: Arc<Tally>,
    ) -> impl Future<Output = Result<()>> + Send {
        async move {
            let consume = |client| self.clone().consume(client, queue.clone(), Arc::clone(&tally));
            let mut tasks: JoinSet<_> = clients.into_iter().map(consume).collect();
            tasks.join_next().await.context("there are no clients")??
        }
    }
}

pub(crate) fn payload(due: Instant) -> String {
    stamp(due) + filler()
}

/// The time at which a message was due, as the start of its payload.
pub(crate) fn stamp(due: Instant) -> String {
    format!("{:0STAMP_DIGITS$}", due.duration_since(*EPOCH).as_micros())
}

/// The rest of a payload.
pub(crate) fn filler() -> &'static str {
    &FILLER[rand::random_range(0..FILLER.len() - MESSAGE_BYTES)..][..MESSAGE_BYTES - STAMP_DIGITS]
}

#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) done: AtomicU64,
    pub(crate) credit: Semaphore,
    latencies_ms: Mutex<Vec<f64>>,
}

impl Tally {
    pub(crate) fn new(scale: usize) -> Arc<Self> {
        Arc::new(Self {
            done: AtomicU64::new(0),
            credit: Semaphore::new(UNACKED_MAX * scale),
            latencies_ms: Mutex::default(),
        })
    }

    pub(crate) fn received(&self, payload: &[u8]) -> Result<()> {
        let stamp = str::from_utf8(payload.get(..STAMP_DIGITS).context("a payload is truncated")?)?;
        let latency = (*EPOCH + Duration::from_micros(stamp.parse()?)).elapsed();
        self.latencies_ms.lock().push(latency.as_secs_f64() * 1e3);
        Ok(())
    }

    pub(crate) fn acked(&self, count: usize) {
        self.done.fetch_add(count as u64, Relaxed);
        self.credit.add_permits(count);
    }

    pub(crate) fn take_latencies_ms(&self) -> Vec<f64> {
        std::mem::take(&mut self.latencies_ms.lock())
    }
}
