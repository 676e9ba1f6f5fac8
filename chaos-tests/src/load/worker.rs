//! Producers and consumers of a load run.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::Semaphore;

use super::{Workload, messages};
use crate::api::{PopQuery, PushBody};
use crate::payload::{read_sized_payload, sized_payload};
use crate::peer::Peer;
use crate::stats::Latencies;

/// Bytes of a message.
const PAYLOAD_BYTES: usize = 256;

/// Lanes of one pop.
const POP_LANES: u32 = 4;

/// The group that consumes.
const GROUP: &str = "workers";

/// Longest park of a pop: a consumer must see the end of the run soon.
const POP_WAIT_MS: u64 = 500;

/// Permits for messages between push and ack.
#[derive(Debug)]
pub(super) struct Room(Semaphore);

impl Room {
    pub(super) fn new(open_max: u32) -> Self {
        Self(Semaphore::new(usize::try_from(open_max).unwrap_or(usize::MAX)))
    }
}

/// What a run is aimed at.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The nodes; the workers are spread over them.
    pub(crate) authorities: Vec<Arc<str>>,
    pub(crate) queue: String,
    pub(crate) lanes: u32,
    pub(crate) transaction_ids: bool,
    /// Times of a run count from here.
    pub(crate) epoch: Instant,
    /// Since `epoch`: what ends in here counts, and work stops at its end.
    pub(crate) measured: Range<Duration>,
}

impl Target {
    /// A run that is measured from its begin.
    pub(crate) fn of(authorities: Vec<Arc<str>>, queue: &str, length: Duration) -> Self {
        Self {
            authorities,
            queue: queue.to_owned(),
            lanes: 16,
            transaction_ids: false,
            epoch: Instant::now(),
            measured: Duration::ZERO..length,
        }
    }

    /// Makes the queue and registers the group.
    pub(crate) async fn prepare(&self, peer: &mut Peer, workload: &Workload) -> anyhow::Result<()> {
        if workload.message_queue {
            return messages::create(peer, &self.queue).await;
        }
        peer.configure(&self.queue, serde_json::json!({"leaseTime": 30, "retryLimit": 4}))
            .await?;
        peer.pop(&self.query(1, None)).await?;
        Ok(())
    }

    fn query(&self, batch: u32, wait_ms: Option<u64>) -> PopQuery<'_> {
        PopQuery {
            queue: &self.queue,
            lane: None,
            group: Some(GROUP),
            mode: Some("all"),
            batch,
            lanes_max: POP_LANES,
            wait_ms,
            lease_seconds: None,
            auto_ack: false,
        }
    }
}

/// What one worker did in the measured window.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) pushed: u64,
    pub(crate) acked: u64,
    pub(crate) latencies: Latencies,
}

impl Tally {
    pub(crate) fn merge(&mut self, other: Self) {
        self.pushed += other.pushed;
        self.acked += other.acked;
        self.latencies.merge(other.latencies);
    }
}

/// One connection that produces or consumes.
#[derive(Debug)]
pub(super) struct Worker {
    number: u32,
    target: Arc<Target>,
    room: Option<Arc<Room>>,
    peer: Peer,
    tally: Tally,
}

impl Worker {
    pub(super) fn new(number: u32, target: &Arc<Target>, room: Option<Arc<Room>>) -> Self {
        let at = usize::try_from(number).unwrap_or(0) % target.authorities.len();
        let peer = Peer::new(&target.authorities[at]);
        Self {
            number,
            target: Arc::clone(target),
            room,
            peer,
            tally: Tally::default(),
        }
    }

    /// Pushes each batch into the next lane. Without consumers, the latency is that of the call.
    pub(super) async fn produce(mut self, workload: Workload) -> anyhow::Result<Tally> {
        let (batch, timed) = (workload.batch, workload.consumers == 0);
        let lanes: Vec<String> = (0..self.target.lanes).map(|lane| format!("{lane}")).collect();
        let mut sent = 0_u64;
        while self.target.epoch.elapsed() < self.target.measured.end {
            if let Some(room) = &self.room {
                let open = tokio::time::timeout(self.left(), room.0.acquire_many(batch)).await;
                let Ok(open) = open else { break };
                open?.forget();
            }
            let started = self.target.epoch.elapsed();
            let turn = u64::from(self.number) + sent;
            let lane = &lanes[usize::try_from(turn % lanes.len() as u64)?];
            let first = u64::from(self.number) << 40 | (sent * u64::from(batch));
            let numbers = first..first + u64::from(batch);
            let micros = u64::try_from(started.as_micros())?;
            if workload.message_queue {
                let bodies: Vec<_> = numbers
                    .map(|number| sized_payload(number, micros, PAYLOAD_BYTES))
                    .collect();
                messages::send(&mut self.peer, &self.target.queue, &bodies).await?;
            } else {
                self.peer.push(self.body(lane, numbers, micros)).await?;
            }
            sent += 1;
            let ended = self.target.epoch.elapsed();
            if self.target.measured.contains(&ended) {
                self.tally.pushed += u64::from(batch);
                if timed {
                    self.tally.latencies.add(ended.saturating_sub(started));
                }
            }
        }
        Ok(self.tally)
    }

    fn body(&self, lane: &str, numbers: Range<u64>, micros: u64) -> PushBody {
        let mut body = PushBody::default();
        for number in numbers {
            // As long as the text of a UUID.
            let id = self
                .target
                .transaction_ids
                .then(|| format!("{number:016x}-{number:019x}"));
            body.item(
                &self.target.queue,
                lane,
                id.as_deref(),
                &sized_payload(number, micros, PAYLOAD_BYTES),
            );
        }
        body
    }

    /// Pops and completes; the latency is from the push call to the receipt.
    pub(super) async fn consume(mut self, workload: Workload) -> anyhow::Result<Tally> {
        while self.target.epoch.elapsed() < self.target.measured.end {
            let count = match workload.message_queue {
                true => self.receive_and_ack(workload.pop_batch).await?,
                false => self.pop_and_ack(workload.pop_batch).await?,
            };
            if let Some(room) = &self.room {
                room.0.add_permits(count);
            }
            if self.target.measured.contains(&self.target.epoch.elapsed()) {
                self.tally.acked += count as u64;
            }
        }
        Ok(self.tally)
    }

    async fn pop_and_ack(&mut self, batch: u32) -> anyhow::Result<usize> {
        let query = self.target.query(batch, Some(POP_WAIT_MS));
        let popped = self.peer.pop(&query).await?;
        if !popped.messages.is_empty() {
            self.add_latencies(popped.messages.iter().map(|message| message.data.get()))?;
            self.peer.complete(&popped, Some(GROUP)).await?;
        }
        Ok(popped.messages.len())
    }

    async fn receive_and_ack(&mut self, batch: u32) -> anyhow::Result<usize> {
        let received = messages::receive(&mut self.peer, &self.target.queue, batch).await?;
        if !received.is_empty() {
            self.add_latencies(received.iter().map(|message| message.body.get()))?;
            messages::ack(&mut self.peer, &self.target.queue, &received).await?;
        }
        Ok(received.len())
    }

    fn add_latencies<'a>(&mut self, payloads: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
        let now = self.target.epoch.elapsed();
        if self.target.measured.contains(&now) {
            for payload in payloads {
                let (_, micros) = read_sized_payload(payload).context("unknown payload")?;
                self.tally
                    .latencies
                    .add(now.saturating_sub(Duration::from_micros(micros)));
            }
        }
        Ok(())
    }

    fn left(&self) -> Duration {
        self.target
            .measured
            .end
            .saturating_sub(self.target.epoch.elapsed())
    }
}
