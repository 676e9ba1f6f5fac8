//! Starting, watching and cancelling redrives.

pub(crate) mod coordinator;
pub(crate) mod dry_run;
pub(crate) mod step;

use std::time::Duration;

use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::messages::{AdminAction, AdminReply, OnExpired, QueueAction, RedriveEstimate};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::coordinator::WaitingFor;
use super::idempotency::idempotency;
use super::leader::Leader;
use super::{
    Error, ErrorCode, Messages, NewRedrive, Page, PageRequest, Queue, QueueRef, Redrive, RedriveCounts,
    RedriveStatus, ResourceId, validate,
};
use crate::api::RequestError;
use crate::routing::{AtLeader, unexpected};

const FINISH_POLL: Duration = Duration::from_millis(20);

impl Messages {
    /// Starts moving the dead letters that are now in a queue. A dry run only counts them and is done at
    /// once.
    ///
    /// `on_expired` applies to those that are older than their destination's retention. With
    /// `as_new_messages` none is, and messages that were sent straight to the queue move too.
    pub async fn start_redrive(
        &self,
        queue: &QueueRef,
        new: NewRedrive,
        on_expired: OnExpired,
        key: Option<&str>,
    ) -> Result<Redrive, Error> {
        validate::range("maxMessagesPerSecond", new.rate, 1..=10_000)?;
        validate::queue_key("destinationQueueId", new.destination.as_ref())?;
        let queue = self.queue(queue).await?;
        let id = queue.queue_id();
        // A request without a policy hashes as it did in 0.2, so its retry can span an upgrade.
        let idempotency = match on_expired {
            OnExpired::Drop => idempotency(key, ("redrive", id), &new)?,
            other => idempotency(key, ("redrive", id), &(&new, other))?,
        };
        self.await_failed_redrive(id).await;
        let mut estimate = RedriveEstimate::default();
        for share in Box::pin(self.router.ask_all(Estimate {
            queue: id,
            has_destination: new.destination.is_some(),
        }))
        .await?
        {
            estimate.counts += share.counts;
            estimate.has_dead_letters |= share.has_dead_letters;
        }
        let start = if new.as_new_messages {
            QueueAction::StartRedrive(new, estimate)
        } else {
            if new.dry_run {
                estimate.counts =
                    Box::pin(self.dry_run(&queue, new.destination.as_ref(), on_expired)).await?;
            }
            QueueAction::StartDeadLetterRedrive(new, estimate, on_expired)
        };
        redrive_of(
            self.administer(idempotency, AdminAction::Change(id, start))
                .await?,
        )
    }

    /// A redrive is reported as failed while it still finishes its last batch. That must not reject the next
    /// one.
    async fn await_failed_redrive(&self, queue: QueueId) {
        let deadline = self.router.leader_deadline();
        let is_finishing = |redrive: &Redrive| redrive.failure.is_some() && redrive.finished.is_none();
        while self.catalog(|catalog| catalog.redrives(queue).any(is_finishing)) && Instant::now() < deadline {
            sleep(FINISH_POLL).await;
        }
    }

    pub async fn redrive(&self, queue: &QueueRef, id: ResourceId) -> Result<Redrive, Error> {
        let queue = self.queue(queue).await?;
        let mut redrive = self.catalog(|catalog| catalog.redrive(queue.queue_id(), id).cloned())?;
        self.add_progress(&queue, &mut redrive).await?;
        Ok(redrive)
    }

    /// Lists a queue's latest redrives, newest first.
    pub async fn list_redrives(&self, queue: &QueueRef, page: &PageRequest) -> Result<Page<Redrive>, Error> {
        let before: Option<ResourceId> = validate::page(page)?;
        let queue = self.queue(queue).await?;
        let mut page = self.catalog(|catalog| {
            let older = catalog
                .redrives(queue.queue_id())
                .rev()
                .filter(|redrive| before.is_none_or(|before| redrive.id < before));
            Page::take(older.cloned(), page.limit, |last| last.id.to_string())
        });
        for redrive in &mut page.items {
            self.add_progress(&queue, redrive).await?;
        }
        Ok(page)
    }

    /// Stops a redrive after its current batch. A finished redrive is returned unchanged.
    pub async fn cancel_redrive(&self, queue: &QueueRef, id: ResourceId) -> Result<Redrive, Error> {
        match self.change(queue, QueueAction::CancelRedrive(id)).await {
            // The cancellation stands even if the progress cannot be read.
            Ok(reply) => self.redrive(queue, id).await.or_else(|_| redrive_of(reply)),
            // It also stands while a partition that is down has not heard of it.
            Err(error) if error.code == ErrorCode::OutcomeUnknown => {
                let redrive = self.redrive(queue, id).await.ok();
                redrive
                    .filter(|redrive| redrive.status != RedriveStatus::Running)
                    .ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// What an unfinished redrive waits for, if anything.
    pub async fn redrive_waiting_for(&self, redrive: &Redrive) -> Option<String> {
        let router = &self.router;
        if redrive.finished.is_some() {
            return None;
        }
        let asked = router.at_group_with(self, Instant::now(), PartitionId::CATALOG, WaitingFor(redrive.id));
        Box::pin(asked).await.unwrap_or_else(|error| Some(error.message))
    }

    /// The messages of a partition that does not respond count as remaining.
    async fn add_progress(&self, queue: &Queue, redrive: &mut Redrive) -> Result<(), Error> {
        if redrive.finished.is_some() {
            return Ok(());
        }
        if redrive.failure.is_some() {
            // The catalog has it as cancelling until its last batch is finished.
            redrive.status = RedriveStatus::Failed;
        }
        let task = Task {
            queue: queue.queue_id(),
            id: redrive.id,
            version: self.replicas.catalog.version(),
        };
        let router = &self.router;
        let shares = router.on_each_partition(|route| router.at_route(route, Progress(task)));
        let (mut counts, mut is_partial) = (RedriveCounts::default(), false);
        for share in Box::pin(shares).await {
            match share {
                Ok(Some(share)) => counts += share,
                Ok(None) => {
                    // It has finished meanwhile, so the catalog has the counts.
                    self.queue(&queue.into()).await?;
                    *redrive = self.catalog(|catalog| catalog.redrive(task.queue, task.id).cloned())?;
                    return Ok(());
                }
                Err(_) => is_partial = true,
            }
        }
        if is_partial {
            counts.remaining += redrive.counts.total.saturating_sub(counts.total);
            counts.total = counts.total.max(redrive.counts.total);
        }
        redrive.counts = counts;
        Ok(())
    }
}

fn redrive_of(reply: AdminReply) -> Result<Redrive, Error> {
    match reply {
        AdminReply::Redrive(redrive) => Ok(*redrive),
        other => Err(unexpected(&other).into()),
    }
}

/// Names a redrive to a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) queue: QueueId,
    pub(super) id: ResourceId,
    /// A catalog version that has the redrive and its destination.
    pub(super) version: CatalogVersion,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Estimate {
    queue: QueueId,
    has_destination: bool,
}

impl AtLeader for Estimate {
    const WRITES: bool = false;
    type Answer = RedriveEstimate;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        leader
            .query(move |tables, _| tables.redrive_estimate(self.queue, self.has_destination))
            .await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Progress(Task);

impl AtLeader for Progress {
    const WRITES: bool = false;
    /// `None` once the redrive has finished.
    type Answer = Option<RedriveCounts>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Task { queue, id, version } = self.0;
        let leader = Leader::at_version(replicas, group, version).await?;
        leader.sync().await?;
        leader
            .query(move |tables, _| tables.redrive(queue, id).map(|(_, progress)| progress.counts))
            .await
    }
}
