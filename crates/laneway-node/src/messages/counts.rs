//! Message counts per queue.

use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{Age, Position};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::first_in;
use super::{Error, Messages, Queue, QueueCounts};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Lanes per partition that the age of the oldest message is estimated from.
const AGE_SAMPLE_LANES: usize = 64;

/// Queues counted in one turn of the partition's actor.
const QUEUES_PER_QUERY: usize = 128;

impl Messages {
    /// The counts of each queue. Each partition's share is exact, but the partitions are read at different moments.
    pub async fn counts(&self, queues: &[Arc<Queue>]) -> Result<Vec<QueueCounts>, Error> {
        let shares = Box::pin(self.router.ask_all(Count(ids(queues)))).await?;
        Ok(sum(queues.len(), shares))
    }

    /// The cluster-wide counts of the queues of every project.
    pub async fn all_counts(&self) -> Result<Vec<(Arc<Queue>, QueueCounts)>, Error> {
        let queues: Vec<_> = self.catalog(|catalog| catalog.queues().cloned().collect());
        let counts = self.counts(&queues).await?;
        Ok(queues.into_iter().zip(counts).collect())
    }

    /// The counts of all queues, over the partitions that this node leads.
    pub async fn local_counts(&self) -> Vec<(Arc<Queue>, QueueCounts)> {
        let queues: Vec<_> = self.catalog(|catalog| catalog.queues().cloned().collect());
        let (ids, mut shares) = (ids(&queues), Vec::new());
        for partition in &self.replicas.partitions() {
            if self.replicas.leads(partition.id)
                && let Ok(leader) = Leader::new(&self.replicas, partition)
            {
                shares.extend(leader.count(&ids).await);
            }
        }
        queues.into_iter().zip(sum(ids.len(), shares)).collect()
    }
}

fn ids(queues: &[Arc<Queue>]) -> Vec<QueueId> {
    queues.iter().map(|queue| queue.queue_id()).collect()
}

fn sum(queues: usize, shares: Vec<Vec<QueueCounts>>) -> Vec<QueueCounts> {
    let mut sums = vec![QueueCounts::default(); queues];
    for share in shares {
        for (sum, counts) in sums.iter_mut().zip(share) {
            sum.visible += counts.visible;
            sum.in_flight += counts.in_flight;
            sum.delayed += counts.delayed;
            sum.dead_lettered += counts.dead_lettered;
            sum.dead_lettered_total += counts.dead_lettered_total;
            sum.oldest_visible_age_ms = sum.oldest_visible_age_ms.max(counts.oldest_visible_age_ms);
        }
    }
    sums
}

/// One partition's share of the counts of these queues.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Count(Vec<QueueId>);

impl AtLeader for Count {
    const WRITES: bool = false;
    type Answer = Vec<QueueCounts>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        leader.count(&self.0).await
    }
}

impl Leader<'_> {
    async fn count(&self, queues: &[QueueId]) -> Result<Vec<QueueCounts>, RequestError> {
        let mut all = Vec::with_capacity(queues.len());
        for queues in queues.chunks(QUEUES_PER_QUERY) {
            let queues = queues.to_vec();
            let sampled = self.query(move |tables, now| {
                let head = |message: MessageView<'_>| (message.position, message.age());
                let heads = |queue| {
                    tables
                        .visible_heads(queue)
                        .take(AGE_SAMPLE_LANES)
                        .map(head)
                        .collect::<Vec<_>>()
                };
                let samples = queues
                    .iter()
                    .map(|queue| (counts_of(tables, *queue), heads(*queue)));
                (now.wall, samples.collect::<Vec<_>>())
            });
            let (now, samples) = sampled.await?;
            let aged = self.on_disk(move |store| {
                let sent = |(at, age): (Position, Option<Age>)| {
                    let pinned = || {
                        Some(
                            first_in(store, at.lane, at.offset..at.offset.plus(1))
                                .ok()??
                                .since,
                        )
                    };
                    age.map(|age| age.since)
                        .or_else(|| store.stamp_near(at.lane, at.offset))
                        .or_else(pinned)
                };
                let aged = samples.into_iter().map(|(counts, heads)| {
                    let oldest = heads.into_iter().filter_map(sent).min();
                    QueueCounts {
                        oldest_visible_age_ms: oldest.map(|sent| now.0.saturating_sub(sent.0) / 1000),
                        ..counts
                    }
                });
                Ok(aged.collect::<Vec<_>>())
            });
            all.extend(aged.await?);
        }
        Ok(all)
    }
}

fn counts_of(tables: &MessageTables, queue: QueueId) -> QueueCounts {
    let counts = tables.counts(queue);
    QueueCounts {
        visible: counts.visible,
        in_flight: counts.in_flight + counts.moving,
        delayed: counts.delayed,
        dead_lettered: tables.dead_lettered(queue),
        dead_lettered_total: tables.dead_lettered_total(queue),
        oldest_visible_age_ms: None,
    }
}
