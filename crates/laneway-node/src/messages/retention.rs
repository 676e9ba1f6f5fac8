//! Finds the message queues whose messages retention will soon delete, and notes what it has deleted.

use std::sync::atomic::Ordering;

use laneway_core::ids::QueueId;
use laneway_core::messages::{Operation, Position};
use laneway_core::time::WallTime;

use super::leader::Leader;
use super::payloads::{MOVE_BYTES_MAX, first_in};
use super::{Messages, Queue};
use crate::api::RequestError;

/// The oldest lanes of a queue that are searched in each partition.
const LANES_MAX: usize = 256;

/// Messages older than this are in the last quarter of a retention of `seconds`.
pub(crate) fn warning_cutoff(now: WallTime, seconds: u64) -> WallTime {
    WallTime(now.0.saturating_sub(seconds.saturating_mul(750_000)))
}

impl Messages {
    /// How long a topic's backlog keeps a copy. Its worker enforces this, and not the queue's setting.
    pub const TOPIC_BACKLOG_SECONDS: u64 = 14 * 86_400;

    /// Notes that a topic's backlog dropped copies for their age.
    pub fn note_expired_copies(&self, backlog: &Queue, count: u64) {
        let notes = self.replicas.retention_notes();
        notes.add_deleted(backlog.queue_id(), count, self.now());
    }
}

fn retention_seconds(queue: &Queue) -> u64 {
    if queue.project.starts_with(Messages::TOPICS_PROJECT_PREFIX) {
        Messages::TOPIC_BACKLOG_SECONDS
    } else {
        queue.settings.retention_seconds.into()
    }
}

impl Leader<'_> {
    /// The queues with a message in the last quarter of its retention, and when that ends.
    pub(crate) async fn upcoming_deletions(&self) -> Result<Vec<(QueueId, WallTime)>, RequestError> {
        let candidates = self.query(|tables, now| {
            let mut candidates = Vec::new();
            for queue in tables.queues_with_lanes() {
                let (id, seconds) = (queue.queue_id(), retention_seconds(queue));
                let cutoff = warning_cutoff(now.wall, seconds);
                if tables.needs_expiry(id, cutoff) && tables.retention_deletes(id) {
                    candidates.push((id, seconds, cutoff));
                }
            }
            candidates
        });
        let mut times = Vec::new();
        for (queue, seconds, cutoff) in candidates.await? {
            let oldest = self.oldest_before(queue, seconds, cutoff).await?;
            if oldest < cutoff && !self.has_envelope_ttl(queue).await {
                times.push((queue, oldest.plus_seconds(seconds)));
            }
        }
        Ok(times)
    }

    /// When the retention of the queue's oldest message began, or `cutoff` if that is earlier.
    async fn oldest_before(
        &self,
        queue: QueueId,
        seconds: u64,
        cutoff: WallTime,
    ) -> Result<WallTime, RequestError> {
        let found = self.query(move |tables, _| {
            let lanes = tables.expiring_lanes(queue).take(LANES_MAX);
            let heads = lanes
                .take_while(|(_, lane)| lane.oldest < cutoff)
                .filter_map(|(id, lane)| Some((lane.oldest, tables.first_outliving(id, seconds)?)));
            (tables.oldest_moved(queue, seconds), heads.collect::<Vec<_>>())
        });
        let (moved, heads) = found.await?;
        self.on_disk(move |store| {
            let mut oldest = moved.unwrap_or(cutoff).min(cutoff);
            for (not_before, at) in heads {
                // A message may have been settled and freed since the query.
                if not_before < oldest
                    && let Ok(Some(age)) = first_in(store, at.lane, at.offset..at.offset.plus(1))
                {
                    oldest = oldest.min(age.since);
                }
            }
            Ok(oldest)
        })
        .await
    }

    /// Applies an operation of retention, and notes what it deleted.
    pub(super) async fn run_retention(
        &self,
        queue: QueueId,
        operation: Operation,
    ) -> Result<(), RequestError> {
        let is_intended = self.has_envelope_ttl(queue).await;
        self.partition.last_expired.store(0, Ordering::Release);
        self.run(queue, operation).await?;
        let deleted = self.partition.last_expired.load(Ordering::Acquire);
        if deleted > 0 && !is_intended {
            let now = self.query(|_, now| now.wall).await?;
            self.replicas.retention_notes().add_deleted(queue, deleted, now);
        }
        Ok(())
    }

    /// Whether the queue's oldest message has a time to live in its envelope that ends before retention.
    /// tyo-mq's have, and stay stored after it. Only a read shows that, so one message stands for all.
    async fn has_envelope_ttl(&self, queue: QueueId) -> bool {
        let first = self.query(move |tables, _| {
            let mut lanes = tables.expiring_lanes(queue).take(LANES_MAX);
            let first = lanes.find_map(|(id, _)| tables.messages_from(Position::start_of(id)).next())?;
            Some((first.position, retention_seconds(tables.queue(queue)?)))
        });
        let Ok(Some((position, seconds))) = first.await else {
            return false;
        };
        let stored = self
            .read(vec![position], MOVE_BYTES_MAX)
            .await
            .unwrap_or_default();
        let ttl_ms = stored
            .into_iter()
            .flatten()
            .find_map(|message| message.envelope.ttl_ms);
        ttl_ms.is_some_and(|ttl_ms| ttl_ms <= seconds * 1000)
    }
}
