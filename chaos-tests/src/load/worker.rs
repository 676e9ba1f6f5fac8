//! Producers and consumers of a load run.

use std::sync::Arc;
use std::time::Instant;

use anyhow::ensure;
use tokio::sync::Semaphore;

use super::{Workload, messages};
use crate::api::{PopQuery, PushBody};
use crate::payload::{read_sized_payload, sized_payload};
use crate::peer::Peer;

/// Bytes of a message.
const PAYLOAD_BYTES: usize = 256;

/// Lanes of the queue.
const LANES: u64 = 16;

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
    /// When work stops.
    pub(crate) end: Instant,
}

impl Target {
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

/// What one worker did before the end of the run.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) pushed: u64,
    pub(crate) acked: u64,
}

impl Tally {
    pub(crate) fn merge(&mut self, other: Self) {
        self.pushed += other.pushed;
        self.acked += other.acked;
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

    /// Pushes each batch into the next lane.
    pub(super) async fn produce(mut self, workload: Workload) -> anyhow::Result<Tally> {
        let (batch, end) = (u64::from(workload.batch), self.target.end);
        let mut sent = 0_u64;
        while Instant::now() < end {
            if let Some(room) = &self.room {
                let open = tokio::time::timeout_at(end.into(), room.0.acquire_many(workload.batch)).await;
                let Ok(open) = open else { break };
                open?.forget();
            }
            let first = u64::from(self.number) << 40 | (sent * batch);
            let payloads = (first..first + batch).map(|number| sized_payload(number, 0, PAYLOAD_BYTES));
            if workload.message_queue {
                messages::send(&mut self.peer, &self.target.queue, &Vec::from_iter(payloads)).await?;
            } else {
                let lane = ((u64::from(self.number) + sent) % LANES).to_string();
                let mut body = PushBody::default();
                for payload in payloads {
                    body.item(&self.target.queue, &lane, None, &payload);
                }
                self.peer.push(body).await?;
            }
            sent += 1;
            if Instant::now() < end {
                self.tally.pushed += batch;
            }
        }
        Ok(self.tally)
    }

    /// Pops and completes.
    pub(super) async fn consume(mut self, workload: Workload) -> anyhow::Result<Tally> {
        while Instant::now() < self.target.end {
            let count = match workload.message_queue {
                true => self.receive_and_ack(workload.pop_batch).await?,
                false => self.pop_and_ack(workload.pop_batch).await?,
            };
            if let Some(room) = &self.room {
                room.0.add_permits(count);
            }
            if Instant::now() < self.target.end {
                self.tally.acked += count as u64;
            }
        }
        Ok(self.tally)
    }

    async fn pop_and_ack(&mut self, batch: u32) -> anyhow::Result<usize> {
        let query = self.target.query(batch, Some(POP_WAIT_MS));
        let popped = self.peer.pop(&query).await?;
        if !popped.messages.is_empty() {
            check_payloads(popped.messages.iter().map(|message| message.data.get()))?;
            self.peer.complete(&popped, Some(GROUP)).await?;
        }
        Ok(popped.messages.len())
    }

    async fn receive_and_ack(&mut self, batch: u32) -> anyhow::Result<usize> {
        let received = messages::receive(&mut self.peer, &self.target.queue, batch).await?;
        if !received.is_empty() {
            check_payloads(received.iter().map(|message| message.body.get()))?;
            messages::ack(&mut self.peer, &self.target.queue, &received).await?;
        }
        Ok(received.len())
    }
}

fn check_payloads<'a>(mut payloads: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    ensure!(
        payloads.all(|payload| read_sized_payload(payload).is_some()),
        "unknown payload"
    );
    Ok(())
}
