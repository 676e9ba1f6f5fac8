//! The life cycle of a redrive.

use super::AdminResult;
use super::queues::check_move;
use crate::catalog::CatalogMachine;
use crate::ids::QueueId;
use crate::messages::on_expired::OnExpired;
use crate::messages::{
    ActiveRedrive, AdminError, AdminKey, AdminReply, AdminRow, NewRedrive, Queue, REDRIVE_HISTORY_MAX,
    Redrive, RedriveCounts, RedriveEstimate, RedriveStatus, ResourceId,
};

impl CatalogMachine {
    pub(super) fn start_redrive(
        &mut self,
        mut queue: Queue,
        new: &NewRedrive,
        estimate: RedriveEstimate,
        on_expired: Option<OnExpired>,
    ) -> AdminResult {
        let catalog = self.messages();
        if !estimate.has_dead_letters && catalog.sources(&queue).next().is_none() {
            return Err(AdminError::NotADeadLetterQueue);
        }
        let find = |key| {
            catalog
                .find(&queue.project, key)
                .ok_or(AdminError::DestinationNotFound)
        };
        let destination = new.destination.as_ref().map(find).transpose()?;
        if let Some(destination) = destination {
            check_move(&queue, destination)?;
        }
        if let Some(active) = queue.redrive {
            return Err(AdminError::RedriveActive(active.id));
        }
        let now = self.stamps().wall;
        let redrive = Redrive {
            id: self.next_resource_id(),
            queue: queue.id,
            destination: destination.map(|destination| destination.id),
            rate: new.rate,
            dry_run: new.dry_run,
            status: if new.dry_run {
                RedriveStatus::Done
            } else {
                RedriveStatus::Running
            },
            counts: if new.dry_run {
                estimate.counts
            } else {
                RedriveCounts::starting(estimate.counts.total)
            },
            started: now,
            finished: new.dry_run.then_some(now),
            failure: None,
        };
        queue.redrive = (!new.dry_run).then(|| ActiveRedrive {
            id: redrive.id,
            destination: redrive.destination.map(ResourceId::queue_id),
            destination_slot: destination
                .filter(|queue| queue.single_slot)
                .map(|queue| queue.home_slot()),
            as_new_messages: new.as_new_messages,
            stopping: false,
        });
        let oldest = catalog
            .redrives(queue.queue_id())
            .nth_back(REDRIVE_HISTORY_MAX - 1);
        if let Some(oldest) = oldest {
            self.remove_admin_row(AdminKey::Redrive(queue.queue_id(), oldest.id));
        }
        if let Some(on_expired) = on_expired.filter(|_| !new.dry_run) {
            let id = queue.queue_id();
            assert_eq!(
                self.messages().on_expired(id),
                None,
                "{id:?} kept the policy of a finished redrive"
            );
            self.put_admin_row(AdminKey::OnExpired(id), AdminRow::OnExpired(on_expired));
        }
        Ok(self.put_redrive(queue, redrive))
    }

    /// Cancels a running redrive, or fails it. It ends once its held batches are finished.
    pub(super) fn stop_redrive(
        &mut self,
        mut queue: Queue,
        id: ResourceId,
        failure: Option<&str>,
    ) -> AdminResult {
        let mut redrive = self.messages().redrive(queue.queue_id(), id)?.clone();
        let Some(active) = queue
            .redrive
            .as_mut()
            .filter(|active| active.id == id && !active.stopping)
        else {
            return Ok(AdminReply::Redrive(Box::new(redrive)));
        };
        active.stopping = true;
        redrive.status = RedriveStatus::Cancelling;
        redrive.failure = failure.map(str::to_owned);
        Ok(self.put_redrive(queue, redrive))
    }

    pub(super) fn finish_redrive(
        &mut self,
        mut queue: Queue,
        id: ResourceId,
        counts: RedriveCounts,
    ) -> AdminResult {
        let mut redrive = self.messages().redrive(queue.queue_id(), id)?.clone();
        let Some(active) = queue.redrive.take_if(|active| active.id == id) else {
            return Ok(AdminReply::Redrive(Box::new(redrive)));
        };
        redrive.status = match redrive.failure {
            Some(_) => RedriveStatus::Failed,
            None if active.stopping => RedriveStatus::Cancelled,
            None => RedriveStatus::Done,
        };
        redrive.counts = counts;
        redrive.finished = Some(self.stamps().wall);
        self.remove_on_expired(queue.queue_id());
        Ok(self.put_redrive(queue, redrive))
    }

    pub(super) fn remove_on_expired(&mut self, queue: QueueId) {
        // The key must not reach a checkpoint below feature level 3, even as a removal.
        if self.messages().on_expired(queue).is_some() {
            self.remove_admin_row(AdminKey::OnExpired(queue));
        }
    }

    fn put_redrive(&mut self, queue: Queue, redrive: Redrive) -> AdminReply {
        let redrive = Box::new(redrive);
        self.put_admin_row(
            AdminKey::Redrive(queue.queue_id(), redrive.id),
            AdminRow::Redrive(redrive.clone()),
        );
        self.publish_queue(queue);
        AdminReply::Redrive(redrive)
    }
}
