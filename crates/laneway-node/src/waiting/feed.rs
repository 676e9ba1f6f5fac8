//! Forwards the readiness of the replicas here to subscribed gateways that have no replica of the partition.
//!
//! Delivery is best effort. Every renewal of a subscription returns the current state, which repairs a lost
//! update.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{PartitionId, QueueId};
use laneway_raft::Peers;
use laneway_replica::ready::{Consumer, ReadyKey, ReadySink};
use laneway_storage::codec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Board, Probe, Query, Waiters};
use crate::api::RequestError;
use crate::routing::{AtLeader, Verb};

const SUBSCRIPTION_TTL: Duration = Duration::from_secs(3);
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The first update goes out at once. Those that follow within this time share one call.
const BATCH_PAUSE: Duration = Duration::from_millis(10);

/// Receives what the local replicas publish.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    pub(super) board: Arc<Board>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When each node's subscription expires.
    subscribers: BTreeMap<(PartitionId, Query), BTreeMap<u16, Instant>>,
    outboxes: BTreeMap<u16, (ReadyUpdates, Arc<Notify>)>,
    next_sweep: Option<Instant>,
}

/// The newest count of each key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadyUpdates(BTreeMap<(PartitionId, ReadyKey), usize>);

impl ReadySink for Feed {
    fn publish(&self, partition: PartitionId, key: &ReadyKey, count: usize) {
        self.board.publish(partition, key, count);
        let State {
            subscribers,
            outboxes,
            ..
        } = &mut *self.state.lock();
        if subscribers.is_empty() {
            return;
        }
        let matching =
            [Some(key.queue), None].map(|queue| subscribers.get(&(partition, (key.consumer.clone(), queue))));
        let now = Instant::now();
        for (node, expires) in matching.into_iter().flatten().flatten() {
            if *expires > now
                && let Some((updates, filled)) = outboxes.get_mut(node)
            {
                updates.0.insert((partition, key.clone()), count);
                filled.notify_one();
            }
        }
    }

    fn has_waiters(&self, key: &ReadyKey, count: usize) -> bool {
        self.board.has_waiters(key, count)
    }

    fn reset(&self, partition: PartitionId) {
        self.board.reset(partition);
    }
}

impl Feed {
    fn subscribe(&self, node: u16, partition: PartitionId, queries: &[Query]) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if state.next_sweep.is_none_or(|at| at <= now) {
            state.next_sweep = Some(now + SUBSCRIPTION_TTL);
            state
                .subscribers
                .retain(|_, nodes| nodes.values().any(|expires| *expires > now));
        }
        for query in queries {
            state
                .subscribers
                .entry((partition, query.clone()))
                .or_default()
                .insert(node, now + SUBSCRIPTION_TTL);
        }
    }

    /// Runs until aborted.
    pub(super) async fn send_to(self: Arc<Self>, peers: Peers, node: u16) {
        let filled = Arc::clone(&self.state.lock().outboxes.entry(node).or_default().1);
        loop {
            filled.notified().await;
            let updates = std::mem::take(&mut self.state.lock().outboxes.entry(node).or_default().0);
            if !updates.0.is_empty() {
                let body = vec![
                    Bytes::from_static(&[ReadyUpdates::NUMBER]),
                    codec::encode(&updates).into(),
                ];
                drop(peers.call(node, SEND_TIMEOUT, body).await);
                tokio::time::sleep(BATCH_PAUSE).await;
            }
        }
    }
}

/// Starts or renews subscriptions, and returns what is ready now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Subscribe {
    pub(super) node: u16,
    pub(super) queries: Vec<(Consumer, Option<QueueId>)>,
}

impl AtLeader<Waiters> for Subscribe {
    const WRITES: bool = false;
    type Answer = Vec<(ReadyKey, usize)>;

    async fn run(self, waiters: &Waiters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        waiters.feed.subscribe(self.node, group, &self.queries);
        let probe = Probe {
            queries: self.queries,
            linearizable: false,
        };
        Ok(probe.run(&waiters.replicas, group).await?.answer.ready)
    }
}

impl Waiters {
    pub(crate) async fn receive_updates(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let ReadyUpdates(updates) = codec::decode(body).map_err(|error| error.to_string())?;
        for ((partition, key), count) in updates {
            self.board.publish(partition, &key, count);
        }
        Ok(Vec::new())
    }
}
