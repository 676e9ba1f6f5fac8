//! Predicting what a redrive would move, skip and drop.

use laneway_core::ids::{CatalogVersion, Offset, PartitionId, QueueId};
use laneway_core::messages::{AdminError, Age, DeliveryState, OnExpired, Position};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_replica::Replicas;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::messages::payloads::skip_older;
use crate::messages::{Error, Messages, Queue, QueueKey, RedriveCounts, WallTime};
use crate::routing::AtLeader;

/// Messages visited in one turn of the partition's actor.
const MESSAGES_PER_STEP: usize = 1_024;

/// Whether a message can be moved: no consumer has it in flight, and no redrive holds it.
pub(crate) fn is_idle(message: MessageView<'_>) -> bool {
    matches!(
        message.state(),
        DeliveryState::Visible | DeliveryState::Delayed(_)
    ) && message.due().is_none()
}

impl Messages {
    /// The counts of a redrive that ran now, with what it would move as `remaining`.
    pub(in crate::messages) async fn dry_run(
        &self,
        queue: &Queue,
        destination: Option<&QueueKey>,
        on_expired: OnExpired,
    ) -> Result<RedriveCounts, Error> {
        let find = |key| {
            self.catalog(|catalog| catalog.find(&queue.project, key).map(|found| found.queue_id()))
                .ok_or(AdminError::DestinationNotFound)
        };
        let request = DryRun {
            queue: queue.queue_id(),
            destination: destination.map(find).transpose()?,
            version: self.replicas.catalog.version(),
        };
        let mut counts = RedriveCounts::default();
        for share in self.router.ask_all(request).await? {
            counts += share;
        }
        match on_expired {
            OnExpired::Drop => {}
            OnExpired::Skip => counts.skipped += std::mem::take(&mut counts.expired),
            OnExpired::Renew => counts.remaining += std::mem::take(&mut counts.expired),
        }
        Ok(counts)
    }
}

/// Counts one partition's share, as if expired messages were dropped.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DryRun {
    queue: QueueId,
    destination: Option<QueueId>,
    /// A catalog version that has the destination.
    version: CatalogVersion,
}

/// A message whose age only the payload store knows, and its destination's retention cutoff.
type Undecided = (Position, WallTime);

impl AtLeader for DryRun {
    const WRITES: bool = false;
    type Answer = RedriveCounts;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<RedriveCounts, RequestError> {
        let leader = Leader::at_version(replicas, group, self.version).await?;
        leader.sync().await?;
        let mut counts = RedriveCounts::default();
        let mut next = Some(Position::MIN);
        while let Some(from) = next {
            let (step, undecided);
            (step, undecided, next) = leader
                .query(move |tables, now| self.count_next(tables, from, now.wall))
                .await?;
            counts += step;
            if !undecided.is_empty() {
                counts.expired += leader
                    .on_disk(move |store| count_expired(store, &undecided))
                    .await?;
            }
        }
        counts.remaining = counts.total - counts.skipped - counts.expired;
        Ok(counts)
    }
}

impl DryRun {
    /// Counts as many messages as suit one turn of the partition's actor, and returns where to continue.
    fn count_next(
        self,
        tables: &MessageTables,
        from: Position,
        now: WallTime,
    ) -> (RedriveCounts, Vec<Undecided>, Option<Position>) {
        let (mut counts, mut undecided) = (RedriveCounts::default(), Vec::new());
        let mut messages = tables.queue_messages_from(self.queue, from);
        for message in messages.by_ref().take(MESSAGES_PER_STEP) {
            let position = message.position;
            counts.total += 1;
            let source = tables
                .lane(self.queue, position.lane)
                .and_then(|lane| lane.name.source);
            let destination = source.and_then(|source| tables.queue(self.destination.unwrap_or(source)));
            let Some(destination) = destination.filter(|_| is_idle(message)) else {
                counts.skipped += 1;
                continue;
            };
            let cutoff = destination.settings.retention_cutoff(now);
            match message.age() {
                Some(age) => counts.expired += u64::from(age.since < cutoff),
                None => undecided.push((position, cutoff)),
            }
        }
        (counts, undecided, messages.next().map(|message| message.position))
    }
}

/// Blocking. A lane has one destination and is in order of age, so one search decides all its messages.
fn count_expired(store: &PayloadStore, messages: &[Undecided]) -> Result<u64, PayloadError> {
    let mut expired = 0;
    for in_lane in messages.chunk_by(|(a, _), (b, _)| a.lane == b.lane) {
        let ((first, since), (last, _)) = (in_lane[0], in_lane[in_lane.len() - 1]);
        let cutoff = Age {
            since,
            rank: Offset(0),
        };
        let end = skip_older(store, first.lane, first.offset..last.offset.plus(1), cutoff)?;
        expired += in_lane.partition_point(|(position, _)| position.offset < end) as u64;
    }
    Ok(expired)
}
