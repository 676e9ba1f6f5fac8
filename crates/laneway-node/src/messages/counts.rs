//! Message counts per queue.

use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{Age, Position};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_replica::Replicas;
use laneway_storage::payload::PayloadStore;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::first_in;
use super::{Error, Messages, Queue, QueueCounts, WallTime};
use crate::api::RequestError;
use crate::api::unsettled::Unsettled;
use crate::routing::AtLeader;

/// Lanes per partition that the age of the oldest message is estimated from.
const AGE_SAMPLE_LANES: usize = 64;

/// Queues counted in one turn of the partition's actor.
const QUEUES_PER_QUERY: usize = 128;

impl Messages {
    /// The counts of each queue. Each partition's share is exact, but the partitions are read at different
    /// moments.
    pub async fn counts(&self, queues: &[Arc<Queue>]) -> Result<Vec<QueueCounts>, Error> {
        let shares = Box::pin(self.router.ask_all(Count(ids(queues)))).await?;
        Ok(sum(queues.len(), shares))
    }

    /// [`Self::counts`] with each queue's unsettled figures.
    pub(crate) async fn counts_with_unsettled(
        &self,
        queues: &[Arc<Queue>],
    ) -> Result<Vec<(QueueCounts, Unsettled)>, Error> {
        if queues.is_empty() {
            return Ok(Vec::new());
        }
        let (mut counts, mut unsettled) = (Vec::new(), vec![Unsettled::default(); queues.len()]);
        for (counted, shares) in Box::pin(self.router.ask_all(CountUnsettled(ids(queues)))).await? {
            counts.push(counted);
            for (sum, share) in unsettled.iter_mut().zip(shares) {
                sum.add(share);
            }
        }
        let counts = sum(queues.len(), counts).into_iter();
        Ok(counts.zip(unsettled).collect())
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

/// [`Count`] with the [`Unsettled`] figures of the queues.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountUnsettled(Vec<QueueId>);

impl AtLeader for CountUnsettled {
    const WRITES: bool = false;
    type Answer = (Vec<QueueCounts>, Vec<Unsettled>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let counts = leader.count(&self.0).await?;
        let mut unsettled = Vec::with_capacity(self.0.len());
        for queues in self.0.chunks(QUEUES_PER_QUERY) {
            unsettled.extend(leader.unsettled(queues.to_vec()).await?);
        }
        // The two ages come from different samples of lanes, and a visible message is unsettled too.
        for (figures, counts) in unsettled.iter_mut().zip(&counts) {
            let visible_age_ms = counts.oldest_visible_age_ms.unwrap_or(0);
            figures.oldest_age_ms = figures.oldest_age_ms.max(visible_age_ms);
        }
        Ok((counts, unsettled))
    }
}

impl Leader<'_> {
    async fn unsettled(&self, queues: Vec<QueueId>) -> Result<Vec<Unsettled>, RequestError> {
        let sampled = self.query(move |tables, now| {
            let sample = |queue| {
                let heads = tables.oldest_heads(queue, AGE_SAMPLE_LANES);
                let heads = heads.map(|(not_before, head)| (not_before, head.position, head.age()));
                (tables.stuck_lanes(queue), heads.collect::<Vec<_>>())
            };
            (now.wall, queues.into_iter().map(sample).collect::<Vec<_>>())
        });
        let (now, samples) = sampled.await?;
        if samples
            .iter()
            .all(|(stuck_lanes, heads)| *stuck_lanes == 0 && heads.is_empty())
        {
            return Ok(vec![Unsettled::default(); samples.len()]);
        }
        self.on_disk(move |store| {
            let mut all = Vec::with_capacity(samples.len());
            for (stuck_lanes, heads) in samples {
                let mut oldest = now;
                for (not_before, position, age) in heads {
                    if age.is_some() || not_before < oldest {
                        oldest = oldest.min(sent_at(store, position, age).unwrap_or(now));
                    }
                }
                all.push(Unsettled {
                    oldest_age_ms: (now.0 - oldest.0) / 1000,
                    stuck_lanes,
                });
            }
            Ok(all)
        })
        .await
    }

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
            // A partition without messages needs no blocking thread.
            if samples.iter().all(|(_, heads)| heads.is_empty()) {
                all.extend(samples.into_iter().map(|(counts, _)| counts));
                continue;
            }
            let aged = self.on_disk(move |store| {
                let sent = |(at, age)| sent_at(store, at, age);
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

/// About when a message was sent, unless it is gone. Blocking.
pub(super) fn sent_at(store: &PayloadStore, at: Position, age: Option<Age>) -> Option<WallTime> {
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
